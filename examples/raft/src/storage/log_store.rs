//! Implements openraft's log storage traits.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use common::monitor::Activity;
use futures_util::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::cluster_id::{Assignment, SharedKnowledge};
use crate::history::fingerprint;
use crate::proto::{Command, Disks, Fingerprint, command};
use crate::storage::log_tables::{LogTables, Summary};
use crate::storage::tail::Tail;
use crate::storage::{Application, Flaw};
use crate::types::{Entry, LogId, Payload, Types, Vote};

/// The capacity of the queue of appends and other writes. Submitters wait while it is full.
const QUEUE: usize = 256;
/// A batch of appends is synced as soon as it reaches this many bytes.
const SYNCED_AT_ONCE: usize = 4 << 20;
/// The maximum number of bytes read at a time for replicating or applying entries. A single larger entry is
/// still read whole.
const READ_AT_ONCE: usize = 1 << 20;
/// The maximum number of entries that are sampled to compare two logs. The sample needs only one write to
/// tell the logs apart, and long runs of entries without a write are rare.
const SAMPLED: usize = 64;

/// A node's log, stored on disk with its tail cached in memory. A background thread does the writing, and
/// appends that queue up during a write share one sync.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
    knowledge: SharedKnowledge,
    application: Arc<dyn Application>,
    jobs: mpsc::Sender<Job>,
}

struct Shared {
    tail: Mutex<Tail>,
    tables: LogTables,
}

enum Job {
    Append { number: u64, entries: Vec<(u64, Vec<u8>)>, flushed: IOFlushed<Types> },
    Other(Box<dyn FnOnce(&LogTables) + Send>),
}

impl LogStore {
    /// Opens the log. If `inline` is set, writes run in a Tokio task instead of on a thread.
    pub(crate) fn open(
        tables: LogTables,
        inline: Option<Arc<Activity>>,
        knowledge: SharedKnowledge,
        application: Arc<dyn Application>,
    ) -> io::Result<Self> {
        if knowledge.borrow().applied.is_none() {
            let logged = tables.assignments()?;
            knowledge.send_modify(|known| known.logged = logged);
        }

        let (last, purged) = tables.bounds()?;
        let shared = Arc::new(Shared { tail: Mutex::new(Tail::new(last, purged)), tables });
        let jobs = match inline {
            Some(file) => start_task(shared.clone(), file),
            None => start(shared.clone())?,
        };
        Ok(Self { shared, knowledge, application, jobs })
    }

    pub(crate) fn summary(&self) -> io::Result<Summary> {
        self.shared.tables.summary()
    }

    /// Loads the roster of the other nodes' directories, creating it if necessary. A new log starts with an
    /// empty roster, so a used log without one must come from an older release.
    pub(crate) async fn open_disks(&self) -> io::Result<Disks> {
        if let Some(disks) = self.shared.tables.disks()? {
            return Ok(disks);
        }
        let disks = Disks { is_upgraded: self.summary()?.is_used, ..Disks::default() };
        self.save_disks(&disks).await.map(|()| disks)
    }

    pub(crate) async fn save_disks(&self, disks: &Disks) -> io::Result<()> {
        let disks = disks.clone();
        self.perform(move |tables| tables.save_disks(&disks)).await
    }

    /// Returns the saved election timeout, or `None` if the log is new or was written by a release up to
    /// 0.1.6.
    pub(crate) fn election_timeout(&self) -> io::Result<Option<Duration>> {
        self.shared.tables.election_timeout()
    }

