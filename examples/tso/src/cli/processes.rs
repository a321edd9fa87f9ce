//! Runs nodes as child processes on this machine.

use std::ffi::OsString;

use common::Directory;
use common::processes::{self, Process, free_addresses};
use tokio::process::Command;

use crate::cli::failure::Failure;

/// Nodes that this process has started. They exit with this process, and their data is then deleted.
pub(crate) struct Processes {
    pub(crate) nodes: Vec<(u32, String)>,
    options: Vec<String>,
    running: Vec<Option<Process>>,
    /// Declared after `running`, so that the directory is deleted only after the nodes are killed.
    data: Directory,
}

impl Processes {
    /// Starts `size` nodes, passing `options` to each node's `serve` command.
    pub(crate) async fn start(size: u32, options: &[&str]) -> Result<Self, Failure> {
        let addresses = free_addresses(size as usize).map_err(Failure::Runtime)?;
        let nodes: Vec<_> = (1..).zip(addresses).collect();
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        let running = nodes.iter().map(|_| None).collect();
        let mut this = Self { nodes, options, running, data: Directory::new(None, "tso") };

        processes::init_if_new(&this.nodes, &this.data, &raft::Storage::FILES).map_err(Failure::Init)?;
        for id in 1..=size {
            this.spawn(id).await?;
        }
        Ok(this)
    }

    fn slot(&mut self, id: u32) -> Option<&mut Option<Process>> {
        self.running.get_mut((id as usize).checked_sub(1)?)
    }

    /// Starts or restarts a node, keeping any data from its previous run.
    pub(crate) async fn spawn(&mut self, id: u32) -> Result<(), Failure> {
        let mut arguments = processes::arguments(id, &self.nodes, &self.data);
        arguments.extend(self.options.iter().map(OsString::from));

        let started =
            Process::start(arguments, false).await.map_err(|reason| Failure::Spawn { id, reason })?;
        if let Some(slot) = self.slot(id) {
            *slot = Some(started);
        }
        Ok(())
    }

    /// Kills a node, as `kill -9` does.
    pub(crate) async fn kill(&mut self, id: u32) -> Result<(), Failure> {
        match self.slot(id).and_then(Option::take) {
            Some(running) => running.kill().await.map_err(Failure::Runtime),
            None => Ok(()),
        }
    }

    /// Suspends a node's process with SIGSTOP, which the node cannot observe.
    pub(crate) async fn suspend(&mut self, id: u32) -> Result<(), Failure> {
        self.send_signal(id, "-STOP").await
    }

    /// Resumes a suspended node.
    pub(crate) async fn resume(&mut self, id: u32) -> Result<(), Failure> {
        self.send_signal(id, "-CONT").await
    }

    async fn send_signal(&mut self, id: u32, signal: &str) -> Result<(), Failure> {
        let Some(pid) = self.slot(id).and_then(|slot| slot.as_ref()?.id()) else { return Ok(()) };

        let sent = Command::new("kill").args([signal, &pid.to_string()]).status().await;
        match sent {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Failure::Stress(format!("kill {signal}: {status}"))),
            Err(error) => Err(Failure::Runtime(error)),
        }
    }

    /// Kills all nodes.
    pub(crate) async fn finish(mut self) {
        for running in self.running.iter_mut().filter_map(Option::take) {
            // The process may already have exited.
            let _ = running.kill().await;
        }
    }
}
