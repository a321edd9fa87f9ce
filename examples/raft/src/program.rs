//! The `serve` command and the logging of a program that runs a [`Node`].

use std::fmt::Display;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use common::addresses::warn_of_hidden_loopback;
use common::cli::{Connection, Exposure, ListenAddress, SetupError};
use common::diagnosis::Checks;
use common::http::{self, Pages};
use common::options::duration;
use common::{Tls, descriptors, output, terminate};
use gorums::server::BoundServer;
use gorums::{ConfigurationBuilder, Server, ServerBuilder};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::{Extras, Node, Options, Storage, pages};

/// The options of every `serve` command.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeOptions {
    /// The id of this node.
    #[arg(long)]
    id: u32,

    /// Where to keep the log and the state.
    #[arg(long, value_name = "DIRECTORY")]
    data: PathBuf,

    /// The address to listen on. Defaults to this node's address in the member list.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,

    #[command(flatten)]
    exposure: Exposure,

    /// Serve `/health`, `/ready`, `/live` and `/metrics` over HTTP on this address.
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,

    /// Wait for `raft member` to add this node to an existing cluster instead of starting a new one. The
    /// value is this node's address. The node accepts only the cluster that --nodes or --cluster-id names.
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,

    /// How often the leader sends heartbeats.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "100ms")]
    heartbeat: Duration,

    /// The minimum time that a follower waits for the leader before it starts an election.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "1s")]
    election_timeout: Duration,

    /// Stop when stdin closes, so that a node started by `local` does not outlive its parent.
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
}

/// Configures a node's connections to its peers.
pub type Connect = Box<dyn Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync>;

/// A [`Node`], together with what a program has built on it.
pub trait Served {
    /// Returns the Raft node.
    fn node(&self) -> &Node;

    /// Adds the services, as [`Node::add_services`] does.
    fn add_services(&self, server: ServerBuilder, certified: bool) -> ServerBuilder {
        self.node().add_services(server, certified)
    }

    /// Returns the additions to the HTTP pages.
    fn extras(&self) -> Extras {
        Extras::default()
    }

    /// Stops the node.
    fn shutdown(&self) -> impl Future<Output = ()> {
        self.node().shutdown()
    }
}

impl Served for Node {
    fn node(&self) -> &Node {
        self
    }
}

/// Runs the node that `start` returns, until the process is asked to stop. `prefix` begins the names of the
/// program's environment variables.
///
/// # Errors
///
/// Fails if the node cannot start, or stops because of an error, such as that of its disk.
pub async fn serve<S: Served, E: Display>(
    options: &NodeOptions,
    connection: &Connection,
    prefix: &'static str,
    start: impl AsyncFnOnce(Options, Storage, Connect) -> Result<S, E>,
) -> Result<(), SetupError> {
    let stop_requested = terminate::requested_of_node().map_err(|error| options.cannot_start(error))?;
    let address = connection.node_address(options.id, options.join.as_deref())?;
    let tls = connection.tls.of_node().map_err(SetupError::Usage)?;
    let tls = tls.map(|tls| tls.watch_as(options.id, Some(address))).transpose()?;
    let connect = Box::new(Tls::connector(tls.as_ref())?);
    let listen_on = options.listen.as_deref().unwrap_or(address);
    let listen_on = options.exposure.check(listen_on, tls.is_some(), prefix).await?;

    let mut raft = Options::new(options.id, address);
    raft.heartbeat_interval = options.heartbeat;
    raft.election_timeout = options.election_timeout;
    let storage = Storage::in_directory(&options.data).map_err(|error| options.cannot_start(error))?;
    let program = start(raft, storage, connect).await.map_err(|error| options.cannot_start(error))?;

    let node = program.node();
    let checks = Checks::new(node.disk(), node.setup(), tls.as_ref());
    let result = async {
        let server = options.bind(&program, &checks, tls.as_ref(), listen_on).await?;
        let nodes = connection.nodes.iter().cloned().collect();
        let entered = match options.join {
            Some(_) => node.join(nodes, connection.cluster_id),
            None => node.initialize(nodes).await,
        };
        entered.map_err(|error| options.cannot_start(error))?;

        output::done(&format!("listening on {}", server.local_addr()));
        let handle = server.handle();
        let serving = tokio::spawn(server.serve());

        let failure = tokio::select! {
            () = stop_requested => None,
            () = terminate::stdin_closed(), if options.until_stdin_closes => None,
            never = checks.log() => match never {},
            reason = node.failed() => Some(SetupError::Failed(format!("the node has stopped: {reason}"))),
        };
        if failure.is_none() {
            node.hand_over().await;
        }

        handle.shutdown().await;
        // The server was stopped on purpose, so its result does not matter.
        let _ = serving.await;
        failure.map_or(Ok(()), Err)
    };

    // The engine logs errors if it is dropped while it runs, so shut it down after a failed start too.
    let result = result.await;
    program.shutdown().await;
    result
}

impl NodeOptions {
    fn cannot_start(&self, reason: impl Display) -> SetupError {
        SetupError::Failed(format!("cannot start on {}: {reason}", self.data.display()))
    }

    /// Binds the gorums server, and serves the HTTP pages until the process exits.
    async fn bind(
        &self,
        program: &impl Served,
        checks: &Checks,
        tls: Option<&Tls>,
        listen_on: ListenAddress,
    ) -> Result<BoundServer, SetupError> {
        let node = program.node();
        let server = Server::builder().max_connections(descriptors::max_connections());
        let mut server = program.add_services(server.add_service(checks.service()), tls.is_some());
        if let Some(tls) = tls {
            tls.follow_saved_address(node.saved_addresses());
            server = tls.accept(server)?;
        }

        let server = server.with_listener(listen_on.bind()?)?;
        if self.listen.is_none() {
            warn_of_hidden_loopback(&node.options().address, server.local_addr());
        }

        if let Some(address) = &self.http {
            let cannot_listen = |error| SetupError::Listen { address: address.clone(), error };
            let listener = http::listen(address).await.map_err(cannot_listen)?;
            tokio::spawn(http::serve(listener, with_tls(pages(node, program.extras()), checks)));
        }
        Ok(server)
    }
}

/// Adds the state of the TLS files to a node's readiness and metrics.
fn with_tls(Pages { health, ready, metrics }: Pages, checks: &Checks) -> Pages {
    let [for_ready, for_metrics] = [checks.clone(), checks.clone()];
    Pages {
        health,
        ready: Box::new(move || for_ready.check_tls().and_then(|()| ready())),
        metrics: Box::new(move || Ok(for_metrics.metrics("raft") + &metrics()?)),
    }
}

/// Sets up logging to stderr for the `program` crate. By default, the log shows leader changes and problems.
///
/// openraft gets a lower level than other crates, because it warns about every unanswered message, which is
/// just noise while a peer is down.
pub fn init_logging(program: &str, verbose: u8) {
    use LevelFilter as Level;

    let (own, others, engine) = match verbose {
        0 => (Level::INFO, Level::WARN, Level::ERROR),
        1 => (Level::DEBUG, Level::INFO, Level::WARN),
        2 => (Level::DEBUG, Level::DEBUG, Level::INFO),
        _ => (Level::TRACE, Level::TRACE, Level::DEBUG),
    };

    let levels = Targets::new()
        .with_default(others)
        .with_targets([program, "raft", "common"].map(|target| (target, own)))
        .with_target("openraft", engine);
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr);

    // This fails only if a subscriber is already installed, and nothing else installs one.
    let _ = tracing_subscriber::registry().with(lines.with_filter(levels)).try_init();
}