    pub(crate) async fn save_election_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.perform(move |tables| tables.save_election_timeout(timeout)).await
    }

    /// Returns the highest entry that was ever stored on this disk. The log may now end earlier, and may even
    /// lack an acknowledged entry, because the engine truncates it before installing a conflicting snapshot.
    pub(crate) fn reached(&self) -> io::Result<Option<LogId>> {
        self.shared.tables.reached()
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.tail().last
    }

    /// Returns the last entry that counts as a write.
    pub(crate) fn last_write(&self) -> Option<LogId> {
        self.shared.tail().last_write
    }

    fn is_write(&self, entry: &Entry) -> bool {
        match &entry.payload {
            Payload::Blank => false,
            Payload::Membership(_) => true,
            Payload::Normal(command) => match &command.kind {
                Some(command::Kind::Application(command)) => self.application.is_write(command),
                _ => true,
            },
        }
    }

    /// Returns the fingerprints of the last entries up to index `end`, newest first. The result is empty if
    /// the log was truncated while they were being read.
    pub(crate) async fn sample(&mut self, end: u64) -> io::Result<Vec<Fingerprint>> {
        let truncations = self.shared.tail().truncations;
        let end = end.min(self.last().map_or(0, |last| last.index()));

        let mut sample = Vec::new();
        let mut bytes = 0;

        // Skip entry 0, which each initial member writes itself, possibly spelling the addresses differently.
        for index in (1..=end).rev().take(SAMPLED) {
            let Some(entry) = self.try_get_log_entries(index..=index).await?.pop() else { break };
            let (entry, size) = fingerprint(&entry);
            sample.push(entry);
            bytes += size;
            if bytes >= READ_AT_ONCE {
                break;
            }
        }

        Ok(if self.shared.tail().truncations == truncations { sample } else { Vec::new() })
    }

    pub(crate) fn flaw(&self) -> io::Result<Option<Flaw>> {
        self.shared.tables.flaw()
    }

    pub(crate) async fn save_flaw(&self, flaw: Flaw) -> io::Result<()> {
        self.perform(move |tables| tables.save_flaw(flaw)).await
    }

    /// Saves the commit index whenever the log has been idle for `interval`. After a restart, the node must know
    /// that its last write was committed, or a leader that has lost that write could silently replace it.
    pub(crate) async fn save_idle_commits(self, interval: Duration) {
        loop {
            let before = self.shared.tail().settled_appends();
            sleep(interval).await;
            if before.is_some() && self.shared.tail().settled_appends() == before {
                self.save_commit().await;
            }
        }
    }

    /// Saves the commit index, if it has changed.
    pub(crate) async fn save_commit(&self) {
        if self.shared.tail().unsaved_commit.is_none() {
            return;
        }

        // Take the index in the job, so that it cannot overwrite a later one that an append has saved.
        let shared = self.shared.clone();
        let save = move |tables: &LogTables| {
            let committed = shared.tail().unsaved_commit.take();
            tables.append(&[], committed)
        };
        if let Err(error) = self.perform(save).await {
            tracing::warn!("cannot save the commit index: {error}");
        }
    }

    /// Returns a handle with which the state machine reads commands.
    pub(crate) fn commands(&self) -> Commands {
        Commands(self.shared.clone())
    }

    async fn submit(&self, job: Job) -> io::Result<()> {
        self.jobs.send(job).await.map_err(|_| io::Error::other("the log thread has stopped"))
    }

    /// Runs `work` after all previously submitted jobs, and waits for its result.
    async fn perform(
        &self,
        work: impl FnOnce(&LogTables) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        // The caller may have stopped waiting for the result.
        self.submit(Job::Other(Box::new(move |tables| drop(done.send(work(tables)))))).await?;
        result.await.map_err(|_| io::Error::other("the log thread has stopped"))?
    }
}

/// Reads the commands that [`LogStore::entries_stream`] has left out.
#[derive(Clone)]
pub(crate) struct Commands(Arc<Shared>);

impl Commands {
    /// Returns `entry` with its command.
    pub(crate) fn restore(&self, entry: Entry) -> io::Result<Entry> {
        if !matches!(entry.payload, Payload::Normal(Command { kind: None })) {
            return Ok(entry);
        }

        let index = entry.log_id.index();
        let stored = self.0.entries(index..index + 1)?.pop().filter(|stored| stored.log_id == entry.log_id);
        stored.ok_or_else(|| io::Error::other(format!("the log lacks the committed entry {}", entry.log_id)))
    }
}

fn without_command(mut entry: Entry) -> Entry {
    if let Payload::Normal(command) = &mut entry.payload {
        command.kind = None;
    }
    entry
}

fn start(shared: Arc<Shared>) -> io::Result<mpsc::Sender<Job>> {
    let (jobs, mut queue) = mpsc::channel(QUEUE);
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        while let Some(job) = queue.blocking_recv() {
            let mut batch = vec![job];
            while let Ok(job) = queue.try_recv() {
                batch.push(job);
            }
            shared.perform(batch);
        }
    })?;
    Ok(jobs)
}

fn start_task(shared: Arc<Shared>, file: Arc<Activity>) -> mpsc::Sender<Job> {
    let (jobs, mut queue) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, QUEUE).await > 0 {
            file.writable().await;
            shared.perform(std::mem::take(&mut batch));
        }
    });
    jobs
}

impl Shared {
    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first entries in `range`, up to [`READ_AT_ONCE`] bytes.
    fn entries(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let (on_disk, in_memory) = self.tail().entries(range, READ_AT_ONCE);
        if on_disk.is_empty() { Ok(in_memory) } else { self.tables.entries(on_disk, READ_AT_ONCE) }
    }

