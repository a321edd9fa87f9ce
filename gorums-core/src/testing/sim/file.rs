//! Files in memory that lose or tear unsynced writes in a crash.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};

use super::activity::Action;
use super::host::Host;
use super::world::{Command, World};

/// A disk writes so many bytes entirely or not at all.
const SECTOR: usize = 512;
/// From a fast SSD to a hard disk, in milliseconds. A sync may take longer than a round trip.
const SYNC_TIME: RangeInclusive<u64> = 1..=15;
/// Turns a wrong offset into an error, before it exhausts the memory.
const MAX_LEN: usize = 1 << 30;
/// A file takes memory in blocks of so many bytes.
const BLOCK: usize = 16 << 10;
static ZEROS: [u8; BLOCK] = [0; BLOCK];

/// A file on the simulated disk of a host, from [`Host::file`]. Clones are the same handle.
///
/// Reads see all writes at once, but only [synced](Self::sync) writes are sure to survive a crash. Half of the crashes lose all
/// others. The rest keep a random part of their sectors, which have 512 bytes.
///
/// After a crash, all methods of the old handles fail. Changes also fail if the file would exceed 1 GiB.
#[derive(Clone, Default)]
pub struct File {
    content: Arc<Mutex<Content>>,
    /// The number of crashes before this handle was opened.
    generation: u64,
}

#[derive(Default)]
struct Content {
    visible: Image,
    durable: Image,
    /// Leads from `durable` to `visible`.
    unsynced: Vec<Change>,
    synced_changes: usize,
    generation: u64,
}

/// The bytes of a file. It is sparse, because most of a database's file is zeros.
#[derive(Clone, Default)]
struct Image {
    /// `None` stands for zeros. The rest of the last block is zeros, too.
    blocks: Vec<Option<Vec<u8>>>,
    len: usize,
}

enum Change {
    Write(usize, Vec<u8>),
    Resize(usize),
    Replace(Vec<u8>),
}

impl Host {
    /// Opens the file with this name on the host's disk. A new file is empty. Open it again at each start of the program.
    pub fn file(&self, name: &str) -> File {
        self.with_state(|host| host.files.entry(name.to_owned()).or_default().clone()).reopen()
    }

    /// Empties all files of the host, as if its disk were replaced. If the host is up, it [crashes](Self::crash) first.
    pub fn lose_disk(&self) {
        self.crash();
        self.world.announce(format_args!("{self} loses its disk"));
        for file in self.with_state(|host| host.files.clone()).into_values() {
            let mut content = file.content.lock();
            *content = Content { generation: content.generation + 1, ..Content::default() };
        }
    }
}

impl File {
    /// Makes a synced file that belongs to no host, so that you [crash](Self::crash) it yourself. It also works outside of a
    /// simulation, where a crash loses all unsynced writes.
    pub fn with_bytes(bytes: Vec<u8>) -> Self {
        let mut image = Image::default();
        Change::Replace(bytes).apply(&mut image);
        let content = Content { visible: image.clone(), durable: image, ..Content::default() };
        Self { content: Arc::new(Mutex::new(content)), generation: 0 }
    }

    /// Returns a handle that works until the next crash.
    #[must_use]
    pub fn reopen(&self) -> Self {
        Self { content: self.content.clone(), generation: self.content.lock().generation }
    }

