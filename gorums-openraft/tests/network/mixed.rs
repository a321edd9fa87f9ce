//! Nodes of the last release and of this one can form one group. Each node runs in its own process.

use std::env;
use std::io::{self, Read};

use gorums::{Server, Status};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{BasicNode, Config, ServerState};

use crate::SECOND;
use crate::cluster::{CLUSTER, Groups, Replica, config};
use crate::store::Store;

/// The environment variable that passes a node's id to its process.
const NODE: &str = "GORUMS_OPENRAFT_NODE";

mod needs_last_release {
    use std::io::{BufRead, BufReader};
    use std::path::Path;
    use std::process::{Child, Command, Stdio};

    use gorums::{Configuration, Node};

    use super::*;

    #[tokio::test]
    #[ignore = "needs these tests as built by the last release: run `.ci/upgrades`"]
    async fn nodes_of_both_releases_form_one_group() {
        let old = env::var_os("GORUMS_RELEASE_NETWORK_TESTS")
            .expect("the variable must name the test binary")
            .into();
        let new = env::current_exe().unwrap();

        // Node 1 is the only node on its version, so all its votes and acknowledgements come from the other
        // version.
        for programs in [[&old, &new, &new], [&new, &old, &old]] {
            let (mut processes, addresses): (Vec<_>, Vec<_>) =
                (1..).zip(programs).map(|(id, program)| spawn(id, program)).unzip();
            let nodes = Configuration::builder()
                .node_map((1_u32..).zip(&addresses))
                .timeout(90 * SECOND)
                .connect()
                .await
                .unwrap();
            let node = |id: u64| &nodes.nodes()[id as usize - 1];

            node(1).bootstrap(addresses.clone()).await.unwrap();
            let mut leader = 1;
            for next in [2, 3, 1, 2] {
                replicate(node(leader), [1, 2, 3].map(node)).await;
                // Elections are disabled and leases are renewed, so the leader changes only if the voters
                // honour the transfer.
                node(leader).transfer_leadership(next).await.unwrap();
                node(next).wait_until_leader(()).await.unwrap();
                leader = next;
            }
            replicate(node(2), [1, 2, 3].map(node)).await;

            processes[1].kill().unwrap();
            node(1).campaign(()).await.unwrap();
            node(1).wait_until_leader(()).await.unwrap();
            replicate(node(1), [1, 3].map(node)).await;

            for mut process in processes {
                // `wait` closes the child's stdin, which makes it exit.
                process.wait().unwrap();
            }
        }
    }

    async fn replicate(leader: &Node, nodes: impl IntoIterator<Item = &Node>) {
        let value = format!("value {}", fastrand::u64(..));
        let index = leader.write(value.clone()).await.unwrap();
        for node in nodes {
            assert_eq!(node.value_at(index).await.unwrap(), value, "at node {}", node.id());
        }
    }

    /// Spawns a node and returns its process and address. The process exits when its stdin is closed.
    fn spawn(id: u64, program: &Path) -> (Child, String) {
        let mut command = Command::new(program);
        command.args(["--exact", "mixed::node", "--ignored", "--nocapture"]).env(NODE, id.to_string());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

        let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        let address = lines.find_map(|line| Some(line.ok()?.split_once("listening on ")?.1.to_owned()));
        (child, address.unwrap())
    }
}

#[tokio::test]
#[ignore = "runs as a child process of the test above"]
#[allow(clippy::print_stdout, reason = "the parent process reads the address from stdout")]
async fn node() {
    let Ok(id) = env::var(NODE) else { return };
    let groups = Groups::new(CLUSTER, |node| node.addr.clone());
    let config = Config { enable_elect: false, enable_pre_vote: Some(true), ..config() };
    let replica = Replica::start(&groups, 0, id.parse().unwrap(), config, Store::default()).await;

    let server = Server::builder().add_service(groups.service()).add_service(MemberServer::new(replica));
    let server = server.bind("127.0.0.1:0").await.unwrap();
    println!("listening on {}", server.local_addr());

    tokio::spawn(server.serve());
    tokio::task::spawn_blocking(|| io::stdin().read_to_end(&mut Vec::new())).await.unwrap().unwrap();
}

#[gorums::service(codec = "postcard")]
trait Member {
    /// Initializes the group and adds the other two nodes as voters, which catch up from a snapshot.
    async fn bootstrap(&self, addresses: Vec<String>) -> Result<(), Status>;
    /// Writes `value` and returns its log index.
    async fn write(&self, value: String) -> Result<u64, Status>;
    async fn value_at(&self, index: u64) -> Result<String, Status>;
    async fn transfer_leadership(&self, to: u64) -> Result<(), Status>;
    async fn campaign(&self, request: ()) -> Result<(), Status>;
    /// Waits until this node is the leader and has committed an entry in its term.
    async fn wait_until_leader(&self, request: ()) -> Result<(), Status>;
}

impl Member for Replica {
    async fn bootstrap(&self, addresses: Vec<String>) -> Result<(), Status> {
        self.lead_compacted(BasicNode::new(&addresses[0])).await;
        for (id, address) in (2..).zip(&addresses[1..]) {
            self.raft.add_learner(id, BasicNode::new(address), true).await.unwrap();
        }
        self.raft.change_membership([1, 2, 3], false).await.unwrap();
        Ok(())
    }

    async fn write(&self, value: String) -> Result<u64, Status> {
        Ok(Replica::write(self, value).await)
    }

    async fn value_at(&self, index: u64) -> Result<String, Status> {
        self.applied(index).await;
        Ok(String::from_utf8(self.store.value().to_vec()).unwrap())
    }

    async fn transfer_leadership(&self, to: u64) -> Result<(), Status> {
        self.raft.trigger().transfer_leader(to).await.unwrap();
        Ok(())
    }

    async fn campaign(&self, (): ()) -> Result<(), Status> {
        self.raft.runtime_config().elect(true);
        Ok(())
    }

    async fn wait_until_leader(&self, (): ()) -> Result<(), Status> {
        self.raft.wait(Some(60 * SECOND)).state(ServerState::Leader, "elected").await.unwrap();
        let last = self.raft.metrics().borrow_watched().last_log_index;
        self.applied(last.unwrap()).await;
        Ok(())
    }
}
