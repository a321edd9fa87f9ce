//! Tests for the read and write quorums that clients can choose.

use gorums::Quorum;
use gorums::testing::Traffic;
use storage::Options;

use crate::common::run;
use crate::world::World;

#[tokio::test(start_paused = true)]
async fn single_node_serves_reads_after_write_to_all() {
    let mut world = World::start(3, Options::default()).await;
    world.client(1).write_quorum(Quorum::All).put("k", "v").await.unwrap();

    world.kill(1).await;
    world.kill(2).await;

    let store = world.client(2).read_quorum(Quorum::First);
    assert_eq!(store.get("k").await.unwrap().unwrap(), "v");
    assert_eq!(store.scan("", "").await.unwrap().entries, [("k".into(), "v".into())]);
    assert!(world.client(3).get("k").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn puts_and_deletes_wait_for_write_quorum() {
    let world = World::start(3, Options::default()).await;
    let store = world.client(1).write_quorum(Quorum::All);
    store.put("k", "old").await.unwrap();

    world.isolate(3, Traffic::Hold);
    assert!(store.put("k", "new").await.unwrap_err().is_ambiguous());
    assert!(store.delete("k").await.unwrap_err().is_ambiguous());
    assert!(store.delete("k").await.is_err(), "node 3 still has the old value");
    assert_eq!(store.get("k").await.unwrap(), None);
}

#[test]
fn quorums_can_be_set_on_command_line() {
    let chosen = run(&["--temporary", "--read-quorum", "1", "--write-quorum", "all", "-e", "put k v; get k"]);
    assert_eq!(chosen.out, "OK\nv\n");
    assert_eq!(chosen.code, Some(0));

    assert_eq!(
        run(&["--temporary", "--read-quorum", "5", "-e", "get k"]).code,
        Some(1),
        "there are only four nodes"
    );
    assert_eq!(run(&["--temporary", "--write-quorum", "0", "-e", "put k v"]).code, Some(2));
}
