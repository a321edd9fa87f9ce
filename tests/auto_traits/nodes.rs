//! Configurations, servers, handlers and systems.

use std::future::{Ready, ready};
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};

use futures_util::stream::{Empty, empty};
use gorums::membership::Members;
use gorums::{
    BoundServer, BoundSystem, Configuration, ConfigurationBuilder, ConfigurationExt, Connector, Interceptor,
    Next, Node, Reply, Requests, ServerBuilder, ServerCall, ServerContext, ServerHandle, Status, System,
    SystemBuilder, TcpConnector, TcpIncoming, TraceHandlers, Updates,
};
use tokio::net::TcpStream;

use crate::{M, any};

has_traits! {
    ConfigurationBuilder::connect(any()) => Send + Sync;
    Configuration::abort(any()) => Send + Sync;
    Configuration::close(any()) => Send + Sync;
    Configuration::wait_connected(any()) => Send + Sync;
    Configuration::watch(any(), any(), Configuration::clone) => Send + Sync + Unpin;
    ConfigurationExt::new_connections(any()) => Send + Sync + Unpin;
    ConfigurationExt::try_close(any()) => Send + Sync;
    Node::states(any()) => Send + Sync + Unpin;
    TcpConnector::connect(any(), any()) => Send + Unpin;
    TcpConnector::resolve("") => Send + Sync;
    Members::change(any(), any(), any()) => Send;
    Members::changes(any()) => Send + Sync + Unpin;
    Members::refresh(any()) => Send;
}

fn connections() -> Empty<io::Result<TcpStream>> {
    empty()
}

has_traits! {
    ServerBuilder::bind(any(), "") => Send + Sync;
    ServerBuilder::bind_address(any(), "") => Send;
    ServerBuilder::serve(any(), "") => Send + Sync;
    ServerBuilder::serve_with_incoming(any(), connections()) => Send + Sync;
    ServerBuilder::serve_with_shutdown(any(), "", ready(())) => Send + Sync;
    any::<TcpIncoming>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    BoundServer::<TcpIncoming>::serve(any()) => Send + Sync;
    BoundServer::<TcpIncoming>::serve_with_shutdown(any(), ready(())) => Send + Sync;
    ServerHandle::abort(any()) => Send + Sync;
    ServerHandle::client_changes(any()) => Send + Sync + Unpin;
    ServerHandle::peer_changes(any()) => Send + Sync + Unpin;
    ServerHandle::shutdown(any()) => Send + Sync;
    ServerHandle::try_shutdown(any()) => Send + Sync;
    ServerHandle::wait_for_clients(any(), |_| true) => Send + Sync;
    ServerHandle::wait_for_peers(any(), |_| true) => Send + Sync;
}

#[cfg(feature = "tls")]
has_traits! {
    gorums::PrivateKey::tls_incoming(any(), connections()) => Send + Sync + Unpin;
}

type Intercept = fn(ServerCall, Next) -> Ready<Result<Reply, Status>>;

has_traits! {
    Requests::<M>::into_stream(any()) => Send + Sync;
    Requests::<M>::message(any()) => Send + Sync;
    Updates::<M>::closed(any()) => Send + Sync;
    Updates::<M>::send(any(), any()) => Send + Sync;
    ServerContext::cancelled(any()) => Send + Sync;
    ServerContext::detach(any(), any(), ready(())) => Send + Sync + UnwindSafe + RefUnwindSafe;
    Next::run(any(), any()) => Send;
    Interceptor::intercept(any::<&Intercept>(), any(), any()) => Send + Sync + Unpin;
    TraceHandlers::intercept(any(), any(), any()) => Send;
}

#[cfg(feature = "metrics-0-25")]
has_traits! {
    gorums::MeasureHandlers::intercept(any(), any(), any()) => Send;
}

has_traits! {
    SystemBuilder::bind(any()) => Send + Sync;
    BoundSystem::stop(any()) => Send;
    System::client_changes(any()) => Send + Sync + Unpin;
    System::local_cluster(1) => Send + Sync;
    System::local_cluster_with(1, |builder| builder) => Send + Sync;
    System::peer_changes(any()) => Send + Sync + Unpin;
    System::stop(any()) => Send;
    System::try_stop(any()) => Send;
    System::wait_for_clients(any(), |_| true) => Send + Sync;
    System::wait_for_peers(any(), |_| true) => Send + Sync;
}
