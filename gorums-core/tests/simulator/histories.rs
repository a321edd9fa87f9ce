//! Tests for the linearizability checker.

use gorums::testing::sim::{History, Model, Simulation};
use proptest::prelude::*;

use crate::register::{OneCopy, Op};

/// Records a sequence of reads that return `numbers`.
fn record_reads(history: &History<OneCopy>, numbers: &[u64]) {
    for number in numbers {
        history.invoke(Op::Read).returned(*number);
    }
}

#[test]
fn read_sees_the_last_write_or_an_overlapping_one() {
    let cases = [([1, 1], true), ([1, 2], true), ([2, 2], true), ([2, 1], false), ([0, 1], false)];
    for (reads, is_linearizable) in cases {
        let history = History::<OneCopy>::new();
        history.invoke(Op::Write(1)).returned(1);

        let write = history.invoke(Op::Write(2));
        record_reads(&history, &reads);
        write.returned(2);

        assert_eq!(history.check().is_ok(), is_linearizable, "{reads:?}");
    }
}

#[test]
fn ambiguous_write_takes_effect_at_most_once_at_any_later_time() {
    let cases = [([1, 1, 1], true), ([1, 1, 2], true), ([2, 2, 2], true), ([1, 2, 1], false)];
    for (reads, is_linearizable) in cases {
        let history = History::<OneCopy>::new();
        history.invoke(Op::Write(2)).ambiguous("lost");
        history.invoke(Op::Write(1)).returned(1);
        record_reads(&history, &reads);

        assert_eq!(history.check().is_ok(), is_linearizable, "{reads:?}");
    }
}

#[test]
fn failed_write_must_never_be_read() {
    let history = History::<OneCopy>::new();
    history.invoke(Op::Write(2)).failed("refused");

    record_reads(&history, &[0]);
    assert!(history.check().is_ok());

    record_reads(&history, &[2]);
    assert!(history.check().is_err());
}

#[test]
fn report_marks_failed_writes_that_would_explain_the_result() {
    for (last_read, suspect) in [(100, Some("Write(100) failed")), (3, Some("Write(3) failed")), (0, None)] {
        let history = History::<OneCopy>::new();
        history.invoke(Op::Write(1)).returned(1);
        for number in 2..=100 {
            history.invoke(Op::Write(number)).failed("refused");
            history.invoke(Op::Read).returned(1);
        }
        history.invoke(Op::Read).returned(last_read);

        let report = history.check().unwrap_err().to_string();
        let marked = report.lines().filter_map(|line| Some(line.strip_prefix("  ! ")?.split_once(": ")?.1));
        assert_eq!(marked.collect::<Vec<_>>(), suspect.as_slice(), "{report}");
        assert_eq!(report.matches(") failed").count(), suspect.as_slice().len(), "{report}");
        assert_eq!(report.contains("ambiguous?"), suspect.is_some(), "{report}");
    }
}

/// A naive search through all subsets of the ambiguous operations would never finish.
#[test]
fn wrong_result_is_identified_among_many_ambiguous_operations() {
    let history = History::<OneCopy>::new();
    for number in 1..=60 {
        history.invoke(Op::Write(1_000 + number)).ambiguous("lost");
        history.invoke(Op::Read).ambiguous("lost");
        history.invoke(Op::Write(number)).returned(number);
    }
    for number in [60, 59, 60] {
        history.invoke(Op::Read).returned(number);
    }

    let error = history.check().unwrap_err().to_string();
    assert!(error.contains("> events 363 to 364: Read → 59"), "{error}");
}

/// The opcode that makes a [`Cell`] store the operand.
const OVERWRITE: u8 = 0;
/// The opcode that makes a [`Cell`] add the operand to its value, modulo 3.
const ADD: u8 = 1;

/// A model of a single number. An operation overwrites the number, adds to it, or replaces it with the
/// maximum of the number and the operand, which may leave it unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Cell(u8);

impl Model for Cell {
    type Op = (u8, u8);
    type Output = u8;

    fn apply(&mut self, &(kind, operand): &(u8, u8)) -> u8 {
        self.0 = match kind {
            OVERWRITE => operand,
            ADD => (self.0 + operand) % 3,
            _ => self.0.max(operand),
        };
        self.0
    }
}

/// Checks linearizability by brute force. The operations in `rest` run one after another, except that an
/// operation without a result joins `pending`, and may take effect at any later time.
fn has_order(cell: &Cell, rest: &[((u8, u8), Option<u8>)], pending: &[(u8, u8)]) -> bool {
    let Some(((op, output), later)) = rest.split_first() else { return true };
    let Some(output) = output else { return has_order(cell, later, &[pending, &[*op]].concat()) };

    let after_pending = |index: usize| {
        let mut cell = cell.clone();
        let mut pending = pending.to_vec();
        cell.apply(&pending.remove(index));
        has_order(&cell, rest, &pending)
    };

    let mut next = cell.clone();
    let fits_next = next.apply(op) == *output && has_order(&next, later, pending);
    fits_next || (0..pending.len()).any(after_pending)
}

proptest! {
    #[test]
    fn pruning_ambiguous_operations_matches_brute_force(
        operations in prop::collection::vec(((0..3_u8, 0..3_u8), prop::option::weighted(0.5, 0..3_u8)), 0..8)
    ) {
        let history = History::<Cell>::new();
        for (op, output) in &operations {
            let invoked = history.invoke(*op);
            if let Some(output) = output {
                invoked.returned(*output);
            }
        }

        prop_assert_eq!(history.check().is_ok(), has_order(&Cell::default(), &operations, &[]));
    }
}

