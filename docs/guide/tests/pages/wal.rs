//! The write-ahead log from "Hosts and faults in a simulation". That page includes the three submodules
//! verbatim.

pub mod files;
pub mod log;
mod simulation;

#[cfg(unix)]
#[tokio::test]
async fn real_file_keeps_records_and_discards_trailing_zeros() {
    use self::log::{Log, LogFile};

    let directory = tempfile::tempdir().unwrap();
    let open = || files::open_real(directory.path()).unwrap();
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
