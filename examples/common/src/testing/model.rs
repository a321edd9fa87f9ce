//! A sequential model of a key-value store, for linearizability checks.

use bytes::Bytes;
use gorums::testing::sim::Model;

/// The history of operations on all keys. Each operation is paired with its key.
pub type History = gorums::testing::sim::History<Register>;

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads the value.
    Get,
    /// Writes a value, or removes it.
    Set(Option<u64>),
    /// Removes the value, and reports whether there was one.
    Delete,
    /// Writes the new value if the key has the expected one.
    Swap(Option<u64>, u64),
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The key was changed.
    Done,
    /// The key was not changed, and has this value.
    Found(Option<u64>),
}

impl Answer {
    /// Returns [`Found`](Self::Found) with a value that was encoded by [`text`].
    pub fn found(value: Option<Bytes>) -> Self {
        Self::Found(value.map(|value| str::from_utf8(&value).unwrap().parse().unwrap()))
    }
}

/// Encodes a number as a value for the store.
pub fn text(value: u64) -> Bytes {
    value.to_string().into()
}

/// The state of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Register(Option<u64>);

impl Model for Register {
    type Op = (u64, Op);
    type Output = Answer;

    fn apply(&mut self, (_, op): &(u64, Op)) -> Answer {
        self.0 = match *op {
            Op::Set(value) => value,
            Op::Delete if self.0.is_some() => None,
            Op::Swap(expected, value) if self.0 == expected => Some(value),
            Op::Get | Op::Delete | Op::Swap(..) => return Answer::Found(self.0),
        };
        Answer::Done
    }

    fn key((key, _): &(u64, Op)) -> u64 {
        *key
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Done, Found};
    use super::*;

    /// Checks a sequential history of operations on one key. `Err(true)` is an ambiguous failure, and
    /// `Err(false)` a definite one.
    fn is_linearizable(operations: &[(Op, Result<Answer, bool>)]) -> bool {
        let history = History::new();
        for (op, outcome) in operations {
            let invoked = history.invoke((7, *op));
            match outcome {
                Ok(answer) => invoked.returned(*answer),
                Err(true) => invoked.ambiguous("lost"),
                Err(false) => invoked.failed("refused"),
            }
        }

        history.check().is_ok()
    }

    #[test]
    fn accepts_only_linearizable_histories() {
        let put = |value| (Op::Set(Some(value)), Ok(Done));
        let get = |value| (Op::Get, Ok(Found(value)));
        let lost = (Op::Set(Some(2)), Err(true));
        let rejected = (Op::Set(Some(2)), Err(false));

        assert!(!is_linearizable(&[put(1), put(2), get(Some(1))]), "a stale read");
        assert!(!is_linearizable(&[put(1), get(None)]), "a write was missed");
        assert!(!is_linearizable(&[get(Some(1)), put(1)]), "a value from the future");

        assert!(
            is_linearizable(&[put(1), lost, get(Some(1)), get(Some(1))]),
            "an ambiguous write may never take effect"
        );
        assert!(
            is_linearizable(&[put(1), lost, get(Some(1)), get(Some(2))]),
            "an ambiguous write may take effect late"
        );
        assert!(!is_linearizable(&[put(1), lost, get(Some(3))]), "the value was never written");
        assert!(
            !is_linearizable(&[lost, get(Some(2)), (Op::Delete, Ok(Done)), get(Some(2))]),
            "an ambiguous write takes effect at most once"
        );
        assert!(!is_linearizable(&[rejected, get(Some(2))]));

        assert!(is_linearizable(&[
            (Op::Delete, Ok(Found(None))),
            (Op::Swap(None, 1), Ok(Done)),
            get(Some(1))
        ]));
        assert!(!is_linearizable(&[put(1), (Op::Swap(None, 2), Ok(Done))]));
    }
}
