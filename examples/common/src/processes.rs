//! Runs nodes as child processes of the current executable.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpSocket;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;

use crate::cli::SetupError;
use crate::options::node_list;
use crate::{Directory, init};

/// How long a node may take to stop. This covers the three steps of `System::stop`, each of which may use the
/// whole drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The only environment variable that a node inherits. On Windows, a process cannot open a socket without it.
const SYSTEM_ROOT: &str = "SystemRoot";
/// The Windows `CreateProcess` flag that starts a new process group.
#[cfg(windows)]
const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;

/// A node that this process has started. It exits when this process does, even after a crash.
///
/// The node runs in its own process group, so Ctrl-C reaches only this process, which decides what to stop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The node's stdin. The node exits when this pipe closes.
    lifeline: Option<ChildStdin>,
}

impl Process {
    /// Runs this program with `serve --until-stdin-closes` and `arguments`, and waits until the node prints
    /// that it is listening. This can take a while for a node with a lot of data, because it verifies all of
    /// it first. If `log` is set, the node logs to this process's stderr.
    ///
    /// The node inherits no environment variables except `SystemRoot`, because they may contain options meant
    /// for another node.
    ///
    /// # Errors
    ///
    /// The node did not start.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the node is killed.
    pub async fn start<S: AsRef<OsStr>>(
        arguments: impl IntoIterator<Item = S>,
        log: bool,
    ) -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut command = Command::new(program);
        command
            .args(["serve", "--until-stdin-closes"])
            .args(arguments)
            .env_clear()
            .envs(std::env::var_os(SYSTEM_ROOT).map(|value| (SYSTEM_ROOT, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(if log { Stdio::inherit() } else { Stdio::null() })
            .kill_on_drop(true);
        #[cfg(unix)]
        command.process_group(0);
        #[cfg(windows)]
        command.creation_flags(CREATE_NEW_PROCESS_GROUP);

        let mut child = command.spawn().map_err(|error| error.to_string())?;
        let lifeline = child.stdin.take();
        let output = child.stdout.take().map(|stdout| BufReader::new(stdout).lines());
        let mut this = Self { child, lifeline };

        // The node's first line of output says that it is listening.
        if let Some(mut lines) = output
            && matches!(lines.next_line().await, Ok(Some(_)))
        {
            return Ok(this);
        }
        Err(this.ended().await)
    }

    /// Returns the process id, or `None` if the process has exited.
    pub fn id(&self) -> Option<u32> {
        self.child.id()
    }

    /// Returns whether the node is still running.
    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until the node has exited, and returns its exit status.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped and the method called again.
    pub async fn ended(&mut self) -> String {
        self.child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string())
    }

    /// Shuts the node down cleanly, or kills it if that takes longer than 10 s.
    pub async fn stop(mut self) {
        drop(self.lifeline.take());
        // If the node is still running after the timeout, dropping its handle kills it.
        let _ = timeout(STOP_TIMEOUT, self.child.wait()).await;
    }
}

/// A cluster of child processes, whose nodes can be killed and restarted.
#[derive(Debug)]
pub struct Nodes {
    /// The ids and addresses of all nodes, including those that are not running.
    pub addresses: Vec<(u32, String)>,
    running: BTreeMap<u32, Process>,
    /// Declared after `running`, so that a temporary directory is deleted only after the nodes are killed.
    data: Directory,
}

impl Nodes {
    /// Reserves addresses for `size` nodes, and [initializes](init_if_new) their directories.
    ///
    /// # Errors
    ///
    /// Fails if there are no free ports, or a directory cannot be written.
    pub fn new(size: u32, data: Directory, files: &[&str]) -> Result<Self, SetupError> {
        let addresses =
            free_addresses(size as usize).map_err(|error| SetupError::Failed(error.to_string()))?;
        let addresses: Vec<_> = (1..).zip(addresses).collect();
        init_if_new(&addresses, &data, files)?;
        Ok(Self { addresses, running: BTreeMap::new(), data })
    }

    /// Starts or restarts a node, as [`Process::start`] does with these further `options`.
    ///
    /// # Errors
    ///
    /// Fails if the node is already running, or does not start.
    pub async fn start(&mut self, id: u32, options: &[String], log: bool) -> Result<(), SetupError> {
        let failed = |reason: &str| SetupError::Failed(format!("node {id} did not start: {reason}"));
        if self.running.get_mut(&id).is_some_and(Process::is_running) {
            return Err(failed("it is already running"));
        }

        let mut arguments = arguments(id, &self.addresses, &self.data);
        arguments.extend(options.iter().map(OsString::from));
        self.running.insert(id, Process::start(arguments, log).await.map_err(|reason| failed(&reason))?);
        Ok(())
    }

    /// Returns the process id of a running node.
    pub fn process_id(&self, id: u32) -> Option<u32> {
        self.running.get(&id)?.id()
    }

    /// Kills a node, as `kill -9` does. Returns whether it had been started.
    pub async fn kill(&mut self, id: u32) -> bool {
        let Some(mut process) = self.running.remove(&id) else { return false };
        // This fails only if the process has already exited.
        let _ = process.child.kill().await;
        true
    }

    /// Shuts all nodes down cleanly.
    pub async fn stop(self) {
        join_all(self.running.into_values().map(Process::stop)).await;
    }
}

/// Returns the `serve` options for node `id`, which keeps its data in a subdirectory of `data`.
pub fn arguments(id: u32, nodes: &[(u32, String)], data: &Directory) -> Vec<OsString> {
    let data = data.path().join(id.to_string());
    let nodes = node_list(nodes.iter().cloned());
    ["--id".into(), id.to_string().into(), "--nodes".into(), nodes.into(), "--data".into(), data.into()]
        .into()
}

/// Runs [`init`] for `nodes`, unless one of them has already used its subdirectory of `data`. The
/// program keeps its data in `files`.
///
/// # Errors
///
/// Fails if a directory cannot be written.
pub fn init_if_new(nodes: &[(u32, String)], data: &Directory, files: &[&str]) -> Result<(), SetupError> {
    let mut directories = nodes.iter().map(|(id, _)| data.path().join(id.to_string()));
    if !directories.clone().all(|directory| init::accepts_declaration(&directory, files)) {
        return Ok(());
    }
    directories.try_for_each(|directory| init::declare(&directory, files))
}

/// Returns free addresses on the loopback interface. On Linux, they stay reserved until this process exits,
/// so that no other process takes a node's port while the node is down.
///
/// # Errors
///
/// There are no free ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    let mut sockets = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..count {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        addresses.push(socket.local_addr()?.to_string());
        sockets.push(socket);
    }

    // Only Linux lets a server listen on a port that another socket has bound but is not listening on.
    if cfg!(target_os = "linux") {
        std::mem::forget(sockets);
    }
    Ok(addresses)
}