/// The [`Cell`] model for Porcupine, the reference checker.
#[derive(Clone, Debug)]
struct Reference;

impl porcupine_rs::Model for Reference {
    type State = Cell;
    type Op = ((u8, u8), Option<u8>);
    type Metadata = ();

    fn init() -> Cell {
        Cell::default()
    }

    fn step(cell: &Cell, (op, observed): &Self::Op) -> (bool, Cell) {
        let mut cell = cell.clone();
        let output = cell.apply(op);
        (observed.is_none_or(|observed| observed == output), cell)
    }
}

proptest! {
    /// At each event, one of four clients starts an operation or ends its current one.
    #[test]
    fn verdict_on_overlapping_operations_matches_porcupine(
        events in prop::collection::vec((0..4_usize, (0..3_u8, 0..3_u8), prop::option::weighted(0.8, 0..3_u8)), 0..18)
    ) {
        let history = History::<Cell>::new();
        let mut reference = Vec::<porcupine_rs::Operation<Reference>>::new();
        let mut running = [const { None }; 4];
        // This is later than every event, so it stands for an operation that never returns.
        let never = 99;

        for (time, (client, op, output)) in (0..).zip(events) {
            match (running[client].take(), output) {
                (None, _) => {
                    running[client] = Some((reference.len(), history.invoke(op)));
                    reference.push(porcupine_rs::Operation {
                        client_id: None,
                        call_time: time,
                        return_time: never,
                        op: (op, None),
                        metadata: None,
                    });
                }
                (Some((index, invoked)), Some(output)) => {
                    let ((kind, operand), _) = reference[index].op;
                    let output = if kind == OVERWRITE { operand } else { output };
                    invoked.returned(output);
                    reference[index].op.1 = Some(output);
                    reference[index].return_time = time;
                }
                // The operation is abandoned, so its outcome is ambiguous.
                (Some(_), None) => {}
            }
        }

        prop_assert_eq!(history.check().is_ok(), porcupine_rs::check_operations(&reference));
    }
}

/// A log whose appends return nothing. Its entries are large, so that the search quickly exhausts its memory
/// limit. `HAS_HINT` selects whether `may_return` prunes the search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Log<const HAS_HINT: bool>(Vec<u8>);

const WITH_HINT: bool = true;
const WITHOUT_HINT: bool = false;

fn entries(numbers: impl IntoIterator<Item = u8>) -> Vec<u8> {
    numbers.into_iter().map(|number| [number; 1_000]).collect::<Vec<_>>().concat()
}

impl<const HAS_HINT: bool> Model for Log<HAS_HINT> {
    /// `Some` appends an entry, and `None` reads the log.
    type Op = Option<u8>;
    type Output = Option<Vec<u8>>;

    fn apply(&mut self, op: &Option<u8>) -> Option<Vec<u8>> {
        self.0.extend(entries(*op));
        op.is_none().then(|| self.0.clone())
    }

    fn may_return(&self, _: &Option<u8>, output: &Option<Vec<u8>>) -> bool {
        !HAS_HINT || output.as_ref().is_none_or(|read| read.starts_with(&self.0))
    }
}

/// Records 16 ambiguous appends, and then a read.
fn ambiguous_log<const HAS_HINT: bool>(
    history: History<Log<HAS_HINT>>,
    read: &[u8],
) -> History<Log<HAS_HINT>> {
    for number in 1..=16 {
        history.invoke(Some(number)).ambiguous("lost");
    }
    history.invoke(None).returned(Some(entries(read.iter().copied())));
    history
}

#[test]
fn checker_reaches_a_verdict_despite_many_ambiguous_appends() {
    for read in [&[][..], &[16, 3], &[9, 10, 11, 12, 13, 14, 15, 16]] {
        ambiguous_log::<WITHOUT_HINT>(History::new(), read).check().unwrap();
    }

    ambiguous_log::<WITH_HINT>(History::new(), &[9, 2, 16, 4, 11, 1, 7, 3, 14, 5]).check().unwrap();

    let error = ambiguous_log::<WITH_HINT>(History::new(), &[1, 1]).check().unwrap_err();
    assert!(!error.is_undecided());
}

#[test]
fn undecided_histories_warn_if_rare_and_fail_otherwise() {
    let sweep = |seeds| {
        Simulation::new().fixed_seeds(seeds).may_always_fail(["Some"]).try_run(async |sim| {
            ambiguous_log::<WITHOUT_HINT>(sim.history(), if sim.seed() == 1 { &[1, 1] } else { &[] });
        })
    };

    assert!(sweep(1..6).unwrap().warnings().concat().contains("undecided in 1 of the seeds (1)"));
    assert!(sweep(1..5).unwrap_err().reason().contains("undecided"));
}

#[test]
fn report_lists_the_write_that_a_stale_read_returned() {
    let history = History::<OneCopy>::new();
    for number in 1..=40 {
        history.invoke(Op::Write(number)).returned(number);
    }
    record_reads(&history, &[[40; 20], [5; 20]].concat());

    let report = history.check().unwrap_err().to_string();
    assert!(report.contains("Write(5)"), "{report}");
    assert!(report.contains("Write(40)"), "{report}");
    assert!(!report.contains("Write(6)"), "{report}");
}