    /// Runs jobs in order, writing consecutive appends in one transaction.
    fn perform(&self, jobs: Vec<Job>) {
        let mut entries = Vec::new();
        let mut waiting = Vec::new();
        let mut bytes = 0;

        for job in jobs {
            match job {
                Job::Append { number, entries: mut more, flushed } => {
                    bytes += more.iter().map(|(_, entry)| entry.len()).sum::<usize>();
                    entries.append(&mut more);
                    waiting.push((number, flushed));
                    if bytes >= SYNCED_AT_ONCE {
                        self.flush(&mut entries, &mut waiting);
                        bytes = 0;
                    }
                }
                Job::Other(work) => {
                    self.flush(&mut entries, &mut waiting);
                    bytes = 0;
                    work(&self.tables);
                }
            }
        }

        self.flush(&mut entries, &mut waiting);
    }

    fn flush(&self, entries: &mut Vec<(u64, Vec<u8>)>, waiting: &mut Vec<(u64, IOFlushed<Types>)>) {
        if waiting.is_empty() {
            return;
        }

        let committed = self.tail().unsaved_commit.take();
        let written = self.tables.append(entries, committed);
        entries.clear();

        for (number, flushed) in waiting.drain(..) {
            if written.is_ok() {
                self.tail().synced(number);
            }
            let result = written.as_ref().copied().map_err(|error| io::Error::other(error.to_string()));
            flushed.io_completed(result);
        }
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, io::Error> {
        let (on_disk, mut in_memory) = self.shared.tail().entries(indices(&range), usize::MAX);
        let mut entries = self.shared.tables.entries(on_disk, usize::MAX)?;
        entries.append(&mut in_memory);
        Ok(entries)
    }

    /// Streams the entries to apply, without their commands. The engine collects the whole stream, so it would
    /// otherwise hold a node's backlog in memory. The state machine [reads](Commands) each command in its turn.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let Range { start, end } = indices(&range);
        let parts = stream::try_unfold((self.clone(), start), move |(mut log, next)| async move {
            if next > start {
                tokio::task::yield_now().await;
            }
            let part = log.limited_get_log_entries(next, end).await?;
            let last = part.last().map(|entry| entry.log_id.index());
            let entries = stream::iter(part.into_iter().map(without_command).map(Ok));
            Ok::<_, io::Error>(last.map(|last| (entries, (log, last + 1))))
        });
        parts.try_flatten()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.shared.tables.vote()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.shared.entries(start..end)
    }
}

fn indices(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&end) => end + 1,
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let tail = self.shared.tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.perform(move |tables| tables.save_vote(&vote)).await
    }

    /// Defers the write to the next append, because a separate job would keep the surrounding appends from
    /// sharing a sync. If none follows, [`LogStore::save_idle_commits`] writes it.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.tail().unsaved_commit = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let committed = self.shared.tables.committed()?;
        // After a power loss, the saved commit index may be ahead of the entries that reached the disk.
        Ok(committed.min(self.shared.tail().last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut last_write = None;
        let entries = entries.into_iter().inspect(|entry| {
            if self.is_write(entry) {
                last_write = Some(entry.log_id);
            }
            if let Some(assignment) = Assignment::of_entry(entry) {
                self.knowledge.send_modify(|known| known.logged.push((entry.log_id.index(), assignment.id)));
            }
        });

        let (number, entries) = {
            let mut tail = self.shared.tail();
            let appended = tail.append(entries);
            tail.last_write = tail.last_write.max(last_write);
            appended
        };
        self.submit(Job::Append { number, entries, flushed: callback }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.shared.tail().truncate_after(last);
        let first = last.map_or(0, |id| id.index() + 1);
        self.knowledge.send_modify(|known| known.logged.retain(|(index, _)| *index < first));
        self.perform(move |tables| tables.truncate(first)).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.shared.tail().purge(upto);
        self.knowledge.send_modify(|known| known.logged.retain(|(index, _)| *index > upto.index()));
        self.perform(move |tables| tables.purge(upto)).await
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftLogStorageExt;

    use super::*;
    use crate::storage::{NoApplication, Storage};
    use crate::types::log_id;

    #[tokio::test]
    async fn backlog_for_the_engine_holds_no_commands() {
        let (mut log, _) = Storage::in_memory().unwrap().open(1, Arc::new(NoApplication)).unwrap();
        let entry = |index: u8| {
            let command = Command { kind: Some(command::Kind::Application(vec![index; 1 << 20].into())) };
            Entry { log_id: log_id(1, index.into()), payload: Payload::Normal(command) }
        };
        // The first entries are too many for the tail, and are read from the disk.
        log.blocking_append((0..12).map(entry)).await.unwrap();

        let commands = log.commands();
        let backlog: Vec<_> = log.entries_stream(0..12).await.try_collect().await.unwrap();

        assert_eq!(backlog.len(), 12);
        for (index, stub) in (0..).zip(backlog) {
            assert!(matches!(stub.payload, Payload::Normal(Command { kind: None })), "entry {index}");
            assert!(commands.restore(stub).unwrap() == entry(index), "entry {index}");
        }
    }
}
