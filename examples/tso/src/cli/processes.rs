//! Runs nodes as child processes on this machine.

use common::Directory;
use common::processes::Nodes;
use tokio::process::Command;

use crate::cli::failure::Failure;

/// Nodes that this process has started. They exit with this process, and their data is then deleted.
pub(crate) struct Processes {
    pub(crate) nodes: Nodes,
    options: Vec<String>,
}

impl Processes {
    /// Starts `size` nodes, passing `options` to each node's `serve` command.
    pub(crate) async fn start(size: u32, options: &[&str]) -> Result<Self, Failure> {
        let nodes = Nodes::new(size, Directory::new(None, "tso"), &raft::Storage::FILES)?;
        let mut this = Self { nodes, options: options.iter().map(|option| (*option).to_owned()).collect() };

        for id in 1..=size {
            this.spawn(id).await?;
        }
        Ok(this)
    }

    /// Starts or restarts a node, keeping any data from its previous run.
    pub(crate) async fn spawn(&mut self, id: u32) -> Result<(), Failure> {
        Ok(self.nodes.start(id, &self.options, false).await?)
    }

    /// Sends a signal, such as `-STOP` or `-CONT`, to a running node.
    pub(crate) async fn signal(&self, id: u32, signal: &str) -> Result<(), Failure> {
        let Some(pid) = self.nodes.process_id(id) else { return Ok(()) };

        let status = Command::new("kill").args([signal, &pid.to_string()]).status().await;
        let status = status.map_err(Failure::Runtime)?;
        if status.success() { Ok(()) } else { Err(Failure::Stress(format!("kill {signal}: {status}"))) }
    }

    /// Kills all nodes.
    pub(crate) async fn finish(mut self) {
        for (id, _) in self.nodes.addresses.clone() {
            self.nodes.kill(id).await;
        }
    }
}
