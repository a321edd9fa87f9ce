//! Which histories are linearizable.

use gorums::testing::sim::{History, Model};
use proptest::prelude::*;

use crate::register::{OneCopy, Op};

fn reads(history: &History<OneCopy>, numbers: &[u64]) -> bool {
    for number in numbers {
        history.invoke(Op::Read).returned(*number);
    }
    history.check().is_ok()
}

#[test]
fn a_read_sees_the_last_write_or_one_that_overlaps_it() {
    for (seen, is_right) in [([1, 1], true), ([1, 2], true), ([2, 2], true), ([2, 1], false), ([0, 1], false)]
    {
        let history = History::new();
        history.invoke(Op::Write(1)).returned(1);
        let write = history.invoke(Op::Write(2));
        reads(&history, &seen);
        write.returned(2);
        assert_eq!(history.check().is_ok(), is_right, "{seen:?}");
    }
}

#[test]
fn an_ambiguous_write_takes_effect_once_at_any_later_time_or_never() {
    for (seen, is_right) in [([1, 1, 1], true), ([1, 1, 2], true), ([2, 2, 2], true), ([1, 2, 1], false)] {
        let history = History::new();
        history.invoke(Op::Write(2)).ambiguous("lost");
        history.invoke(Op::Write(1)).returned(1);
        assert_eq!(reads(&history, &seen), is_right, "{seen:?}");
    }
}

#[test]
fn a_write_that_failed_for_certain_is_never_seen() {
    let history = History::new();
    history.invoke(Op::Write(2)).failed("refused");
    assert!(reads(&history, &[0]));
    assert!(!reads(&history, &[2]));
}

/// A search through all subsets of the ambiguous operations would never end.
#[test]
fn a_wrong_result_is_found_and_named_among_many_ambiguous_operations() {
    let history = History::new();
    for number in 1..=60 {
        history.invoke(Op::Write(1_000 + number)).ambiguous("lost");
        history.invoke(Op::Read).ambiguous("lost");
        history.invoke(Op::Write(number)).returned(number);
    }
    assert!(!reads(&history, &[60, 59, 60]));
    let error = history.check().unwrap_err().to_string();
    assert!(error.contains("> events 363 to 364: Read → 59"), "{error}");
}

/// Has operations that overwrite, that depend on the state, and that change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Cell(u8);

impl Model for Cell {
    type Op = (u8, u8);
    type Output = u8;

    fn apply(&mut self, &(kind, operand): &(u8, u8)) -> u8 {
        self.0 = [operand, (self.0 + operand) % 3, self.0.max(operand)][usize::from(kind)];
        self.0
    }
}

/// Tries every order. Each operation ends before the next one starts, unless it has no result: then it may come later.
fn has_order(cell: &Cell, rest: &[((u8, u8), Option<u8>)], pending: &[(u8, u8)]) -> bool {
    let Some(((op, output), later)) = rest.split_first() else { return true };
    let Some(output) = output else { return has_order(cell, later, &[pending, &[*op]].concat()) };
    let after_pending = |index: usize| {
        let (mut cell, mut pending) = (cell.clone(), pending.to_vec());
        cell.apply(&pending.remove(index));
        has_order(&cell, rest, &pending)
    };
    let mut next = cell.clone();
    next.apply(op) == *output && has_order(&next, later, pending) || (0..pending.len()).any(after_pending)
}

proptest! {
    #[test]
    fn skipping_useless_ambiguous_operations_changes_no_verdict(
        operations in prop::collection::vec(((0..3_u8, 0..3_u8), prop::option::weighted(0.5, 0..3_u8)), 0..8)
    ) {
        let history = History::<Cell>::new();
        for (op, output) in &operations {
            let invoked = history.invoke(*op);
            output.iter().copied().zip([invoked]).for_each(|(output, invoked)| invoked.returned(output));
        }
        prop_assert_eq!(history.check().is_ok(), has_order(&Cell::default(), &operations, &[]));
    }
}
