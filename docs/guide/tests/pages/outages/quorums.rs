// Tests for the recipes in `quorums.md`.

use std::time::Duration;

use gorums::{NodeId, ReplySet, Status};
use guide::{RegisterClient, Value, value};

use crate::harness::{self, Cluster, History};

#[test]
fn quorum_function_and_rules_survive_outages() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(4, place).await;
        let nodes = &cluster.nodes;
        nodes.write(value("x", 1)).all().await.unwrap();

        let read = async |_| {
            use gorums::quorum::QuorumRule;

            recipe!("quorums.md#rules");
            assert_eq!(replies.len(), 3);
            assert_eq!(agreed.len(), 2);
            assert_eq!(lowest, Some(1));

            let lowest = |replies: &mut ReplySet<Value>| {
                let has_majority = replies.success_count() > replies.size() / 2;
                replies.successes().map(|(_, value)| value.version).min().filter(|_| has_majority)
            };
            assert_eq!(nodes.read(()).quorum(lowest).await?, 1);

            let count = quorum::majority().map(|replies: quorum::Successes<Value>| replies.len());
            assert_eq!(nodes.read(()).decide(count).await?, 3);

            let both = quorum::majority().and(quorum::matching::<Value>(3));
            let (replies, same) = nodes.read(()).decide(both).await?;
            assert!(replies.len() >= 3);
            assert!(same.len() >= 3);

            let grace = Duration::from_millis(20);
            assert!(nodes.read(()).decide(quorum::majority()).grace(grace).await?.len() >= 3);
            Ok(())
        };

        cluster.check_all_outages(|| &read).await;
    });
}

#[gorums::service]
trait Acceptor {
    #[quorumcall]
    async fn propose(&self, value: u64) -> Result<u64, Status>;
}

/// An acceptor that has already been offered this value.
struct Offered(u64);

impl Acceptor for Offered {
    async fn propose(&self, _: u64) -> Result<u64, Status> {
        Ok(self.0)
    }
}

#[test]
fn fast_round_never_chooses_a_value_that_two_acceptors_lack() {
    harness::run(async |place| {
        let cluster = Cluster::serving(5, place, |node, index| {
            node.add_service(AcceptorServer::new(Offered(if index < 2 { 8 } else { 7 })))
        })
        .await;
        recipe!("quorums.md#fast-paths");

        let propose = async |_| {
            match fast_round(&cluster.nodes, 7).await? {
                Round::Chosen(value) => panic!("{value} was chosen without a fast quorum"),
                Round::Undecided(votes) => assert!(votes.len() >= 3),
            }
            Ok(())
        };

        cluster.check_all_outages(|| &propose).await;
    });
}

#[gorums::service]
trait Council {
    #[quorumcall]
    async fn elect(&self, candidate: String) -> Result<bool, Status>;
}

struct Voter {
    says_yes: bool,
}

impl Council for Voter {
    async fn elect(&self, _: String) -> Result<bool, Status> {
        Ok(self.says_yes)
    }
}

#[test]
fn election_succeeds_despite_one_no_vote() {
    harness::run(async |place| {
        let cluster = Cluster::serving(5, place, |node, index| {
            node.add_service(CouncilServer::new(Voter { says_yes: index != 1 }))
        })
        .await;
        let nodes = &cluster.nodes;
        recipe!("quorums.md#counting-votes", until = "match nodes");

        let vote = async |_| {
            // The recipe only prints its result, so override `println!` to check it.
            macro_rules! println {
                ($text:literal) => {
                    assert_eq!(format!($text), "elected")
                };
            }
            recipe!("quorums.md#counting-votes", from = "match nodes");
            Ok(())
        };

        cluster.check_all_outages(|| &vote).await;
    });
}

#[test]
fn read_with_write_back_is_never_stale() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;
        let history = History::default();

        let read = async || -> Result<u64, gorums::QuorumError> {
            recipe!("quorums.md#atomic-reads-with-write-back");
            Ok(value.version)
        };
        let write_and_read = async |number| {
            history.write(number, nodes.write(value("x", number)).majority()).await?;
            Ok(history.read(read()).await?)
        };

        cluster.check_all_outages(|| &write_and_read).await;
    });
}

#[test]
fn zone_and_grid_quorums_survive_outages() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(6, place).await;
        let nodes = &cluster.nodes;

        let zones = [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")];
        let zones = gorums::quorum::Zones::new(zones.map(|(id, zone)| (NodeId::new(id).unwrap(), zone)));
        let write = zones.spread(3, 2);

        let write_and_read = async |_| {
            nodes.write(value("x", 1)).decide(gather(&write)).await?;
            let read = newest_of(write.read_quorums(), &write, |value: &Value| value.version);
            assert_eq!(nodes.read(()).decide(read).await?.value.version, 1);

            recipe!("quorums.md#quorum-intersection");
            Ok(())
        };

        cluster.check_all_outages(|| &write_and_read).await;
    });
}

#[test]
fn stripes_and_coverage_quorums_survive_outages() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(6, place).await;
        let nodes = &cluster.nodes;

        let write_and_read = async |number| {
            let stripes = [value("first half", number), value("second half", number)];
            recipe!("quorums.md#replica-sets");

            for (replies, shard) in by_shard.iter().zip(shards) {
                assert!(shard.contains(&replies[0].0.get()));
            }
            assert_eq!(nodes.select(shards[0])?.read(()).newest().await?.text, "first half");
            assert_eq!(nodes.select(shards[1])?.read(()).newest().await?.text, "second half");
            Ok(())
        };

        cluster.check_all_outages(|| &write_and_read).await;
    });
}

#[test]
fn every_quorum_system_decides_calls() {
    use gorums::Quorum;
    use gorums::quorum::{
        Byzantine, Grid, QuorumSystem, Quorums, Weighted, agreement, disjoint_quorums, gather,
    };

    harness::run(async |place| {
        let cluster = Cluster::of_registers(6, place).await;
        let nodes = &cluster.nodes;
        let ids: Vec<_> = nodes.node_ids().collect();
        let weighted = Weighted::new(ids.iter().map(|id| (*id, if *id == 1 { 3 } else { 1 })));
        let grid = Grid::new([&ids[..3], &ids[3..]].map(|row| row.iter().copied())).unwrap();
        let listed = Quorums::new([ids[..2].to_vec(), ids[2..5].to_vec()]);

        nodes.write(value("x", 1)).decide(gather(&weighted)).await.unwrap();
        let agreed = nodes.read(()).decide(agreement(&weighted)).await.unwrap();
        assert_eq!(agreed.value.version, 1);

        nodes.write(value("x", 2)).decide(gather(Byzantine { faults: 1 })).await.unwrap();
        nodes.read(()).decide(gather(listed.or(grid.columns()))).await.unwrap();

        let disjoint = disjoint_quorums((&Quorum::Majority, &ids[..4]), (&Quorum::Majority, &ids));
        assert_eq!(disjoint.unwrap(), None);
    });
}
