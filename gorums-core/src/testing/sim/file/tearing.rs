//! Randomly decides which of a file's unsynced changes survive a power loss.
//!
//! The changes are split into *parts* that reach the disk atomically. Each sector of a write is one part, and
//! any other change is a single part.

use std::collections::BTreeSet;
use std::fmt;

use fastrand::Rng;

use super::image::{Change, Image};

/// The number of bytes that a disk writes atomically.
const SECTOR: usize = 512;
/// The probabilities that a disk loses all unsynced data, or keeps all of it. Most bugs only show
/// after a lost or torn write.
const ALL_LOST_SHARE: f64 = 0.35;
const ALL_KEPT_SHARE: f64 = 0.05;
/// The probability that a torn file's new length reaches the disk even though some of its new data does not.
const NEW_LENGTH_SHARE: f64 = 0.6;
/// The maximum number of damaged changes listed in one trace line.
const SHOWN_CHANGES: usize = 4;

/// The strategy for choosing which parts of the unsynced changes survive a power loss.
pub(in crate::testing::sim) enum Tearing {
    /// All parts are lost.
    Never,
    /// Parts survive either in order or out of order, and the file's new length may reach the disk before its
    /// data.
    Random(Rng),
}

/// The unsynced changes that a power loss destroyed or tore in one file. Reported in the trace.
pub(in crate::testing::sim) struct Damage {
    changes: usize,
    /// A description of each change that did not survive intact.
    losses: Vec<String>,
    /// Whether the file differs both from its last synced state and from its state just before the crash.
    pub(in crate::testing::sim) is_torn: bool,
}

enum Part<'a> {
    Sector { offset: usize, bytes: &'a [u8] },
    Whole(&'a Change),
}

/// The parts of each change.
type Parts<'a> = [Vec<Part<'a>>];
/// Whether each part of each change survives.
type Survivors = Vec<Vec<bool>>;

impl Tearing {
    /// Applies the surviving parts of `changes` to `file`, which holds the last synced contents.
    pub(super) fn apply(self, changes: &[Change], file: &mut Image) -> Damage {
        let parts: Vec<_> = changes.iter().map(split).collect();
        let (survivors, has_new_length) = match self {
            Self::Never => (select(&parts, || false), false),
            Self::Random(mut rng) => draw_survivors(&parts, &mut rng),
        };

        let synced_len = file.len;
        for (part, _) in parts.iter().flatten().zip(survivors.iter().flatten()).filter(|(_, kept)| **kept) {
            match part {
                Part::Sector { offset, bytes } => file.write(*offset, bytes),
                Part::Whole(change) => change.apply(file),
            }
        }
        if has_new_length {
            file.resize(file.len.max(new_length(synced_len, changes, &survivors)));
        }

        Damage::new(changes, &survivors, synced_len..file.len)
    }
}

/// Returns whether the changes touch several sectors, or combine a write with another kind of change.
pub(super) fn can_tear(changes: &[Change]) -> bool {
    let mut sectors = changes.iter().flat_map(split).map(|part| part.sector());
    sectors.next().is_some_and(|first| sectors.any(|sector| sector != first))
}

fn split(change: &Change) -> Vec<Part<'_>> {
    let Change::Write(start, bytes) = change else { return vec![Part::Whole(change)] };
    let end = start + bytes.len();
    let part = |sector: usize| {
        let from = (sector * SECTOR).max(*start);
        let to = ((sector + 1) * SECTOR).min(end);
        Part::Sector { offset: from, bytes: &bytes[from - start..to - start] }
    };
    (start / SECTOR..end.div_ceil(SECTOR)).map(part).collect()
}

impl Part<'_> {
    fn sector(&self) -> Option<usize> {
        match self {
            Self::Sector { offset, .. } => Some(offset / SECTOR),
            Self::Whole(_) => None,
        }
    }
}

