//! Tests the log on a simulated file and on a real one.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use futures_util::future::try_join_all;
use gorums::testing::sim::{self, Nemesis, Simulation};

use super::{Log, LogFile};

impl LogFile for sim::File {
    fn read_all(&self) -> io::Result<Vec<u8>> {
        self.read()
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.append(bytes)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_blocking()
    }
}

#[test]
fn no_durable_record_is_lost() {
    Simulation::new().must_reach(["a torn tail"]).run(async |sim| {
        // The records that the log has reported as durable. This list survives crashes.
        let durable = RefCell::new(Vec::new());

        // The node runs this closure again after each crash.
        sim.node(1, async move |host| {
            let (log, records) = Log::open(host.file("log")).await?;
            assert!(records.starts_with(&durable.borrow()), "a durable record was lost");
            durable.replace(records);

            loop {
                let batch = [1, 2, 3].map(|byte| vec![byte; sim::random(0..400) as usize]);
                try_join_all(batch.iter().map(|record| log.append(record))).await?;
                durable.borrow_mut().extend(batch);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });

        sim.nemesis(Nemesis::during(Duration::from_secs(3))).await;
    });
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
        open().append(&[0; 30]).unwrap();
    }
}