    /// The length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.open()?.visible.len as u64)
    }

    /// Reads the whole file.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let content = self.open()?;
        let mut bytes = vec![0; content.visible.len];
        content.visible.read(0, &mut bytes);
        Ok(bytes)
    }

    /// Fills the buffer from this offset. Fails if the file ends first.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let (content, end) = (self.open()?, end_of(offset, buffer.len())?);
        if end > content.visible.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        content.visible.read(offset as usize, buffer);
        Ok(())
    }

    /// Writes at this offset. A gap behind the old end is filled with zeros.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        end_of(offset, bytes.len())?;
        self.change(Change::Write(offset as usize, bytes.to_vec()))
    }

    /// Writes at the end.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_at(self.size()?, bytes)
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::Resize(end_of(len, 0)?))
    }

    /// Replaces the whole content, like renaming a synced temporary file. A crash before the next sync may undo this, but does
    /// not tear it.
    pub fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        end_of(0, bytes.len())?;
        self.change(Change::Replace(bytes.to_vec()))
    }

    /// Makes the changes so far durable. In a simulation, this takes 1 to 15 ms, and does not cover changes during that time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nothing is synced.
    pub async fn sync(&self) -> io::Result<()> {
        let changes = self.changes()?;
        if let Some(world) = World::current() {
            let time = Duration::from_millis(world.draw(|rng| rng.u64(SYNC_TIME)));
            let end = world.now() + time;
            let running = world.trace.lock().running;
            world.state.lock().commands.extend(running.map(|host| (host, Command::AwaitSync(end))));
            drop(world);
            tokio::time::sleep(time).await;
        }
        self.sync_first(changes)
    }

    /// Syncs in no virtual time, for code that cannot await, such as the backend of an embedded database.
    pub fn sync_blocking(&self) -> io::Result<()> {
        self.sync_first(self.changes()?)
    }

    /// Loses or tears the unsynced changes, and closes all handles. A host does this to its files when it crashes.
    pub fn crash(&self) {
        let tearing = World::current().and_then(|world| world.draw(|rng| rng.bool().then(|| rng.fork())));
        let content = &mut *self.content.lock();
        let unsynced = std::mem::take(&mut content.unsynced);
        if let Some(mut rng) = tearing {
            apply_some(&unsynced, &mut content.durable, &mut rng);
        }
        content.visible.clone_from(&content.durable);
        content.generation += 1;
    }

    pub(super) fn has_unsynced_changes(&self) -> bool {
        !self.content.lock().unsynced.is_empty()
    }

    /// Syncs until so many changes are durable in all. A sync that began later may have done that already.
    fn sync_first(&self, changes: usize) -> io::Result<()> {
        let mut content = self.open()?;
        let Content { durable, unsynced, synced_changes, .. } = &mut *content;
        for change in unsynced.drain(..changes.saturating_sub(*synced_changes)) {
            change.apply(durable);
            *synced_changes += 1;
        }
        drop(content);
        publish_work();
        Ok(())
    }

    /// How many changes there have been, synced or not.
    fn changes(&self) -> io::Result<usize> {
        self.open().map(|content| content.synced_changes + content.unsynced.len())
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut content = self.open()?;
        change.apply(&mut content.visible);
        content.unsynced.push(change);
        drop(content);
        publish_work();
        Ok(())
    }

    fn open(&self) -> io::Result<MutexGuard<'_, Content>> {
        let content = self.content.lock();
        if content.generation != self.generation {
            return Err(io::Error::other("the power was lost since this file was opened: open it again"));
        }
        Ok(content)
    }
}

impl_debug! { File, |file| size = file.size().ok() }

impl Change {
    fn apply(&self, file: &mut Image) {
        match self {
            Self::Write(offset, bytes) => file.write(*offset, bytes),
            Self::Resize(len) => file.resize(*len),
            Self::Replace(bytes) => {
                file.resize(0);
                file.write(0, bytes);
            }
        }
    }
}

/// Applies the changes up to a random point. Each sector may stop earlier, because a disk writes them in any order.
fn apply_some(changes: &[Change], file: &mut Image, rng: &mut Rng) {
    let mut stopped = BTreeSet::new();
    for change in &changes[..rng.usize(..=changes.len())] {
        let Change::Write(start, bytes) = change else {
            change.apply(file);
            continue;
        };
        let end = start + bytes.len();
        for sector in start / SECTOR..end.div_ceil(SECTOR) {
            if stopped.contains(&sector) || rng.bool() {
                stopped.insert(sector);
            } else {
                let (from, to) = ((sector * SECTOR).max(*start), ((sector + 1) * SECTOR).min(end));
                file.write(from, &bytes[from - start..to - start]);
            }
        }
    }
}

impl Image {
    fn read(&self, offset: usize, buffer: &mut [u8]) {
        for (number, in_block, in_buffer) in pieces(offset, buffer.len()) {
            buffer[in_buffer].copy_from_slice(&self.blocks[number].as_deref().unwrap_or(&ZEROS)[in_block]);
        }
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.resize(self.len.max(offset + bytes.len()));
        for (number, in_block, in_bytes) in pieces(offset, bytes.len()) {
            let (block, piece) = (&mut self.blocks[number], &bytes[in_bytes]);
            if block.is_some() || *piece != ZEROS[..piece.len()] {
                block.get_or_insert_with(|| ZEROS.to_vec())[in_block].copy_from_slice(piece);
            }
        }
    }

    fn resize(&mut self, len: usize) {
        self.blocks.resize(len.div_ceil(BLOCK), None);
        if len < self.len
            && let Some(Some(last)) = self.blocks.get_mut(len / BLOCK)
        {
            last[len % BLOCK..].fill(0);
        }
        self.len = len;
    }
}

/// Splits `len` bytes from this offset at the ends of blocks. Each piece has the number of its block, its place in the block,
/// and its place in the bytes.
fn pieces(offset: usize, len: usize) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    (offset / BLOCK..(offset + len).div_ceil(BLOCK)).map(move |number| {
        let start = number * BLOCK;
        let (from, to) = (start.max(offset), (start + BLOCK).min(offset + len));
        (number, from - start..to - start, from - offset..to - offset)
    })
}

fn end_of(offset: u64, len: usize) -> io::Result<usize> {
    let end = offset.saturating_add(len as u64);
    usize::try_from(end).ok().filter(|end| *end <= MAX_LEN).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("byte {end} is beyond the 1 GiB of a simulated file"),
        )
    })
}

/// Lets the nemesis strike while the running host works on its disk.
fn publish_work() {
    let Some(world) = World::current() else { return };
    let running = world.trace.lock().running;
    if let Some(host) = running {
        world.activity.lock().publish(&Action::Stored(host));
    }
}
