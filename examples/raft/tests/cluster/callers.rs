//! Tests that concurrent callers do not interfere with each other.

use crate::common::{MS, SECOND, metric, spawn};
use gorums::testing::Traffic;
use gorums::{Code, Configuration};
use raft::proto::{GetRequest, KvNodeClient, Put, PutRequest, Session};
use raft::testing::{Cluster, Links};
use raft::{Consistency, Error, Write};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

fn put(key: String) -> Write {
    Write::new(Put { key: key.into(), value: "v".into() })
}

/// Ten writes share a log entry, and one of them is cancelled while the entry is being replicated.
#[tokio::test(start_paused = true)]
async fn cancelling_one_write_does_not_affect_its_batch() {
    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    node.write(put("before".into()), None).await.unwrap();

    let others: Vec<_> = (1..=3).filter(|other| *other != leader).collect();
    for other in &others {
        cluster.links().link(leader, *other).unwrap().set_both(Traffic::Hold);
    }

    let before = node.status().last_index;
    let mut writes = Vec::new();
    for number in 0..10 {
        let node = node.clone();
        writes.push(spawn(async move { node.write(put(format!("k{number}")), None).await }));
    }
    let proposed = async {
        while node.status().last_index == before {
            sleep(MS).await;
        }
    };
    timeout(SECOND, proposed).await.unwrap();
    assert_eq!(node.status().last_index, before + 1, "all writes should share one entry");

    let started = Instant::now();
    writes[3].abort();
    assert!((&mut writes[3]).await.unwrap_err().is_cancelled());
    assert!(started.elapsed() <= MS);
    assert_eq!(node.waiting(), 9);
    assert!(writes.iter().enumerate().all(|(number, write)| number == 3 || !write.is_finished()));

    for other in &others {
        cluster.links().link(leader, *other).unwrap().set_both(Traffic::Forward);
    }
    let mut revisions = Vec::new();
    for (number, write) in writes.into_iter().enumerate() {
        if number != 3 {
            revisions.push(write.await.unwrap().unwrap().revision);
        }
    }

    // Every write takes effect once and in order, including the cancelled one (revision 5).
    assert_eq!(revisions, [2, 3, 4, 6, 7, 8, 9, 10, 11]);
    assert_eq!(node.status().last_index, before + 1);

    for other in others {
        cluster.caught_up(other).await;
        let request =
            GetRequest { key: "k3".into(), consistency: Consistency::Stale.into(), ..GetRequest::default() };
        assert_eq!(cluster.node(other).get(request, None).await.unwrap().revision, 5);
    }
    cluster.finish().await;
}

/// A command-line client writes once per session. A delayed duplicate of that write can arrive long after the
/// session has expired.
#[tokio::test(start_paused = true)]
async fn duplicate_write_from_expired_session_is_rejected() {
    let cluster = Cluster::builder(3).start().await;
    let node = cluster.node(cluster.leader().await).clone();
    // A session that is opened at index 0 counts as not opened.
    node.linearize(Consistency::Linearizable, None).await.unwrap();
    let only_write = |client: u64, value: &'static str| Write {
        session: Some(Session { client, sequence: 1, opened: node.status().applied }),
        ..Write::new(Put { key: "k".into(), value: value.into() })
    };

    let first = only_write(0, "old");
    node.write(first.clone(), None).await.unwrap();
    assert_eq!(
        node.write(first.clone(), None).await.unwrap().revision,
        1,
        "the duplicate should get the cached reply"
    );

    // Open enough sessions to evict the first one.
    let mut others = JoinSet::new();
    for client in 1..=10_050 {
        let node = node.clone();
        let write = only_write(client, "new");
        others.spawn(async move { node.write(write, None).await.unwrap() });
        if others.len() == 1_000 {
            others.join_next().await.unwrap().unwrap();
        }
    }
    while let Some(written) = others.join_next().await {
        written.unwrap();
    }

    let error = node.write(first, None).await.unwrap_err();
    assert!(matches!(error, Error::SessionExpired), "{error:?}");
    let request = GetRequest { key: "k".into(), ..GetRequest::default() };
    assert_eq!(node.get(request, None).await.unwrap().value.as_deref(), Some(&b"new"[..]));

    // A write without a session of its own still succeeds, because the node transparently opens a new session
    // for it.
    node.write(put("unnoticed".into()), None).await.unwrap();
    cluster.finish().await;
}

/// Without a session, the cluster could not detect a write that is resent after a connection failure.
#[tokio::test(start_paused = true)]
async fn write_rpc_without_session_is_rejected() {
    let cluster = Cluster::builder(1).start().await;
    let nodes = Configuration::builder().connector(cluster.links().from(0)).nodes([Links::address(1)]);
    let nodes = nodes.connect_lazy().unwrap();
    let put = Some(Put { key: "k".into(), value: "v".into() });

    let error = nodes.nodes()[0].put(PutRequest { put, ..PutRequest::default() }).await.unwrap_err();
    assert_eq!(error.status().map(gorums::Status::code), Some(Code::InvalidArgument), "{error}");
    cluster.finish().await;
}

