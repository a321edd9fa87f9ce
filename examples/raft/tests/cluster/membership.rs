//! Tests nodes that join, leave and rejoin while clients are writing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::common::{MS, SECOND, length};
use gorums::testing::Traffic;
use gorums::{Next, ServerCall};
use raft::testing::{Cluster, Links};
use raft::{Client, Consistency, Error, Leadership};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// A task that writes increasing numbers to its own key until it is stopped.
struct Writer {
    done: Arc<AtomicBool>,
    /// Yields the last acknowledged number and the errors from failed writes.
    writing: JoinHandle<(u64, Vec<Error>)>,
    key: &'static str,
}

impl Writer {
    fn start(client: Client, key: &'static str) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let stop = done.clone();
        let writing = tokio::spawn(async move {
            let mut acknowledged = 0;
            let mut errors = Vec::new();
            for number in 1.. {
                if stop.load(Relaxed) {
                    break;
                }
                match client.put(key, number.to_string()).await {
                    Ok(_) => acknowledged = number,
                    Err(error) => errors.push(error),
                }
                sleep(20 * MS).await;
            }
            (acknowledged, errors)
        });

        Self { done, writing, key }
    }

    /// Stops the writer, and checks that its last acknowledged write was not lost.
    async fn finish(self, client: &Client) -> (u64, Vec<Error>) {
        self.done.store(true, Relaxed);
        let (acknowledged, errors) = self.writing.await.unwrap();

        let value = client.get(self.key, Consistency::Linearizable).await.unwrap().value.unwrap();
        let value: u64 = std::str::from_utf8(&value).unwrap().parse().unwrap();
        assert!(value >= acknowledged, "{value} is older than {acknowledged}, which was acknowledged");
        (acknowledged, errors)
    }
}

