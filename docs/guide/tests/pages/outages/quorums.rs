// Tests for the recipes in `quorums.md`.

use gorums::Status;
use guide::{RegisterClient, Value, value};

use crate::harness::{self, Cluster, History};

#[test]
fn quorum_function_and_rules_survive_outages() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(4, place).await;
        let configuration = &cluster.nodes;
        configuration.write(value("x", 1)).all().await.unwrap();

        let read = async |_| {
            recipe!("quorums.md#quorum-functions");
            assert_eq!(version, 1);

            recipe!("quorums.md#rules");
            assert_eq!(replies.len(), 3);
            assert_eq!(agreed.len(), 2);
            assert_eq!(version, Some(1));

            {
                recipe!("quorums.md#combined-rules-and-grace-periods");
                assert!(replies.len() >= 3);
                assert!(same.len() >= 3);
            }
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
        let configuration = &cluster.nodes;
        let history = History::default();

        let read = async || -> Result<u64, gorums::QuorumError> {
            recipe!("quorums.md#atomic-reads-with-write-back");
            Ok(value.version)
        };
        let write_and_read = async |number| {
            history.write(number, configuration.write(value("x", number)).majority()).await?;
            Ok(history.read(read()).await?)
        };

        cluster.check_all_outages(|| &write_and_read).await;
    });
}

#[test]
fn zone_and_grid_quorums_survive_outages() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(6, place).await;
        let configuration = &cluster.nodes;

        let write_and_read = async |_| {
            {
                recipe!("quorums.md#zones-and-replica-sets");
                assert_eq!(newest.value.version, 1);
            }
            recipe!("quorums.md#quorum-intersection");
            Ok(())
        };

        cluster.check_all_outages(|| &write_and_read).await;
    });
}
