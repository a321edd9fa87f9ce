use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn detects_hung_file_while_another_is_busy() {
    let monitor = Monitor::default();
    let stuck = Arc::<Activity>::default();
    let busy = Arc::<Activity>::default();
    monitor.add_file(stuck.clone());
    monitor.add_file(busy.clone());
    tokio::spawn(monitor.clone().run(10 * SECOND));

    busy.begun.fetch_add(1, Relaxed);
    for second in 0..40 {
        if second == 15 {
            stuck.begun.fetch_add(1, Relaxed);
        } else if second == 30 {
            stuck.ended.fetch_add(1, Relaxed);
        }
        busy.during(|| ());
        sleep(SECOND + Duration::from_millis(1)).await;
        assert_eq!(monitor.check().is_err(), (24..30).contains(&second), "after {second} s");
    }
}

#[test]
fn rejects_value_if_pending_writes_leave_too_little_free_space() {
    let monitor = Monitor::default();
    *monitor.0.pretended.lock().unwrap() = Some(Usage { size: 0, free: RESERVE + 300 });

    let first = monitor.admit(100, false).unwrap();
    monitor.admit(100, false).unwrap_err();
    drop(monitor.admit(100, true).unwrap());
    monitor.admit(RESERVE as usize / 4 + 100, true).unwrap_err();

    drop(first);
    drop(monitor.admit(100, false).unwrap());
}

#[test]
#[cfg(unix)]
fn reports_directory_size_and_free_space() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::File::create(directory.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
    let monitor = Monitor::of(directory.path());

    let usage = monitor.usage().unwrap();
    assert!(usage.size < 1 << 20, "{usage:?}");
    assert!(usage.free > 0, "{usage:?}");

    let metrics = monitor.metrics("x");
    assert!(metrics.contains("\nx_disk_hung 0\n"), "{metrics}");
    assert!(metrics.contains("\nx_disk_free_bytes "), "{metrics}");
}

#[tokio::test(start_paused = true)]
#[cfg(unix)]
async fn running_monitor_measures_free_space_after_syncs_instead_of_on_demand() {
    let directory = tempfile::tempdir().unwrap();
    let monitor = Monitor::of(directory.path());
    let file = Arc::<Activity>::default();
    monitor.add_file(file.clone());
    tokio::spawn(monitor.clone().run(SECOND));
    sleep(INSPECTION_INTERVAL / 2).await;

    // From now on, measurements fail.
    directory.close().unwrap();
    assert!(monitor.free().is_some());
    assert!(monitor.usage().is_some());

    file.during_sync(|| ());
    assert_eq!(monitor.free(), None);
}

#[tokio::test(start_paused = true)]
#[cfg(unix)]
async fn moved_file_is_reported_missing_until_moved_back() {
    let directory = tempfile::tempdir().unwrap();
    let [path, aside] = ["data", "aside"].map(|name| directory.path().join(name));
    let monitor = Monitor::of(directory.path());
    let _open = crate::format::Unchecked::open(&path).unwrap().monitored(&monitor);
    tokio::spawn(monitor.clone().run(SECOND));
    let is_missing = async || {
        sleep(SECOND).await;
        assert_eq!(monitor.check().is_err(), monitor.metrics("x").contains("\nx_disk_missing 1\n"));
        monitor.check().is_err()
    };

    assert!(!is_missing().await);

    std::fs::rename(&path, &aside).unwrap();
    assert!(is_missing().await);

    std::fs::copy(&aside, &path).unwrap();
    assert!(is_missing().await, "the node does not write to the copy");

    std::fs::rename(&aside, &path).unwrap();
    assert!(!is_missing().await);
}

#[tokio::test(start_paused = true)]
#[cfg(unix)]
async fn removing_intermediate_directory_does_not_make_file_missing() {
    for route in ["release/../data", "release/link"] {
        let root = tempfile::tempdir().unwrap();
        let [release, data, given] = ["release", "data", route].map(|name| root.path().join(name));
        std::fs::create_dir(&release).unwrap();
        std::fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(&data, release.join("link")).unwrap();
        let monitor = Monitor::of(&given);
        let _open = crate::format::Unchecked::open(&given.join("file")).unwrap().monitored(&monitor);
        tokio::spawn(monitor.clone().run(SECOND));

        std::fs::remove_dir_all(release).unwrap();
        sleep(SECOND).await;
        assert_eq!(monitor.check(), Ok(()));
        assert!(monitor.usage().is_some(), "{route}");

        std::fs::remove_dir_all(data).unwrap();
        sleep(SECOND).await;
        assert!(monitor.check().is_err(), "{route}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg(unix)]
async fn retargeted_symlink_is_accepted_only_if_it_points_to_same_file() {
    let root = tempfile::tempdir().unwrap();
    let [link, first, moved, copy] = ["link", "first", "moved", "copy"].map(|name| root.path().join(name));
    let point_at = |target| {
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(target, &link).unwrap();
    };
    point_at(&first);
    let monitor = Monitor::default();
    let _open = crate::format::Unchecked::open(&link).unwrap().monitored(&monitor);
    tokio::spawn(monitor.clone().run(SECOND));

    std::fs::copy(&first, &copy).unwrap();
    point_at(&copy);
    sleep(SECOND).await;
    assert!(monitor.check().is_err(), "a restart would open the copy");

    std::fs::rename(&first, &moved).unwrap();
    point_at(&moved);
    sleep(SECOND).await;
    assert_eq!(monitor.check(), Ok(()));
}

#[test]
fn low_free_space_is_reported() {
    let monitor = Monitor::default();
    for (free, expected) in
        [(2 * RESERVE, ""), (RESERVE + 1, "the disk is nearly full"), (0, "the disk is full")]
    {
        *monitor.0.pretended.lock().unwrap() = Some(Usage { size: 0, free });
        assert_eq!(monitor.problems().concat().split(':').next(), Some(expected));
    }
}
