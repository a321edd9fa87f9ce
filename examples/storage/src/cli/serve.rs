//! Runs one node in this process, or relocates its directory.

use std::future::pending;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use common::addresses::{warn_of_hidden_loopback, warn_of_undialable};
use common::cli::SetupError;
use common::diagnosis::Checks;
use common::http::{self, Pages};
use common::options::node_list;
use common::{Tls, descriptors, terminate};
use futures_util::{Stream, StreamExt};
use gorums::membership::View;
use gorums::{Configuration, NodeId, Server, Status, System};
use storage::proto::key_value_server::KeyValueServer;
use storage::{Disk, Options, Store};
use tokio::net::TcpListener;

use crate::cli::acceptance::Acceptance;
use crate::cli::args::{Connection, Serve};
use crate::cli::exporter::{Exporter, PUBLISH_INTERVAL};
use crate::cli::failure::Failure;
use crate::cli::interceptors::{self, Interceptor};
use crate::cli::local::Member;
use crate::cli::operations::{MeasuredStore, Operations};
use crate::cli::{metrics, output};

/// Moves a stopped node's data to a separate store, at the addresses in `--nodes`.
pub(crate) fn relocate(id: u32, data: &Path, connection: &Connection) -> Result<ExitCode, Failure> {
    let id = node_id(id)?;
    if !Disk::FILES.iter().all(|file| data.join(file).exists()) {
        return Err(SetupError::Failed(format!("{} has no node's data: check --data", data.display())).into());
    }

    let nodes = View::first(connection.members());
    Disk::open(data, id)?
        .relocate(id, &nodes)
        .map_err(|status| SetupError::Failed(status.message().to_owned()))?;

    output::done(&format!(
        "node {id} now belongs to a separate store at {}: relocate the other members with the same --nodes, \
         and start them all with `serve`",
        node_list(nodes.members())
    ));
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn node_id(id: u32) -> Result<NodeId, Failure> {
    NodeId::new(id)
        .filter(|id| id.get() < 1 << 20)
        .ok_or_else(|| Failure::usage("node ids must be between 1 and 1048575"))
}

/// Serves until the process is asked to stop, or the disk fails.
pub(crate) async fn run(
    options: Serve,
    connection: Connection,
    interceptors: &[Interceptor],
) -> Result<ExitCode, Failure> {
    // Install the signal handlers first, before anyone can see that the node is running and try to stop it.
    let requested = terminate::requested_of_node()?;

    let id = node_id(options.id)?;
    let tls = connection.tls.of_node().map_err(Failure::usage)?;
    let mut members = connection.members();
    let own = members.iter().position(|(id, _)| *id == options.id);
    let own = own.map(|index| members.remove(index).1);
    let Some(listen_on) = options.listen.as_ref().or(own.as_ref()) else {
        return Err(Failure::Usage(format!("node {id} is not in --nodes, so it needs --listen")));
    };

    let directory = options.directory()?;
    let permitted = options.exposure.check(listen_on, tls.is_some(), "STORAGE").await?;

    let tls = tls.map(|tls| tls.watch_as(options.id, own.as_deref())).transpose()?;
    let disk = match directory {
        Some(directory) => Disk::open(directory, id)?,
        None => Disk::in_memory(id)?,
    };
    let listener = permitted.bind()?;
    let address = listener.local_addr()?;
    if options.listen.is_none() {
        warn_of_hidden_loopback(listen_on, address);
    }

    // Bind the HTTP port early, so that if binding fails, the node has not yet created a store in its
    // directory.
    let http_endpoint = match &options.http {
        Some(address) => {
            let failed = |error| Failure::Listen { address: address.clone(), error };
            Some((http::listen(address).await.map_err(failed)?, Exporter::install()?))
        }
        None => None,
    };

    let known_as = own.clone().filter(|own| !own.ends_with(":0")).unwrap_or_else(|| address.to_string());
    if own.is_none() {
        // A new node may reuse the address of the dead member that it replaces, so remove that member from
        // the list.
        members.retain(|(_, other)| *other != known_as && other != listen_on);
    }
    members.push((options.id, known_as));
    warn_of_undialable(connection.members().iter().map(|(id, address)| (*id, address.as_str())));
    // A node that is not in --nodes joins an existing store.
    let initial_members = if own.is_some() { View::first(members.clone()) } else { View::default() };

    // The gateway serves plain gRPC clients. It connects on the first such call.
    let mut gateway = connection.builder(members.clone())?;
    let mut configuration = Configuration::builder().timeout(connection.timeout);
    let mut server = Server::builder().max_connections(descriptors::max_connections());
    let operations = Operations::default();
    // Metrics are only exposed through `--http`, so skip collecting them without it.
    if options.http.is_some() {
        gateway = gateway.metrics("gateway", PUBLISH_INTERVAL);
        configuration = configuration.metrics("peers", PUBLISH_INTERVAL);
        server = server.metrics("storage", PUBLISH_INTERVAL).interceptor(operations.interceptor());
    }
    if let Some(tls) = &tls {
        gateway = tls.connect(gateway)?;
    }
    let store = connection.store_on(gateway.connect_lazy()?);

    let listed = if own.is_some() { initial_members.clone() } else { View::first(connection.members()) };
    disk.check_addresses(id, address, &listed)
        .map_err(|status| Failure::Stopped(status.message().to_owned()))?;

    let checks = Checks::new(disk.monitor(), disk.setup(), tls.as_ref());
    let measured = MeasuredStore { store: store.clone(), operations: operations.clone() };
    let server = server.add_grpc_service(KeyValueServer::new(measured));
    let mut server = interceptors::add(server, interceptors);
    if let Some(tls) = &tls {
        server = tls.accept(server)?;
        configuration = tls.connect(configuration)?;
    }

    let system = System::builder().own(id).node_map(members).server(server).configuration(configuration);
    let node_options = Options { repair_rate: options.repair_rate << 20, ..Options::default() };
    let bound = system.with_listener(listener)?.add_service(checks.service());
    let member = Member::serve(bound, disk, &initial_members, node_options)?;
    if let Some(tls) = &tls {
        tls.follow_saved_address(saved_addresses(&member));
    }

    let http = http(http_endpoint, &member, operations, checks.clone(), tls);
    // Other programs wait for this line, and read the address from it.
    output::done(&format!("listening on {address}"));
    let failure = tokio::select! {
        () = requested => None,
        () = terminate::stdin_closed(), if options.until_stdin_closes => None,
        () = report_peers(&member.system, sizes(&member)) => None,
        () = follow(&store, &member) => None,
        () = http => None,
        never = checks.log() => match never {},
        reason = member.node.failed() => Some(Failure::Stopped(reason)),
    };

    tracing::info!("stopping");
    let stopped = member.stop().await;
    // All gRPC calls have ended by now. Closing the store leaves hints for any nodes that missed their
    // writes.
    store.close().await;
    stopped?;
    failure.map_or(Ok(ExitCode::SUCCESS), Err)
}

/// Keeps the gateway's membership view in sync with this node's. The gateway then always uses the store that
/// this node belongs to, even if other nodes answer at the addresses in `--nodes`.
async fn follow(store: &Store, member: &Member) {
    let mut views = member.node.members().changes();
    while let Some(view) = views.next().await {
        // The node has already validated the addresses, so this cannot fail.
        let _ = store.members().adopt(&view);
    }
}

/// Yields the node's address in each view, or `None` if the view does not list the node.
fn saved_addresses(member: &Member) -> impl Stream<Item = Option<String>> + use<> {
    let own = member.system.id();
    member.node.members().changes().map(move |view| {
        let latest = view.members().chain(view.next_members()).filter(|(id, _)| *id == own).last();
        latest.map(|(_, address)| address.to_owned())
    })
}

/// Serves health and metrics, if there is a listener for them.
fn http(
    endpoint: Option<(TcpListener, Arc<Exporter>)>,
    member: &Member,
    operations: Operations,
    checks: Checks,
    tls: Option<Tls>,
) -> impl Future<Output = ()> + use<> {
    let [health, ready, metrics] = [(); 3].map(|()| member.node.reporter());
    let [health_monitor, ready_monitor, metrics_monitor] = [(); 3].map(|()| member.node.monitor().clone());
    let setup = member.node.setup().clone();
    let members = member.node.members().clone();
    let id = member.system.id();
    let failed = |status: Status| status.message().to_owned();

    let ready_checks = checks.clone();
    let acceptance =
        tls.filter(|_| endpoint.is_some()).map(|tls| Acceptance::watch(tls, members.clone(), id));

    let pages = move |exporter: Arc<Exporter>| Pages {
        health: Box::new(move || {
            health_monitor.check()?;
            health().map(|_| "serving\n".to_owned()).map_err(failed)
        }),
        ready: Box::new(move || {
            ready_monitor.check()?;
            ready_checks.check_tls()?;
            setup.check()?;
            acceptance.as_ref().map_or(Ok(()), Acceptance::check)?;

            let is_ready = ready().map_err(failed)?.ready;
            let not_a_member = || "the node is not a member".to_owned();
            is_ready.then(|| "ready\n".to_owned()).ok_or_else(not_a_member)
        }),
        metrics: Box::new(move || {
            Ok(metrics_monitor.metrics("storage")
                + &checks.metrics("storage")
                + &exporter.text()
                + &metrics::members(&members.view(), id)
                + &metrics::text(&metrics().map_err(failed)?, &operations))
        }),
    };

    async {
        match endpoint {
            Some((listener, exporter)) => http::serve(listener, pages(exporter)).await,
            None => pending().await,
        }
    }
}

/// Yields the current number of members, and the new number after each change. During a change, the count
/// includes the next members.
fn sizes(member: &Member) -> impl Stream<Item = usize> + Unpin + use<> {
    let members = member.node.members().clone();
    members.changes().map(move |_| members.configuration().len())
}

/// Logs which nodes are connected, whenever that set or the total number of nodes changes.
async fn report_peers(system: &System, mut sizes: impl Stream<Item = usize> + Unpin) {
    let mut size = system.configuration().len();
    let mut changes = system.peer_changes();
    let mut logged = String::new();

    loop {
        tokio::select! {
            biased;
            Some(now) = sizes.next() => size = now,
            Some(_) = changes.next() => {}
            else => pending().await,
        }

        let ids: Vec<_> = system.peers().node_ids().map(|id| id.to_string()).collect();
        let line = format!("{} of {size} nodes are connected: {}", ids.len(), ids.join(", "));
        // The server learns of a membership change slightly after `size` is updated, so `ids` may still
        // include a node that has left.
        if size > 1 && ids.len() <= size && line != logged {
            tracing::info!("node {}: {line}", system.id());
            logged = line;
        }
    }
}
