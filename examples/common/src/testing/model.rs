//! How a single copy of a key-value store behaves, for checks of linearizability.

use bytes::Bytes;
use gorums::testing::sim::Model;

/// The operations on all keys, each with its key.
pub type History = gorums::testing::sim::History<Register>;

/// What a client asks of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads the value.
    Get,
    /// Writes a value, or removes it.
    Set(Option<u64>),
    /// Removes the value, and tells whether there was one.
    Delete,
    /// Writes a value in place of the expected one.
    Swap(Option<u64>, u64),
}

/// What it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The key was changed.
    Done,
    /// The key was not changed, and has this value.
    Found(Option<u64>),
}

impl Answer {
    /// The key has this value, which [`text`] has made.
    pub fn found(value: Option<Bytes>) -> Self {
        Self::Found(value.map(|value| str::from_utf8(&value).unwrap().parse().unwrap()))
    }
}

/// A number as the value of a key.
pub fn text(value: u64) -> Bytes {
    value.to_string().into()
}

/// One key.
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

    /// Runs operations on one key one after the other. `Err` says whether the failure is ambiguous.
    fn is_linearizable(operations: &[(Op, Result<Answer, bool>)]) -> bool {
        let history = History::new();
        for (op, end) in operations {
            let invoked = history.invoke((7, *op));
            match end {
                Ok(answer) => invoked.returned(*answer),
                Err(true) => invoked.ambiguous("lost"),
                Err(false) => invoked.failed("refused"),
            }
        }
        history.check().is_ok()
    }

    #[test]
    fn what_one_copy_allows() {
        let (put, get) = (|value| (Op::Set(Some(value)), Ok(Done)), |value| (Op::Get, Ok(Found(value))));
        let (lost, refused) = ((Op::Set(Some(2)), Err(true)), (Op::Set(Some(2)), Err(false)));
        assert!(!is_linearizable(&[put(1), put(2), get(Some(1))]), "a stale read");
        assert!(!is_linearizable(&[put(1), get(None)]), "a write was missed");
        assert!(!is_linearizable(&[get(Some(1)), put(1)]), "a value from the future");
        assert!(is_linearizable(&[put(1), lost, get(Some(1)), get(Some(1))]), "it may never happen");
        assert!(is_linearizable(&[put(1), lost, get(Some(1)), get(Some(2))]), "or late");
        assert!(!is_linearizable(&[put(1), lost, get(Some(3))]), "nobody wrote it");
        assert!(
            !is_linearizable(&[lost, get(Some(2)), (Op::Delete, Ok(Done)), get(Some(2))]),
            "but only once"
        );
        assert!(!is_linearizable(&[refused, get(Some(2))]));
        assert!(is_linearizable(&[
            (Op::Delete, Ok(Found(None))),
            (Op::Swap(None, 1), Ok(Done)),
            get(Some(1))
        ]));
        assert!(!is_linearizable(&[put(1), (Op::Swap(None, 2), Ok(Done))]));
    }
}
