//! The `local` command, which runs a cluster of child processes on this machine and shows a prompt.

use std::process::ExitCode;
use std::time::Duration;

use common::Directory;
use common::cli::Connection;
use common::input::script::is_script;
use common::options::node_list;
use common::output::{Exit, result};
use common::processes::{Nodes, free_addresses};
use raft::Storage;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::cli::args::LocalOptions;
use crate::cli::config::new_client;
use crate::cli::failure::Failure;
use crate::cli::{prompt, script};

/// How long to wait for the nodes to find each other. This allows for several connection attempts.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to poll the nodes while they form the cluster. A user will not notice a delay this short.
const FOUNDING_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The client's timeout. After the leader is killed, the next command may have to wait for several elections.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Nodes that this process has started.
pub(crate) struct Local {
    nodes: Nodes,
    http_addresses: Vec<String>,
    verbose: u8,
}

/// Starts the nodes, and then runs either a script or the prompt.
pub(crate) fn run(runtime: &Runtime, options: &LocalOptions, verbose: u8) -> Result<ExitCode, Failure> {
    let mut local = Local::new(options, verbose)?;

    runtime.block_on(async {
        for id in 1..=options.size {
            local.start(id).await?;
        }
        Ok::<_, Failure>(())
    })?;

    let client = runtime.block_on(async { new_client(&local.connection()) })?;
    runtime.block_on(wait_until_founded(&client, options.size));

    if options.execute.is_empty() {
        local.announce();
    }
    let exit = if is_script(&options.execute) {
        script::run(runtime, &client, &mut local, &options.execute)
    } else {
        prompt::run(runtime, &client, &mut local)?;
        Exit::Success
    };

    runtime.block_on(async {
        client.close().await;
        local.nodes.stop().await;
    });
    Ok(exit.into())
}

/// Waits until every node takes part in elections, and a leader is confirmed. If a node were killed any
/// earlier, another node might never be able to join, and `status` would fail.
async fn wait_until_founded(client: &raft::Client, size: u32) {
    let founded = async {
        for id in 1..=size {
            while !client.status(id).await.is_ok_and(|status| status.term > 0) {
                sleep(FOUNDING_POLL_INTERVAL).await;
            }
        }

        for id in (1..=size).cycle() {
            if client.status(id).await.is_ok_and(|status| status.confirmed) {
                break;
            }
            sleep(FOUNDING_POLL_INTERVAL).await;
        }
    };

    // Continue after a timeout, because the prompt can help to diagnose the problem.
    let _ = timeout(FOUNDING_TIMEOUT, founded).await;
}

impl Local {
    fn new(options: &LocalOptions, verbose: u8) -> Result<Self, Failure> {
        let nodes = Nodes::new(options.size, Directory::new(options.data.clone(), "raft"), &Storage::FILES)?;
        let http_addresses = free_addresses(options.size as usize).map_err(Failure::Runtime)?;
        Ok(Self { nodes, http_addresses, verbose })
    }

    pub(crate) fn connection(&self) -> Connection {
        Connection::new(self.nodes.addresses.clone(), CALL_TIMEOUT)
    }

    /// Starts a node. Fails if the node is already running.
    pub(crate) async fn start(&mut self, id: u32) -> Result<(), Failure> {
        let mut options = vec![format!("--http={}", self.http_address(id)?)];
        options.extend((0..self.verbose).map(|_| "--verbose".to_owned()));

        let show_log = self.verbose > 0;
        Ok(self.nodes.start(id, &options, show_log).await?)
    }

    /// Kills a node, as `kill -9` does.
    pub(crate) async fn kill(&mut self, id: u32) -> Result<(), Failure> {
        self.http_address(id)?;
        if self.nodes.kill(id).await {
            Ok(())
        } else {
            Err(Failure::Usage(format!("node {id} is not running")))
        }
    }

    fn http_address(&self, id: u32) -> Result<&str, Failure> {
        let found = (1..).zip(&self.http_addresses).find(|(node, _)| *node == id);
        found
            .map(|(_, address)| address.as_str())
            .ok_or_else(|| Failure::Usage(format!("there is no node {id}")))
    }

    fn announce(&self) {
        for ((id, address), http) in self.nodes.addresses.iter().zip(&self.http_addresses) {
            result(&format!("node {id}  {address}  http://{http}/metrics"));
        }
        result(&format!(
            "from another terminal: --nodes {}",
            node_list(self.nodes.addresses.iter().cloned())
        ));
        result("`help` lists the commands; try `put k v`, `status`, `kill 1`");
    }
}
