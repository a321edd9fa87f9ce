//! Tests the log on a simulated file and on a real one.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use futures_util::future::try_join_all;
use gorums::testing::sim::{self, FaultKind, Nemesis, Sim, Simulation};

use super::{Log, LogFile};

impl LogFile for sim::File {
    fn read_all(&self) -> io::Result<Vec<u8>> {
        self.read()
    }

    fn write_from(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_blocking()
    }
}

const BATCH: [u8; 3] = [1, 2, 3];

/// Appends batches under faults. Each start may lose up to `may_lose` of the records that were reported as
/// durable.
async fn append_under_faults(sim: Sim, nemesis: Nemesis, may_lose: usize) {
    // The records that the log has reported as durable. This list survives crashes.
    let durable = RefCell::new(Vec::new());

    // The node runs this closure again after each crash.
    sim.node(1, async move |host| {
        let opened = Log::open(host.file("log")).await.inspect_err(|error| {
            sim::count("a damaged log", (error.kind() == io::ErrorKind::InvalidData).into());
            assert!(may_lose > 0 || error.kind() != io::ErrorKind::InvalidData, "{error}");
        });
        let (log, records) = opened?;

        let kept = durable.borrow().len().saturating_sub(may_lose);
        assert!(records.starts_with(&durable.borrow()[..kept]), "a durable record was lost");
        durable.replace(records);

        loop {
            let batch = BATCH.map(|byte| vec![byte; sim::random(0..400) as usize]);
            try_join_all(batch.iter().map(|record| log.append(record))).await?;
            durable.borrow_mut().extend(batch);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });

    sim.nemesis(nemesis).await;
}

fn nemesis() -> Nemesis {
    Nemesis::during(Duration::from_secs(3)).faulty_disks(1)
}

#[test]
fn no_durable_record_is_lost_in_crashes_or_after_io_errors() {
    let script = async |sim| append_under_faults(sim, nemesis().without(FaultKind::DiskDamage), 0).await;
    Simulation::new().must_reach(["a torn tail"]).run(script);
}

#[test]
fn damage_is_reported_unless_it_hits_the_last_batch() {
    let script = async |sim| append_under_faults(sim, nemesis(), BATCH.len()).await;
    Simulation::new().must_reach(["a damaged log"]).run(script);
}

#[cfg(unix)]
#[tokio::test]
async fn real_file_keeps_records_and_discards_trailing_zeros() {
    let directory = tempfile::tempdir().unwrap();
    let open = || super::open_real(directory.path()).unwrap();
    let mut expected = Vec::<&[u8]>::new();

    for record in [&b"first"[..], b"", b"third", b"last"] {
        let (log, records) = Log::open(open()).await.unwrap();
        assert_eq!(records, expected);

        log.append(record).await.unwrap();
        expected.push(record);

        // Simulate a torn write, which the next recovery must discard.
        open().write_from(open().0.metadata().unwrap().len(), &[0; 30]).unwrap();
    }
}
