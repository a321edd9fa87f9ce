//! The `serve` command, which runs a node in this process, and the `init` command.

use std::process::ExitCode;

use common::cli::serve::{Addresses, Listeners, server_builder, wait_for_stop};
use common::cli::{Connection, SetupError};
use common::diagnosis::Checks;
use common::init::Init;
use common::{Tls, terminate};
use raft::{Extras, Storage, pages};
use tso::{Defect, Options, TsoNode};

use crate::cli::args::Serve;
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
    let listen_on = addresses.check(options.exposure, tls.as_ref(), "TSO").await?;

    let cannot_start = |reason: String| Failure::Start { data: options.data.clone(), reason };
    let storage = Storage::in_directory(&options.data).map_err(|error| cannot_start(error.to_string()))?;
    let defect = options.below_the_floor.then_some(Defect::BelowTheFloor);
    let node =
        TsoNode::start(raft_options(address, &options), storage, connect, oracle_options(&options), defect)
            .await
            .map_err(|error| cannot_start(error.to_string()))?;

    if let Some(tls) = &tls {
        tls.follow_saved_address(node.raft().saved_addresses());
    }
    let checks = Checks::new(node.raft().disk(), node.raft().setup(), tls.as_ref());
    let builder = node.add_services(server_builder(&checks), tls.is_some(), options.allow_faults);
    let entering = async {
        let listeners = Listeners::bind(builder, tls.as_ref(), listen_on, addresses).await?;
        let nodes = connection.nodes.iter().cloned().collect();
        let entered = match options.join {
            Some(_) => node.raft().join(nodes, connection.cluster_id),
            None => node.raft().initialize(nodes).await,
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
    let server = listeners.serve(pages(node.raft(), extras(&node, checks.clone())), &checks);

    let failure =
        wait_for_stop(stop_requested, node.raft().failed(), &checks, options.until_stdin_closes).await;
    if failure.is_none() {
        node.raft().hand_over().await;
    }
    server.shutdown().await;
    node.shutdown().await;

    match failure {
        Some(reason) => Err(raft::Error::Stopped(reason).into()),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Adds the oracle's health and metrics, and the TLS metrics, to the node's HTTP pages.
fn extras(node: &TsoNode, checks: Checks) -> Extras {
    let for_metrics = node.clone();
    let for_health = node.clone();
    Extras {
        metrics: Box::new(move || for_metrics.metrics() + &checks.metrics("raft")),
        serving: Box::new(move || for_health.is_serving()),
    }
}

fn raft_options(address: &str, serve: &Serve) -> raft::Options {
    let mut options = raft::Options::new(serve.id, address);
    options.heartbeat_interval = serve.heartbeat;
    options.election_timeout = serve.election_timeout;
    options
}

fn oracle_options(serve: &Serve) -> Options {
    Options { max_ahead: serve.max_ahead, ..Options::default() }
}