/// A write that the leader appended before it crashed may still take effect, even though the later attempts
/// find no leader.
#[tokio::test(start_paused = true)]
async fn outcome_stays_unknown_after_ambiguous_attempt() {
    let mut cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let [forwarder, third]: [_; 2] =
        (1..=3).filter(|other| *other != leader).collect::<Vec<_>>().try_into().unwrap();

    // Keep the leader from committing, and the followers from electing a new one.
    for (from, to) in [(leader, forwarder), (leader, third), (forwarder, third), (third, forwarder)] {
        cluster.links().link(from, to).unwrap().set_both(Traffic::Hold);
    }

    let node = cluster.node(forwarder).clone();
    let leader_node = cluster.node(leader).clone();
    let before = leader_node.status().last_index;
    let deadline = Instant::now() + 3 * SECOND;
    let write = spawn(async move { node.write(put("k".into()), Some(deadline)).await });
    let proposed = async {
        while leader_node.status().last_index == before {
            sleep(MS).await;
        }
    };
    timeout(SECOND, proposed).await.unwrap();
    drop(leader_node);

    cluster.kill(leader).await;

    let error = write.await.unwrap().unwrap_err();
    assert!(Instant::now() + 100 * MS >= deadline, "the write should be retried until its deadline");
    assert!(matches!(error, Error::OutcomeUnknown), "{error:?}");

    for (from, to) in [(forwarder, third), (third, forwarder)] {
        cluster.links().link(from, to).unwrap().set_both(Traffic::Forward);
    }
    cluster.finish().await;
}

/// Ten reads share a round trip to the quorum, and one of them is cancelled.
#[tokio::test(start_paused = true)]
async fn cancelling_one_read_does_not_affect_concurrent_reads() {
    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    let set_traffic = |traffic| {
        for other in (1..=3).filter(|other| *other != leader) {
            cluster.links().link(leader, other).unwrap().set_both(traffic);
        }
    };

    set_traffic(Traffic::Hold);
    let mut reads: Vec<_> = (0..10)
        .map(|_| {
            let node = node.clone();
            spawn(async move { node.linearize(Consistency::Linearizable, None).await })
        })
        .collect();
    sleep(10 * MS).await;

    reads.remove(4).abort();
    set_traffic(Traffic::Forward);
    for read in reads {
        timeout(SECOND, read).await.unwrap().unwrap().unwrap();
    }
    assert_eq!(metric(&node, "raft_waiting_reads"), 0);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn calls_over_the_limit_are_rejected_immediately() {
    let cluster = Cluster::builder(3)
        .options(|mut options| {
            options.max_calls = 10;
            options.election_timeout = 20 * SECOND;
            options
        })
        .start()
        .await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    for other in (1..=3).filter(|other| *other != leader) {
        cluster.links().link(leader, other).unwrap().set_both(Traffic::Hold);
    }

    let mut writes = JoinSet::new();
    for number in 0..25 {
        let node = node.clone();
        writes.spawn(async move {
            let started = Instant::now();
            (node.write(put(format!("k{number}")), None).await, started.elapsed())
        });
    }

    let mut rejected = 0;
    let mut timed_out = 0;
    while let Some(ended) = writes.join_next().await {
        let (result, took) = ended.unwrap();
        match result.unwrap_err() {
            Error::Overloaded => {
                rejected += 1;
                assert!(took <= MS, "{took:?}");
            }
            Error::OutcomeUnknown => {
                timed_out += 1;
                assert!((5 * SECOND..5 * SECOND + 200 * MS).contains(&took), "{took:?}");
            }
            error => panic!("{error}"),
        }
    }

    assert_eq!(rejected, 15);
    assert_eq!(timed_out, 10);
    assert_eq!(metric(&node, "raft_overloaded_total"), 15);
    cluster.finish().await;
}

/// Sends 1,000 writes to a follower whose leader is dead, before a new leader can be elected.
#[tokio::test(start_paused = true)]
async fn circuit_breaker_limits_forwarding_to_dead_leader() {
    const WRITERS: u64 = 1_000;
    let mut cluster = Cluster::builder(3)
        .options(|mut options| {
            options.election_timeout = 60 * SECOND;
            options
        })
        .start()
        .await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let node = cluster.node(follower).clone();
    node.write(put("k".into()), None).await.unwrap();
    let forwards_before = metric(&node, "raft_forwards_total");
    cluster.kill(leader).await;

    let mut writers = JoinSet::new();
    let mut opened = None;

    for number in 0..WRITERS {
        let writer = node.clone();
        writers.spawn(async move {
            let started = Instant::now();
            (writer.write(put(format!("k{number}")), None).await, started.elapsed())
        });
        sleep(MS).await;
        if opened.is_none() && metric(&node, "raft_circuit_open") == 1 {
            opened = Some((number + 1, metric(&node, "raft_forwards_failed_total")));
        }
    }

    let (in_flight, failed_at_opening) = opened.unwrap();
    while let Some(ended) = writers.join_next().await {
        let (result, took) = ended.unwrap();
        let error = result.unwrap_err();
        assert!(
            matches!(error, Error::Unreachable { .. } | Error::OutcomeUnknown | Error::Call(_)),
            "{error:?}"
        );
        assert!(took <= 5 * SECOND + 200 * MS, "{took:?}");
    }

    let failed = metric(&node, "raft_forwards_failed_total");
    let forwards = metric(&node, "raft_forwards_total") - forwards_before;
    assert!(
        failed_at_opening <= 3 + in_flight,
        "{failed_at_opening} failed before the circuit opened, {in_flight} in flight"
    );
    assert!(in_flight < WRITERS / 4, "{in_flight}");

    // During these 6 s, the breaker sends probes at 0.1, 0.3, 0.7, 1.5, 3.1 and 5.1 s.
    let probes = failed - failed_at_opening;
    assert!((5..=6).contains(&probes), "{probes} calls after the circuit opened");
    assert_eq!(forwards, failed);
    assert_eq!(metric(&node, "raft_circuit_open"), 1);

    cluster.start(leader).await;
    // The restarted leader must be re-elected, which takes up to two election timeouts.
    let written = async {
        while cluster.node(follower).write(put("after".into()), None).await.is_err() {
            sleep(SECOND).await;
        }
    };
    timeout(200 * SECOND, written).await.unwrap();
    assert_eq!(metric(&node, "raft_circuit_open"), 0);
    cluster.finish().await;
}