async fn fill(client: &Client, keys: u32) {
    for key in 0..keys {
        client.put(format!("fill/{key}"), vec![b'x'; 1000]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_joins_by_snapshot_and_replaces_follower() {
    let mut cluster = Cluster::builder(3)
        .spare(1)
        .options(|mut options| {
            options.compact_every = 100;
            options.keep_entries = 10;
            options.snapshot_chunk = 10_000;
            options
        })
        .start()
        .await;

    let client = cluster.client();
    fill(&client, 300).await;
    let leader = cluster.leader().await;
    let log_is_purged = async {
        while cluster.node(leader).status().purged < 100 {
            sleep(10 * MS).await;
        }
    };
    timeout(10 * SECOND, log_is_purged).await.unwrap();

    let writer = Writer::start(cluster.client(), "w");
    let fresh = cluster.start(4).await;
    assert!(!fresh.is_ready());
    client.add_learner(4, Links::address(4)).await.unwrap();
    assert!(fresh.status().purged >= 100, "the node should have received a snapshot: {:?}", fresh.status());
    assert_eq!(fresh.status().role, "learner");

    let gone = cluster.follower().await;
    client.replace(gone, 4, Links::address(4)).await.unwrap();
    cluster.caught_up(4).await;
    cluster.stop(gone).await;
    let (written, errors) = writer.finish(&client).await;
    assert!(errors.is_empty(), "{errors:?}");
    assert!(written > 0);

    // The new node has all the data.
    let stale = cluster.client_of([4]);
    for key in [0, 150, 299] {
        let found = stale.get(format!("fill/{key}"), Consistency::Stale).await.unwrap();
        assert_eq!(found.value.map(|value| value.len()), Some(1000));
    }

    // The new node votes, so it forms a quorum with one old node.
    let old: Vec<_> = (1..=3).filter(|id| *id != gone).collect();
    cluster.kill(old[0]).await;
    let survivors = cluster.client_of([old[1], 4]);
    survivors.put("after", "v").await.unwrap();
    cluster.finish().await;
}

/// Rejected membership changes and transfers must not stall the leader's writes.
#[tokio::test(start_paused = true)]
async fn promotion_and_transfer_require_responsive_members() {
    let mut cluster = Cluster::builder(1).spare(2).start().await;
    cluster.start(2).await;
    let client = cluster.client();
    client.put("k", "v").await.unwrap();
    client.add_learner(2, Links::address(2)).await.unwrap();
    client.add_learner(3, Links::address(3)).await.expect_err("node 3 is not running");

    for (expected, result) in [
        ("is not a member", client.promote(9).await),
        ("is unresponsive", client.promote(3).await),
        ("is unresponsive", client.set_voters(vec![1, 3]).await.map(drop)),
        ("is not a member", client.transfer(9).await),
        ("is not a voter", client.transfer(2).await),
    ] {
        let error = result.unwrap_err();
        assert!(matches!(&error, Error::Invalid(text) if text.contains(expected)), "{expected}: {error:?}");

        let started = Instant::now();
        client.put("k", "v").await.unwrap();
        assert!(started.elapsed() < 100 * MS, "{expected}: {:?}", started.elapsed());
    }

    // A new client does not know the leader yet, but the first node it asks happens to be the leader.
    cluster.client_of([1]).promote(2).await.unwrap();
    client.transfer(2).await.unwrap();
    let mut leadership = cluster.node(2).leadership();
    timeout(10 * SECOND, leadership.wait_for(raft::Leadership::is_leading)).await.unwrap().unwrap();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn add_learner_on_removed_node_fails_with_not_leader() {
    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let removed = cluster.follower().await;
    cluster.client().put("k", "v").await.unwrap();

    cluster.links().set_around(removed, Traffic::Hold);
    cluster.node(leader).remove(removed).await.unwrap();

    let error = cluster.node(removed).add_learner(removed, "elsewhere:1".into()).await.unwrap_err();
    assert!(matches!(error, Error::NotLeader { .. }), "{error:?}");
    cluster.links().set_around(removed, Traffic::Forward);
    cluster.finish().await;
}

/// Leadership moves between the two steps of a voter change, so the first step may have taken effect.
#[tokio::test(start_paused = true)]
async fn interrupted_voter_change_is_reported_as_ambiguous() {
    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let [next, kept]: [_; 2] =
        (1..=3).filter(|other| *other != leader).collect::<Vec<_>>().try_into().unwrap();
    let node = cluster.node(leader).clone();

    // Removing two voters takes two steps. The first needs the remaining voter, so cutting it off stalls it.
    cluster.links().link(leader, kept).unwrap().set_both(Traffic::Hold);

    let before = node.status().last_index;
    let changing = node.clone();
    let change = tokio::spawn(async move { changing.set_voters([kept].into()).await });
    let proposed = async {
        while node.status().last_index == before {
            sleep(MS).await;
        }
    };
    timeout(SECOND, proposed).await.unwrap();

    node.transfer(next).await.unwrap();
    let error = timeout(10 * SECOND, change).await.unwrap().unwrap().unwrap_err();
    assert!(error.is_ambiguous(), "{error:?}");

    cluster.links().link(leader, kept).unwrap().set_both(Traffic::Forward);
    cluster.client().set_voters(vec![kept]).await.expect("a retry should complete the change");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn failed_replacement_reports_that_learner_was_added() {
    let reject = |call: ServerCall, next: Next| async move {
        if call.method() == "raft.Admin.Promote" {
            return Err(Error::Invalid("node 2 is unresponsive".into()).into());
        }
        next.run(call).await
    };

    let mut cluster =
        Cluster::builder(1).spare(1).server(move |_, server| server.interceptor(reject)).start().await;
    cluster.start(2).await;
    let client = cluster.client();
    client.put("k", "v").await.unwrap();

    let error = client.replace(1, 2, Links::address(2)).await.unwrap_err();
    let text = error.to_string();
    assert!(error.is_ambiguous(), "{error:?}");
    assert!(text.contains("added"), "{error:?}");
    assert!(text.contains("is unresponsive"), "{error:?}");
    assert_eq!(cluster.node(2).status().role, "learner");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn replacement_succeeds_if_leader_fails_to_list_members() {
    let reject = |id| {
        move |call: ServerCall, next: Next| async move {
            if id == 1 && call.method().starts_with("raft.MemberList.") {
                return Err(gorums::Status::unavailable("the node stops"));
            }
            next.run(call).await
        }
    };
    let mut cluster =
        Cluster::builder(3).spare(1).server(move |id, server| server.interceptor(reject(id))).start().await;
    assert_eq!(cluster.leader().await, 1);
    cluster.start(4).await;

    let replacement = cluster.client().replace_and_report(3, 4, Links::address(4)).await.unwrap();
    assert_eq!(replacement.former_voters, [1, 2, 3].into());
    assert_eq!(replacement.voters, [1, 2, 4].into());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn membership_change_waits_for_first_commit_with_timeout() {
    let (open, gate) = watch::channel(false);
    let hold = move |call: ServerCall, next: Next| {
        let mut gate = gate.clone();
        async move {
            if call.method() == "raft.Peer.Append" {
                gate.wait_for(|is_open| *is_open).await.unwrap();
            }
            next.run(call).await
        }
    };

    let mut cluster = Cluster::builder(0)
        .spare(3)
        .options(|mut options| {
            // Ensure that only node 1 campaigns during the test.
            options.election_timeout = if options.id == 1 { SECOND } else { 60 * SECOND };
            options
        })
        .server(move |_, server| server.interceptor(hold.clone()))
        .start()
        .await;

    cluster.init(1);
    cluster.init(2);
    cluster.start(2).await;
    cluster.start(3).await;
    let leader = cluster.found(1, &[1, 2]).await;
    let elected = async {
        while matches!(*leader.leadership().borrow(), Leadership::Following { .. }) {
            sleep(10 * MS).await;
        }
    };
    timeout(10 * SECOND, elected).await.unwrap();

    let error = timeout(2 * SECOND, leader.add_learner(3, Links::address(3))).await.unwrap().unwrap_err();
    assert!(!error.is_ambiguous(), "{error:?}");

    let commit = async {
        sleep(10 * MS).await;
        open.send_replace(true);
    };
    let (added, ()) = tokio::join!(leader.add_learner(3, Links::address(3)), commit);
    added.unwrap();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn restarted_follower_catches_up() {
    let mut cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    let away = cluster.follower().await;
    cluster.stop(away).await;

    let writer = Writer::start(cluster.client(), "w");
    fill(&client, 100).await;
    cluster.start(away).await;
    cluster.caught_up(away).await;

    let (written, errors) = writer.finish(&client).await;
    assert!(errors.is_empty(), "{errors:?}");
    assert!(written > 0);
    let stale = cluster.client_of([away]).get("fill/99", Consistency::Stale).await.unwrap();
    assert!(stale.value.is_some());
    cluster.finish().await;
}

/// Returns a cluster in which node 1 leads, node 4 is a learner, and node 2 has just failed. Node 2's links
/// are set to `traffic`, or the node is killed if that is `None`.
async fn with_failed_follower(traffic: Option<Traffic>) -> Cluster {
    let mut cluster = Cluster::builder(3).spare(1).start().await;
    cluster.start(4).await;
    cluster.client().add_learner(4, Links::address(4)).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(cluster.leader().await, 1);

    match traffic {
        Some(traffic) => cluster.links().set_around(2, traffic),
        None => cluster.kill(2).await,
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn rejects_changes_that_would_lose_quorum() {
    for traffic in [None, Some(Traffic::Hold)] {
        let cluster = with_failed_follower(traffic).await;
        let client = cluster.client_of([1]);
        sleep(MS).await;

        for result in [
            client.remove(3).await,
            client.remove(1).await,
            client.set_voters(vec![2]).await,
            client.set_voters(vec![2, 4]).await,
            cluster.node(1).promote(1, Some(3)).await.map(Some),
            cluster.node(1).remove(3).await.map(Some),
        ] {
            assert!(
                matches!(&result, Err(Error::Invalid(text)) if text.contains("nodes {2} are unresponsive")),
                "{result:?}"
            );
        }

        // These changes keep a running majority, so they are accepted.
        client.replace(3, 4, Links::address(4)).await.unwrap();
        client.remove(2).await.unwrap();
        client.put("k", "v").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn forced_change_blocks_writes_until_quorum_returns() {
    let mut cluster = with_failed_follower(None).await;
    let client = cluster.client_of([1]);

    assert!(client.with_force().remove(3).await.unwrap_err().is_ambiguous());
    client.put("k", "v").await.unwrap_err();

    cluster.start(2).await;
    sleep(20 * SECOND).await;
    client.put("k", "v").await.unwrap();
}

mod sustained {
    use super::*;

    /// Restarts each node in turn, transferring leadership away from it first. No write may fail.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow: runs for a fixed time"]
    async fn rolling_restart_under_load_fails_no_writes() {
        let mut cluster = Cluster::builder(3).start().await;
        let client = cluster.client();
        let writers = ["a", "b", "c", "d"].map(|key| Writer::start(cluster.client(), key));

        for id in 1..=3 {
            sleep(SECOND).await;
            if cluster.leader().await == id {
                let next = id % 3 + 1;
                client.transfer(next).await.unwrap();
                let mut leadership = cluster.node(next).leadership();
                timeout(10 * SECOND, leadership.wait_for(raft::Leadership::is_leading))
                    .await
                    .unwrap()
                    .unwrap();
            }

            cluster.stop(id).await;
            sleep(SECOND).await;
            cluster.start(id).await;
            cluster.caught_up(id).await;
        }

        for writer in writers {
            let (written, errors) = writer.finish(&client).await;
            assert!(written > 100, "{written} writes, and {errors:?}");
            assert!(errors.is_empty(), "{written} writes, and {errors:?}");
        }
        cluster.finish().await;
    }

    /// Repeatedly kills and restarts a node, alternating between the leader and a follower.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow: runs for a fixed time"]
    async fn repeated_kills_under_load_fail_no_writes() {
        let mut cluster = Cluster::builder(3).start().await;
        let client = cluster.client();
        let writers = ["a", "b", "c", "d"].map(|key| Writer::start(cluster.client(), key));

        for round in 0..length(4, 12) {
            sleep(3 * SECOND).await;
            let id = if round % 2 == 0 { cluster.leader().await } else { cluster.follower().await };
            cluster.kill(id).await;
            sleep(2 * SECOND).await;
            cluster.start(id).await;
        }

        let mut failed = 0;
        for writer in writers {
            let (written, errors) = writer.finish(&client).await;
            assert!(written > 100, "{written}");
            failed += errors.len();
            assert!(
                errors.iter().all(|error| !matches!(error, Error::Stopped(_) | Error::Invalid(_))),
                "{errors:?}"
            );
        }

        // A new leader is elected within each call's 5 s timeout, so no call should fail.
        assert_eq!(failed, 0);
        cluster.finish().await;
    }
}
