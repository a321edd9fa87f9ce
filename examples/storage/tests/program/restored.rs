//! Tests that a node started from an old copy of its directory is excluded from quorums as soon as a peer can
//! detect the rollback.

use gorums::Quorum;
use gorums::membership::Change;
use gorums::testing::Traffic;
use storage::Options;
use tokio::time::{sleep, timeout};

use crate::world::{MS, SECOND, World, address};

async fn put(world: &World, value: &'static str) {
    world.client(value.len() as u32).put("k", value).await.unwrap();
    sleep(SECOND).await;
}

/// Returns a world in which nodes 1 and 2 acknowledged a write while node 3 was down, and node 2 was then
/// stopped and rolled back to before that write.
async fn rolled_back() -> World {
    let mut world = World::start(3, Options::default()).await;
    put(&world, "old").await;
    let copy = world.copy_disk(2);

    world.kill(3).await;
    put(&world, "acknowledged").await;

    world.kill(2).await;
    world.set_disk(2, copy);
    world
}

async fn assert_rollback_detected(world: &World) {
    let reason =
        timeout(10 * SECOND, world.node(2).failed()).await.expect("node 2 should detect the rollback");
    assert!(reason.contains("gone back in time"), "{reason}");
    assert!(reason.contains("storage replace"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn old_copy_does_not_form_majority_with_node_that_missed_the_write() {
    let mut world = rolled_back().await;

    // The client cannot reach node 1, and its read arrives at node 2 before node 2 has received node 1's
    // checkpoints.
    world.link(1, 1).set_both(Traffic::Hold);
    world.between(1, 2, Traffic::Hold);
    world.start_node(2);
    world.start_node(3);

    let store = world.client(1);
    let (read, ()) = tokio::join!(store.get("k"), async {
        sleep(50 * MS).await;
        world.between(1, 2, Traffic::Forward);
    });
    assert!(read.is_err(), "{read:?}");
    assert_rollback_detected(&world).await;

    world.kill(2).await;
    assert!(world.start_error(2).contains("gone back in time"), "the error must survive a restart");

    world.start_node(4);
    let store = world.client(2);
    store.members().change(Change::replace(2, 4, address(4)), 60 * SECOND).await.unwrap();
    assert_eq!(store.get("k").await.unwrap().unwrap(), "acknowledged");
}

#[tokio::test(start_paused = true)]
async fn old_copy_started_while_partitioned_is_detected_after_rolling_restart() {
    let mut world = rolled_back().await;
    for node in [3, 1] {
        world.restart(node).await;
        sleep(SECOND).await;
    }

    let set_links = |world: &World, traffic| [1, 3].map(|other| world.between(2, other, traffic));
    set_links(&world, Traffic::Hold);
    world.start_node(2);

    // While node 2 is partitioned from its peers, these writes raise its checkpoint above the value that it
    // had before the rollback.
    for _ in 0..10 {
        put(&world, "later").await;
    }

    set_links(&world, Traffic::Forward);
    assert_rollback_detected(&world).await;
}

/// Runs node 3 on a copy of its disk during `trial`, and then restarts it on the original disk.
async fn try_a_copy(world: &mut World, trial: impl AsyncFnOnce(&mut World)) {
    world.kill(3).await;
    let original = world.copy_disk(3);

    world.start_node(3);
    sleep(SECOND).await;
    trial(world).await;
    sleep(SECOND).await;

    world.kill(3).await;
    world.set_disk(3, original);
    world.start_node(3);
}

#[tokio::test(start_paused = true)]
async fn original_disk_is_accepted_if_its_copy_stored_nothing() {
    let mut world = World::start(3, Options::default()).await;
    put(&world, "first").await;

    // Node 3 is stopped before it reports these writes to its peers.
    for value in ["second", "last"] {
        world.client(1).write_quorum(Quorum::All).put("k", value).await.unwrap();
    }

    let read = async |world: &World| world.client(2).read_quorum(Quorum::All).get("k").await.unwrap();
    try_a_copy(&mut world, async |world| {
        world.restart(3).await;
        sleep(100 * SECOND).await;
        read(world).await;
    })
    .await;

    timeout(10 * SECOND, world.node(3).failed()).await.expect_err("the original disk has all writes");
    assert_eq!(read(&world).await.unwrap(), "last");
}

#[tokio::test(start_paused = true)]
async fn original_disk_is_rejected_if_its_copy_stored_anything() {
    for stored in ["put", "delete", "repair", "members"] {
        let mut world = World::start(3, Options::default()).await;
        put(&world, "first").await;
        if stored == "repair" {
            world.kill(3).await;
            put(&world, "missed").await;
        }

        try_a_copy(&mut world, async |world| match stored {
            "put" => put(world, "second").await,
            "delete" => world.client(1).delete("k").await.unwrap(),
            "members" => drop(world.client(1).members().change(Change::leave(1), SECOND).await.unwrap()),
            _ => sleep(10 * SECOND).await,
        })
        .await;

        let reason = timeout(10 * SECOND, world.node(3).failed()).await.expect(stored);
        assert!(reason.contains("gone back in time"), "{stored}: {reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn store_can_be_restored_from_copies_taken_while_all_nodes_were_down() {
    let mut world = World::start(3, Options::default()).await;
    put(&world, "first").await;

    // Node 1 misses these writes, so the copies differ.
    world.kill(1).await;
    for value in ["second", "third", "copied"] {
        put(&world, value).await;
    }
    world.kill_all().await;
    let copies = [1, 2, 3].map(|node| (node, world.copy_disk(node)));

    (1..=3).for_each(|node| world.start_node(node));
    put(&world, "later").await;
    world.kill_all().await;

    for (node, copy) in copies {
        world.set_disk(node, copy);
    }

    (1..=2).for_each(|node| world.start_node(node));
    put(&world, "after the restore").await;
    world.start_node(3);
    sleep(10 * SECOND).await;

    let store = world.client(1).read_quorum(Quorum::All);
    assert_eq!(store.get("k").await.unwrap().unwrap(), "after the restore");
}

/// Returns a world in which node 2 was rolled back while node 1, the only other holder of the lost writes, was
/// down. Nodes 2 and 3 are running.
async fn rolled_back_unnoticed() -> World {
    let mut world = rolled_back().await;
    world.kill(1).await;
    world.start_node(3);
    world.start_node(2);
    sleep(5 * SECOND).await;
    world
}

#[tokio::test(start_paused = true)]
async fn old_copy_that_has_accepted_no_write_stops_when_the_holder_returns() {
    let mut world = rolled_back_unnoticed().await;
    assert_eq!(world.client(1).get("k").await.unwrap().unwrap(), "old");

    world.start_node(1);

    assert_rollback_detected(&world).await;
    world.kill(2).await;
    assert_eq!(world.client(1).get("k").await.unwrap().unwrap(), "acknowledged");
}

#[tokio::test(start_paused = true)]
async fn returning_holder_stops_instead_of_undoing_later_writes() {
    for (other_writes, restarts) in [(0, 0), (20, 0), (20, 3)] {
        let mut world = rolled_back_unnoticed().await;
        put(&world, "later").await;
        for _ in 0..other_writes {
            world.client(1).put("other", "v").await.unwrap();
        }
        for _ in 0..restarts {
            world.restart(2).await;
            world.restart(3).await;
            sleep(5 * SECOND).await;
        }

        world.start_node(1);

        let reason = timeout(10 * SECOND, world.node(1).failed()).await.expect("node 1 should stop");
        assert!(reason.contains("node 2 was started from an old copy"), "{reason}");
        sleep(60 * SECOND).await;
        assert_eq!(world.client(1).get("k").await.unwrap().unwrap(), "later");

        world.kill(1).await;
        assert!(world.start_error(1).contains("has diverged"), "the error must survive a restart");
        assert_eq!(world.client(1).get("k").await.unwrap().unwrap(), "later");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_stops_if_it_returns_while_the_old_copy_is_restarting() {
    let mut world = rolled_back_unnoticed().await;
    put(&world, "later").await;
    world.kill(2).await;

    // Node 2 is still waiting for node 3's checkpoints when node 1 asks for its own.
    world.between(2, 3, Traffic::Hold);
    world.start_node(2);
    world.start_node(1);

    let reason = timeout(10 * SECOND, world.node(1).failed()).await.expect("node 1 should stop");
    assert!(reason.contains("node 2 was started from an old copy"), "{reason}");
    world.between(2, 3, Traffic::Forward);
    assert_eq!(world.client(1).get("k").await.unwrap().unwrap(), "later");
}

/// The copy's last run had accepted writes, but that was before the rollback.
#[tokio::test(start_paused = true)]
async fn old_copy_of_a_node_that_had_accepted_writes_stops() {
    let mut world = World::start(3, Options::default()).await;
    put(&world, "old").await;
    world.restart(2).await;
    sleep(5 * SECOND).await;
    put(&world, "older").await;
    let copy = world.copy_disk(2);

    put(&world, "acknowledged").await;
    world.kill(2).await;
    world.set_disk(2, copy);
    world.start_node(2);

    assert_rollback_detected(&world).await;
    assert_eq!(world.client(1).get("k").await.unwrap().unwrap(), "acknowledged");
}

#[tokio::test(start_paused = true)]
async fn original_directory_stops_once_the_store_has_continued_from_its_copy() {
    let mut world = World::start(3, Options::default()).await;
    put(&world, "old").await;
    let copy = world.copy_disk(2);
    world.kill(3).await;
    // Node 3 never hears of the run that writes these.
    world.restart(2).await;
    sleep(5 * SECOND).await;
    for _ in 0..5 {
        put(&world, "lost").await;
    }
    world.kill_all().await;
    let original = world.copy_disk(2);

    world.set_disk(2, copy);
    (2..=3).for_each(|node| world.start_node(node));
    sleep(5 * SECOND).await;
    put(&world, "later").await;

    world.kill(2).await;
    world.set_disk(2, original);
    world.start_node(2);

    assert_rollback_detected(&world).await;
    timeout(10 * SECOND, world.node(3).failed()).await.expect_err("node 3 has the latest write");
}

#[tokio::test(start_paused = true)]
async fn returning_holder_stops_instead_of_undoing_a_deletion() {
    let mut world = rolled_back_unnoticed().await;
    world.client(1).delete("k").await.unwrap();

    world.start_node(1);

    timeout(10 * SECOND, world.node(1).failed()).await.expect("node 1 should stop");
    assert_eq!(world.client(1).get("k").await.unwrap(), None);
}

/// Node 3 joined later, so it has no record of the initial members' disk numbers.
#[tokio::test(start_paused = true)]
async fn wiped_initial_members_do_not_become_members_of_their_old_store() {
    for is_declared in [false, true] {
        let mut world = World::start(2, Options::default()).await;
        world.start_node(3);
        world.client(1).members().change(Change::join(3, address(3)), 60 * SECOND).await.unwrap();
        put(&world, "acknowledged").await;

        for node in [1, 2] {
            world.kill(node).await;
            world.lose_disk(node);
        }

        // Node 3 reaches them before they can agree on an id of their own.
        world.between(1, 2, Traffic::Hold);
        for node in [1, 2] {
            if is_declared {
                world.init(node);
            }
            world.start_node(node);
        }
        sleep(30 * SECOND).await;
        world.between(1, 2, Traffic::Forward);
        sleep(60 * SECOND).await;

        let old_store = world.node(3).members().view().cluster_id();
        for node in [1, 2] {
            let is_in_old_store = world.node(node).members().view().cluster_id() == old_store;
            assert!(!(world.status(node).ready && is_in_old_store), "node {node}, declared: {is_declared}");
            assert!(is_declared || !world.status(node).ready, "node {node} serves without `init`");
        }
    }
}