/// Calls `survives` for each part in order.
///
/// Two rules take precedence over `survives`. If one write to a sector is lost, so are all later writes to
/// that sector. If a replacement of the file is lost, so are all changes to the new file.
fn select(parts: &Parts<'_>, mut survives: impl FnMut() -> bool) -> Survivors {
    let mut stopped = BTreeSet::new();
    let mut is_old_file = false;

    let mut decide = |part: &Part<'_>| {
        let is_stopped = is_old_file || part.sector().is_some_and(|sector| stopped.contains(&sector));
        let is_kept = !is_stopped && survives();
        if !is_kept {
            stopped.extend(part.sector());
            is_old_file |= matches!(part, Part::Whole(Change::Replace(_)));
        }
        is_kept
    };

    parts.iter().map(|parts| parts.iter().map(&mut decide).collect()).collect()
}

/// Returns the surviving parts, and whether the new length survives. The kind of outcome is drawn first, so
/// that it stays the same in a shrunk run.
fn draw_survivors(parts: &Parts<'_>, rng: &mut Rng) -> (Survivors, bool) {
    let outcome = rng.f64();
    let has_new_length = rng.f64() < NEW_LENGTH_SHARE;
    let is_in_order = rng.bool();

    if outcome < ALL_LOST_SHARE + ALL_KEPT_SHARE {
        return (select(parts, || outcome >= ALL_LOST_SHARE), false);
    }

    if !is_in_order {
        return (select(parts, || rng.bool()), has_new_length);
    }

    let count = parts.iter().flatten().count();
    let mut kept = 0..if count > 1 { rng.usize(1..count) } else { rng.usize(..=1) };
    (select(parts, || kept.next().is_some()), has_new_length)
}

/// Returns the file's length after applying all changes up to the first lost replacement.
fn new_length(mut len: usize, changes: &[Change], survivors: &[Vec<bool>]) -> usize {
    for (change, kept) in changes.iter().zip(survivors) {
        len = match change {
            Change::Write(offset, bytes) => len.max(offset + bytes.len()),
            Change::Resize(len) => *len,
            Change::Replace(bytes) if kept[0] => bytes.len(),
            Change::Replace(_) => break,
        };
    }
    len
}

impl Damage {
    /// Describes the changes that did not survive. `growth` is the range of the file beyond its synced
    /// length.
    fn new(changes: &[Change], survivors: &[Vec<bool>], growth: std::ops::Range<usize>) -> Self {
        let describe = |(change, kept): (&Change, &Vec<bool>)| match change {
            Change::Write(offset, bytes) => {
                let fate = match kept.iter().filter(|kept| **kept).count() {
                    0 if growth.contains(offset) => "is lost and replaced by zeros".to_owned(),
                    0 => "is lost".to_owned(),
                    count => format!("is torn, with {count} of {} sectors on the disk", kept.len()),
                };
                format!("the write of {} bytes at {offset} {fate}", bytes.len())
            }
            Change::Resize(len) => format!("the new length {len} is lost"),
            Change::Replace(_) => "the new content is lost".to_owned(),
        };

        let damaged = changes.iter().zip(survivors).filter(|(_, kept)| kept.contains(&false));
        let losses: Vec<_> = damaged.map(describe).collect();
        let has_changed = !growth.is_empty() || survivors.iter().flatten().any(|kept| *kept);
        Self { changes: changes.len(), is_torn: has_changed && !losses.is_empty(), losses }
    }

    pub(in crate::testing::sim) fn is_harmless(&self) -> bool {
        self.losses.is_empty()
    }
}

/// Formats the rest of a sentence whose subject is the file.
impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keeps {} of {} unsynced changes", self.changes - self.losses.len(), self.changes)?;
        self.losses.iter().take(SHOWN_CHANGES).try_for_each(|loss| write!(f, "; {loss}"))?;
        match self.losses.len().saturating_sub(SHOWN_CHANGES) {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}
