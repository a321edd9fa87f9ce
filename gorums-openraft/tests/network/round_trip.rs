//! Followers receive exactly the command that the leader has, unless `check_command` rejects it.

use gorums_openraft::check_command;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};
use test_support::{SECOND, seeds};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, config, member};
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

#[tokio::test(start_paused = true)]
async fn command_that_would_change_its_variant_is_dropped() {
    for command in commands_that_change_their_variant() {
        let cluster = Cluster::new();
        let replicas = cluster.group(0, 1, config()).await;
        replicas[0].write("before").await;

        let written = timeout(60 * SECOND, replicas[0].raft.client_write(command)).await.unwrap();
        sleep(5 * SECOND).await;

        assert!(written.is_err());
        for replica in &replicas {
            assert_eq!(replica.store.value(), "before");
        }
    }
}

/// A single voter commits a command without sending it, so its learners cannot be spared.
#[tokio::test(start_paused = true)]
async fn committed_command_reaches_learner_even_if_it_changes_its_variant() {
    let cluster = Cluster::new();
    let leader = cluster.replica(0, 1, Store::default()).await;
    let learner = cluster.replica(0, 2, Store::default()).await;
    leader.lead([(1, member(1))]).await;
    leader.raft.add_learner(2, member(2), true).await.unwrap();

    for command in commands_that_change_their_variant() {
        let index = leader.raft.client_write(command).await.unwrap().log_id.index;
        learner.applied(index).await;
    }
}

fn commands_that_change_their_variant() -> Vec<Command> {
    let commands = (0..1_000).map(|seed| Command(SHAPE.to_owned(), Some(Sample::draw(seed).sent)));
    let changes_variant = |command: &Command| {
        check_command(command).is_err_and(|error| error.to_string().contains("a different variant"))
    };

    let found: Vec<_> = commands.filter(changes_variant).take(5).collect();
    assert_eq!(found.len(), 5);
    found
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
