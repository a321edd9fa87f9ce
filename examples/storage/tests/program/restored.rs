//! A node on an old copy of its directory counts in no quorum once a peer can tell.

use gorums::membership::Change;
use gorums::testing::Traffic;
use storage::Options;
use tokio::time::{sleep, timeout};

use crate::world::{MS, SECOND, World, address};

async fn put(world: &World, value: &'static str) {
    world.client(value.len() as u32).put("k", value).await.unwrap();
    sleep(SECOND).await;
}

/// Nodes 1 and 2 have acknowledged a write while node 3 was down. Then node 2 is down, and has lost it.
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

async fn assert_found_out(world: &World) {
    let reason = timeout(10 * SECOND, world.node(2).failed()).await.expect("it finds out");
    assert!(reason.contains("gone back in time") && reason.contains("storage replace"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_makes_no_majority_with_a_node_that_has_missed_the_write() {
    let mut world = rolled_back().await;
    // The client does not reach node 1, and asks node 2 before that has heard from node 1.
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
    assert_found_out(&world).await;

    world.kill(2).await;
    assert!(world.start_error(2).contains("gone back in time"), "a restart does not hide it");
    world.start_node(4);
    let store = world.client(2);
    store.members().change(Change::replace(2, 4, address(4)), 60 * SECOND).await.unwrap();
    assert_eq!(store.get("k").await.unwrap().unwrap(), "acknowledged");
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_started_out_of_reach_is_found_out_after_a_rolling_restart() {
    let mut world = rolled_back().await;
    for node in [3, 1] {
        world.restart(node).await;
        sleep(SECOND).await;
    }
    let set_links = |world: &World, traffic| [1, 3].map(|other| world.between(2, other, traffic));
    set_links(&world, Traffic::Hold);
    world.start_node(2);
    // Meanwhile, it gets further than it had been.
    for _ in 0..10 {
        put(&world, "later").await;
    }
    set_links(&world, Traffic::Forward);
    assert_found_out(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_whole_store_is_restored_from_copies_of_different_ages() {
    let (mut world, mut copies) = (World::start(3, Options::default()).await, Vec::new());
    for node in 1..=3 {
        put(&world, "copied").await;
        copies.push((node, world.copy_disk(node)));
    }
    put(&world, "later").await;
    world.kill_all().await;
    for (node, copy) in copies {
        world.set_disk(node, copy);
        world.start_node(node);
    }
    sleep(SECOND).await;
    let store = world.client(1).read_quorum(gorums::Quorum::All);
    assert_eq!(store.get("k").await.unwrap().unwrap(), "copied");
}
