//! A plan's text format in `GORUMS_FAULTS`. It is only meant to be copied from a failure report.
//!
//! Each step is one word of numbers, which needs no quoting in a shell. Times are in milliseconds, and 0
//! stands for a missing operation number.
//!
//! | word | numbers |
//! |---|---|
//! | `op=` | `number.client.is_write.kind.delay.ends_before` |
//! | `fault=` | `number.delay.limit.end_delay.ends_before:effect:cue`, optionally followed by `:end` |
//! | `tail=` | the delay before the end |

use std::time::Duration;

use super::{Cue, Direction, Effect, Fault, Hold, Milestone, Moment, Operation, Plan};
use crate::testing::sim::trace::HostId;

/// The variants, in the order in which they are declared.
const DIRECTIONS: [Direction; 3] = [Direction::Outgoing, Direction::Incoming, Direction::Both];
const MILESTONES: [Milestone; 4] =
    [Milestone::RoundSent, Milestone::RequestReceived, Milestone::ReplySent, Milestone::ReplyReceived];

/// The first number of an effect.
const HOLD: usize = 0;
const HOST: usize = 1;
const TWINS: usize = 2;

impl Plan {
    pub(in crate::testing::sim) fn words(&self) -> impl Iterator<Item = String> {
        let operations = self.operations.iter().map(|operation| format!("op={}", operation.write()));
        let faults = self.faults.iter().map(|fault| format!("fault={}", fault.write()));
        operations.chain(faults).chain([format!("tail={}", self.tail.as_millis())])
    }

    /// Adds the step in the word `name=value`. Returns `None` if the word is invalid.
    pub(in crate::testing::sim) fn read_word(&mut self, name: &str, value: &str) -> Option<()> {
        match name {
            "op" => self.operations.push(Operation::read(value)?),
            "fault" => self.faults.push(Fault::read(value)?),
            "tail" => self.tail = Duration::from_millis(value.parse::<u32>().ok()?.into()),
            _ => return None,
        }
        Some(())
    }
}

impl Operation {
    fn write(&self) -> String {
        let Self { number, client, is_write, kind, delay, ends_before } = *self;
        join([number, client.0, is_write.into(), kind, to_ms(delay), ends_before.unwrap_or(0)])
    }

    fn read(text: &str) -> Option<Self> {
        let [number, client, is_write, kind, delay, ends_before] = split(text)?[..] else { return None };
        Some(Self {
            number,
            client: HostId(client),
            is_write: is_write != 0,
            kind,
            delay: from_ms(delay),
            ends_before: (ends_before > 0).then_some(ends_before),
        })
    }
}

impl Fault {
    fn write(&self) -> String {
        let [delay, limit, end_delay] = [self.delay, self.limit, self.end_delay].map(to_ms);
        let times = join([self.number, delay, limit, end_delay, self.ends_before.unwrap_or(0)]);
        let mut parts = vec![times, self.effect.write(), self.cue.write()];
        parts.extend(self.end.map(Cue::write));
        parts.join(":")
    }

    fn read(text: &str) -> Option<Self> {
        let mut parts = text.splitn(4, ':');
        let [number, delay, limit, end_delay, ends_before] = split(parts.next()?)?[..] else { return None };
        let effect = Effect::read(parts.next()?)?;
        let cue = Cue::read(parts.next()?)?;
        let end = match parts.next() {
            Some(text) => Some(Cue::read(text)?),
            None => None,
        };

        let ends_before = (ends_before > 0).then_some(ends_before);
        let [delay, limit, end_delay] = [delay, limit, end_delay].map(from_ms);
        Some(Self { number, effect, cue, delay, limit, end, end_delay, ends_before })
    }
}

impl Effect {
    fn write(&self) -> String {
        match self {
            Self::Hold(Hold { host, peers, direction, is_lost }) => {
                let head = [HOLD, host.0, *direction as usize, (*is_lost).into()];
                join(head.into_iter().chain(peers.iter().map(|peer| peer.0)))
            }
            Self::Host { kind, host } => join([HOST, host.0, *kind]),
            Self::Twins { copy, peers, hears_both } => {
                let head = [TWINS, copy.0, (*hears_both).into()];
                join(head.into_iter().chain(peers.iter().map(|peer| peer.0)))
            }
        }
    }

    fn read(text: &str) -> Option<Self> {
        let hosts = |numbers: &[usize]| numbers.iter().copied().map(HostId).collect();
        Some(match split(text)?[..] {
            [HOLD, host, direction, is_lost, ref peers @ ..] => Self::Hold(Hold {
                host: HostId(host),
                peers: hosts(peers),
                direction: *DIRECTIONS.get(direction)?,
                is_lost: is_lost != 0,
            }),
            [HOST, host, kind] => Self::Host { kind, host: HostId(host) },
            [TWINS, copy, hears_both, ref peers @ ..] => {
                Self::Twins { copy: HostId(copy), peers: hosts(peers), hears_both: hears_both != 0 }
            }
            _ => return None,
        })
    }
}

impl Cue {
    fn write(self) -> String {
        match self.moment {
            Moment::Start | Moment::End => join([self.operation]),
            Moment::Call { milestone, host, topic, skips } => {
                join([self.operation, milestone as usize, host.0, topic.into(), skips])
            }
        }
    }

    fn read(text: &str) -> Option<Self> {
        Some(match split(text)?[..] {
            [0] => Self::default(),
            [operation] => Self { operation, moment: Moment::End },
            [operation, milestone, host, topic, skips] => {
                let milestone = *MILESTONES.get(milestone)?;
                let topic = topic.try_into().ok()?;
                Self { operation, moment: Moment::Call { milestone, host: HostId(host), topic, skips } }
            }
            _ => return None,
        })
    }
}

fn join(numbers: impl IntoIterator<Item = usize>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(".")
}

/// Parses numbers that are small enough to be added without overflow.
fn split(text: &str) -> Option<Vec<usize>> {
    text.split('.').map(|number| Some(number.parse::<u32>().ok()? as usize)).collect()
}

fn to_ms(time: Duration) -> usize {
    time.as_millis() as usize
}

fn from_ms(ms: usize) -> Duration {
    Duration::from_millis(ms as u64)
}
