//! Followers receive exactly the command that the leader has, unless `check_command` rejects it.

use gorums_openraft::check_command;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};
use test_support::seeds;

use crate::cluster::{Cluster, member};
use crate::command::{Command, SHAPE};
use crate::shapes::{Sample, assert_none};
use crate::store::Store;

#[tokio::test(start_paused = true)]
async fn any_command_round_trips_or_is_rejected() {
    let cluster = Cluster::new();
    let leader = cluster.replica(0, 1, Store::default()).await;
    let mut learner = cluster.replica(0, 2, Store::default()).await;
    leader.lead([(1, member(1))]).await;
    leader.raft.add_learner(2, member(2), true).await.unwrap();

    let mut violations = Vec::new();
    // Seed 5137 produces a rare combination: `skip_serializing` next to `Some(None)`.
    for seed in seeds(1000).chain([5137]) {
        let sample = Sample::draw(seed);
        let command = Command(SHAPE.to_owned(), Some(sample.sent.clone()));
        if let Err(error) = check_command(&command) {
            if sample.survives_json() {
                violations.push(format!("seed {seed}: {:?}: {error}", sample.sent));
            }
            continue;
        }

        let index = leader.raft.client_write(command).await.unwrap().log_id.index;
        learner.applied(index).await;

        // The entry may be gone, because a snapshot purges the log every 5,000 entries.
        let Some(entry) = learner.store.try_get_log_entries(index..).await.unwrap().pop() else { continue };
        let EntryPayload::Normal(Command(_, Some(arrived))) = entry.payload else { panic!("{entry}") };
        if !sample.may_arrive_as(&arrived) {
            violations.push(format!("seed {seed}: {:?} arrives as {arrived:?}", sample.sent));
        }
    }
    assert_none(violations);
}

#[test]
fn rejects_untagged_variant_shadowed_by_earlier_one() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Change {
        Leave { id: u8 },
        Join { id: u8, weight: u8 },
    }

    check_command(&Change::Leave { id: 1 }).unwrap();
    let error = check_command(&vec![Change::Leave { id: 1 }, Change::Join { id: 1, weight: 2 }]).unwrap_err();
    assert!(error.to_string().contains("a different variant"), "{error}");
}
