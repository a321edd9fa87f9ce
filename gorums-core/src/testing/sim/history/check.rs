//! Asks porcupine-rs whether operations are linearizable, and teaches it operations whose outcome is unknown.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use porcupine_rs::{CheckResult, Operation, check_operations_timeout};

/// The real time that the check of one history may take.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// How a single copy of your service would behave: a register, a map, a log. Its default value is the initial state.
///
/// [`History`](super::History) has an example.
pub trait Model: Clone + Default + Eq + Hash + Debug + Send + Sync + 'static {
    /// An operation with its arguments.
    type Op: Clone + Debug + Send + Sync + 'static;
    /// The result of an operation.
    type Output: Clone + PartialEq + Debug + Send + Sync + 'static;

    /// Applies an operation, and returns its result.
    fn apply(&mut self, op: &Self::Op) -> Self::Output;

    /// The key that an operation works on. Each key gets a model of its own and is checked alone, which is much faster. By
    /// default, all operations have the same key.
    fn key(_op: &Self::Op) -> u64 {
        0
    }
}

/// One operation. Its start and end are places in the order of all starts and ends.
pub(super) struct Record<M: Model> {
    pub(super) op: M::Op,
    pub(super) start: i64,
    pub(super) end: End<M>,
}

pub(super) enum End<M: Model> {
    Returned(i64, M::Output),
    NoEffect,
    /// It may take effect at any time after its start, or never.
    Unknown,
}

impl<M: Model> End<M> {
    pub(super) fn place(&self) -> Option<i64> {
        match self {
            Self::Returned(place, _) => Some(*place),
            Self::NoEffect | Self::Unknown => None,
        }
    }
}

pub(super) enum Verdict {
    Linearizable,
    /// The history is linearizable until the operation with this index returns.
    FirstWrong(usize),
    TooHard,
}

pub(super) fn check<M: Model>(records: &[&Record<M>]) -> Verdict {
    let deadline = Instant::now() + TIME_LIMIT;
    let mut by_key = BTreeMap::<u64, Vec<usize>>::new();
    for (index, record) in records.iter().enumerate() {
        by_key.entry(M::key(&record.op)).or_default().push(index);
    }
    for indices in by_key.into_values() {
        let own: Vec<_> = indices.iter().map(|index| records[*index]).collect();
        let mut ends: Vec<_> =
            indices.iter().filter_map(|at| Some((records[*at].end.place()?, *at))).collect();
        ends.sort_unstable();
        let Some((last_end, _)) = ends.last() else { continue };
        match check_until(&own, *last_end, deadline) {
            CheckResult::Ok => {}
            CheckResult::Unknown => return Verdict::TooHard,
            CheckResult::Illegal => {
                // Each prefix of a linearizable history is linearizable, so a binary search finds the first wrong result.
                let good = ends
                    .partition_point(|(end, _)| check_until(&own, *end, deadline) != CheckResult::Illegal);
                return Verdict::FirstWrong(ends[good.min(ends.len() - 1)].1);
            }
        }
    }
    Verdict::Linearizable
}

/// Checks the history up to this place. The outcome of operations that end later counts as unknown.
fn check_until<M: Model>(records: &[&Record<M>], until: i64, deadline: Instant) -> CheckResult {
    let operation = |op, call_time, return_time| Operation::<Adapter<M>> {
        client_id: None,
        call_time,
        return_time,
        op,
        metadata: None,
    };
    let (close, never) = (until + 1, until + 3);
    let mut operations = vec![operation(Step::Close, close, close + 1)];
    for Record { op, start, end } in records.iter().filter(|record| record.start < until) {
        match end {
            End::Returned(end, output) if *end <= until => {
                operations.push(operation(Step::Known(op.clone(), output.clone()), *start, *end));
            }
            End::Returned(..) | End::Unknown => {
                operations.push(operation(Step::Unknown(op.clone()), *start, never));
            }
            End::NoEffect => {}
        }
    }
    check_operations_timeout(&operations, deadline.saturating_duration_since(Instant::now()))
}

#[derive(Clone, Debug)]
enum Step<M: Model> {
    Known(M::Op, M::Output),
    Unknown(M::Op),
    /// Comes after all known operations. The unknown ones that are ordered after it have never taken effect.
    Close,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State<M> {
    Open {
        model: M,
        /// The model as it would be without the last unknown operation, for as long as that explains all results too.
        without_unknown: Option<M>,
    },
    Closed,
}

/// The user's model, as porcupine-rs wants it.
///
/// The search would try every subset of the unknown operations. So an order is given up as soon as one of them turns out to make
/// no difference, like a read, or a write that is overwritten unseen. The same order without that operation is still tried.
#[derive(Clone, Debug)]
struct Adapter<M>(PhantomData<M>);

impl<M: Model> porcupine_rs::Model for Adapter<M> {
    type State = State<M>;
    type Op = Step<M>;
    type Metadata = ();

    fn init() -> State<M> {
        State::Open { model: M::default(), without_unknown: None }
    }

    fn step(state: &State<M>, step: &Step<M>) -> (bool, State<M>) {
        let (State::Open { model: before, without_unknown }, Step::Known(op, _) | Step::Unknown(op)) =
            (state, step)
        else {
            return (true, State::Closed);
        };
        let apply = |model: &M| {
            let mut model = model.clone();
            let output = model.apply(op);
            (!matches!(step, Step::Known(_, seen) if *seen != output)).then_some(model)
        };
        let Some(model) = apply(before) else { return (false, State::Closed) };
        let without_unknown = without_unknown.as_ref().and_then(apply);
        let is_unknown = matches!(step, Step::Unknown(_));
        if without_unknown.as_ref() == Some(&model) || is_unknown && model == *before {
            return (false, State::Closed);
        }
        let without_unknown = if is_unknown { Some(before.clone()) } else { without_unknown };
        (true, State::Open { model, without_unknown })
    }
}
