//! Draws which unsynced changes of a file survive a loss of power.
//!
//! The changes are split into *parts* that reach the disk entirely or not at all: each sector of a write, and each other change.

use std::collections::BTreeSet;
use std::fmt;

use fastrand::Rng;

use super::image::{Change, Image};

/// A disk writes so many bytes entirely or not at all.
const SECTOR: usize = 512;
/// How often a realistic disk loses all parts, and how often it keeps all. Most bugs need a loss or a tear.
const ALL_LOST_SHARE: f64 = 0.35;
const ALL_KEPT_SHARE: f64 = 0.05;
/// How often the new length of a torn file reaches the disk, although some of its new data does not.
const NEW_LENGTH_SHARE: f64 = 0.6;
/// A line of the trace names at most so many damaged changes.
const SHOWN_CHANGES: usize = 4;

/// How the parts that survive are drawn.
pub(super) enum Tearing {
    /// All parts are lost.
    Never,
    /// The changes up to a random point survive. Each sector may stop earlier, because a disk writes them in any order.
    Plain(Rng),
    /// Parts survive in order or in any order, and the length of the file may be ahead of its data.
    Realistic(Rng),
}

/// The unsynced changes of a file that a loss of power has lost or torn, for the trace.
pub(in crate::testing::sim) struct Damage {
    changes: usize,
    /// Describes each change that has not survived whole.
    losses: Vec<String>,
    /// The file is neither as it was at its last sync, nor as it was before the crash.
    pub(in crate::testing::sim) is_torn: bool,
}

enum Part<'a> {
    Sector { offset: usize, bytes: &'a [u8] },
    Whole(&'a Change),
}

/// The parts of each change.
type Parts<'a> = [Vec<Part<'a>>];
/// Whether each of these parts survives.
type Survivors = Vec<Vec<bool>>;

impl Tearing {
    /// Applies the parts that survive to the file as it was at its last sync.
    pub(super) fn apply(self, changes: &[Change], file: &mut Image) -> Damage {
        let parts: Vec<_> = changes.iter().map(split).collect();
        let (survivors, has_new_length) = match self {
            Self::Never => (select(&parts, |_, _| false), false),
            Self::Plain(mut rng) => (draw_plain(&parts, &mut rng), false),
            Self::Realistic(mut rng) => draw_realistic(&parts, &mut rng),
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

/// Whether the changes concern more than one sector, or a sector and something else.
pub(super) fn can_tear(changes: &[Change]) -> bool {
    let mut sectors = changes.iter().flat_map(split).map(|part| part.sector());
    sectors.next().is_some_and(|first| sectors.any(|sector| sector != first))
}

fn split(change: &Change) -> Vec<Part<'_>> {
    let Change::Write(start, bytes) = change else { return vec![Part::Whole(change)] };
    let end = start + bytes.len();
    let part = |sector: usize| {
        let (from, to) = ((sector * SECTOR).max(*start), ((sector + 1) * SECTOR).min(end));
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

/// Asks `survives` about each part in order, with the index of its change. Two rules hold without asking: a sector that has missed
/// a write misses all later ones, and if a replacement of the file is lost, so are all changes to the new file.
fn select(parts: &Parts<'_>, mut survives: impl FnMut(usize, &Part<'_>) -> bool) -> Survivors {
    let (mut stopped, mut is_old_file) = (BTreeSet::new(), false);
    let mut decide = |index: usize, part: &Part<'_>| {
        let is_stopped = is_old_file || part.sector().is_some_and(|sector| stopped.contains(&sector));
        let is_kept = !is_stopped && survives(index, part);
        if !is_kept {
            stopped.extend(part.sector());
            is_old_file |= matches!(part, Part::Whole(Change::Replace(_)));
        }
        is_kept
    };
    let changes = parts.iter().enumerate();
    changes.map(|(index, parts)| parts.iter().map(|part| decide(index, part)).collect()).collect()
}

fn draw_plain(parts: &Parts<'_>, rng: &mut Rng) -> Survivors {
    let end = rng.usize(..=parts.len());
    select(parts, |index, part| index < end && (part.sector().is_none() || !rng.bool()))
}

/// Also returns whether the new length survives. The kind of outcome is drawn first, so that it stays the same in a shrunk run.
fn draw_realistic(parts: &Parts<'_>, rng: &mut Rng) -> (Survivors, bool) {
    let (outcome, has_new_length, is_in_order) = (rng.f64(), rng.f64() < NEW_LENGTH_SHARE, rng.bool());
    if outcome < ALL_LOST_SHARE + ALL_KEPT_SHARE {
        return (select(parts, |_, _| outcome >= ALL_LOST_SHARE), false);
    }
    if !is_in_order {
        return (select(parts, |_, _| rng.bool()), has_new_length);
    }
    let count = parts.iter().flatten().count();
    let mut kept = 0..if count > 1 { rng.usize(1..count) } else { rng.usize(..=1) };
    (select(parts, |_, _| kept.next().is_some()), has_new_length)
}

/// The length after all changes up to the first replacement that is lost.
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
    /// `growth` is the part of the file behind its synced length.
    fn new(changes: &[Change], survivors: &[Vec<bool>], growth: std::ops::Range<usize>) -> Self {
        let describe = |(change, kept): (&Change, &Vec<bool>)| match change {
            Change::Write(offset, bytes) => {
                let fate = match kept.iter().filter(|kept| **kept).count() {
                    0 if growth.contains(offset) => "is lost, and zeros are in its place".to_owned(),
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

/// Continues a sentence that begins with the name of the file.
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
