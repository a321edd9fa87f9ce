//! The `serve` command, which runs a node in this process, and the `init` command.

use std::process::ExitCode;

use common::cli::serve::{Addresses, Listeners, server_builder, wait_for_stop};
use common::cli::{Connection, SetupError};
use common::diagnosis::Checks;
use common::init::Init;
use common::{Tls, terminate};
use raft::{Extras, NoApplication, Node, Options, Storage};

use crate::cli::config::Serve;
use crate::cli::failure::Failure;

/// Declares that the node that will use a directory has never run before.
pub(crate) fn init(options: &Init) -> Result<ExitCode, Failure> {
    options.run(&Storage::FILES).map_err(Failure::Init)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a node until the process is asked to stop or the node fails, for example because of a disk error.
pub(crate) async fn run(options: Serve, connection: Connection) -> Result<ExitCode, Failure> {
    let stop_requested = terminate::requested_of_node().map_err(Failure::Runtime)?;
    let address = connection.node_address(options.id, options.join.as_deref())?;
    let tls = connection.tls.of_node().map_err(SetupError::Usage)?;
    let tls = tls.map(|tls| tls.watch_as(options.id, Some(address))).transpose().map_err(SetupError::Tls)?;
    let connect = Tls::connector(tls.as_ref()).map_err(SetupError::Tls)?;

    let addresses =
        Addresses { advertised: address, listen: options.listen.as_deref(), http: options.http.as_deref() };
    let listen_on = addresses.check(options.exposure, tls.as_ref(), "RAFT").await?;

    let cannot_start = |reason: String| Failure::Start { data: options.data.clone(), reason };
    let storage = Storage::in_directory(&options.data).map_err(|error| cannot_start(error.to_string()))?;
    let node = Node::start(node_options(address, &options, &connection), storage, connect, NoApplication)
        .await
        .map_err(|error| cannot_start(error.to_string()))?;

    if let Some(tls) = &tls {
        tls.follow_saved_address(node.saved_addresses());
    }
    let checks = Checks::new(node.disk(), node.setup(), tls.as_ref());
    let builder = node.add_services(server_builder(&checks), tls.is_some());
    let entering = async {
        let listeners = Listeners::bind(builder, tls.as_ref(), listen_on, addresses).await?;
        let nodes = connection.nodes.iter().cloned().collect();
        let entered = match options.join {
            Some(_) => node.join(nodes, connection.cluster_id),
            None => node.initialize(nodes).await,
        };
        entered.map(|()| listeners).map_err(|error| cannot_start(error.to_string()))
    };
    let listeners = match entering.await {
        Ok(listeners) => listeners,
        Err(failure) => {
            // The engine logs errors if it is dropped while it runs.
            node.shutdown().await;
            return Err(failure);
        }
    };
    let server = listeners.serve(raft::pages(&node, extras(checks.clone())), &checks);

    let failure = wait_for_stop(stop_requested, node.failed(), &checks, options.until_stdin_closes).await;
    if failure.is_none() {
        node.hand_over().await;
    }
    server.shutdown().await;
    node.shutdown().await;

    match failure {
        Some(reason) => Err(Failure::Stopped(reason)),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Adds the TLS metrics to the node's metrics.
fn extras(checks: Checks) -> Extras {
    Extras { metrics: Box::new(move || checks.metrics("raft")), ..Extras::default() }
}

fn node_options(address: &str, serve: &Serve, connection: &Connection) -> Options {
    let mut options = Options::new(serve.id, address);
    options.heartbeat_interval = serve.heartbeat;
    options.election_timeout = serve.election_timeout;
    options.call_timeout = connection.timeout;
    options.max_calls = serve.max_calls;
    options.compact_every = serve.compact_every;
    options.keep_entries = options.keep_entries.min(options.compact_every);
    options
}
