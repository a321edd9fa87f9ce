//! Tags `tracing` output with the running host and the virtual time.

use std::fmt::{Debug, Write};
use std::sync::LazyLock;

use tracing::dispatcher::{self, DefaultGuard};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Metadata, Subscriber, span};

use super::trace::EventKind;
use super::world::World;

/// More verbose levels would drown out the messages in the trace, and slow down every run.
const LEVEL: LevelFilter = LevelFilter::INFO;

/// Returns the seed, virtual time and running host, such as `seed 7 1.250 node2`. Use it as your log
/// subscriber's timestamp. It is empty outside a simulation.
pub fn stamp() -> String {
    let Some(world) = World::current() else { return String::new() };
    let trace = world.trace.lock();
    format!("seed {} {:.3} {}", world.seed, trace.now.as_secs_f64(), trace.running_name())
}

/// Sends this thread's events to the trace, unless the test has installed its own subscriber.
pub(super) fn capture() -> Option<DefaultGuard> {
    // With only one subscriber, `tracing` permanently disables a callsite that is first reached by a thread
    // without that subscriber. Registering two prevents this.
    static SUBSCRIBERS: LazyLock<[Dispatch; 2]> =
        LazyLock::new(|| [Dispatch::new(TraceWriter), Dispatch::new(TraceWriter)]);
    dispatcher::get_default(Dispatch::is::<NoSubscriber>).then(|| dispatcher::set_default(&SUBSCRIBERS[0]))
}

/// Writes events to the trace of the current run, and ignores spans.
struct TraceWriter;

impl Subscriber for TraceWriter {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= LEVEL
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LEVEL)
    }

    fn event(&self, event: &Event<'_>) {
        let Some(world) = World::current() else { return };

        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });

        world.trace.lock().push(EventKind::Log(line));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
