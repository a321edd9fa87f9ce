//! The handles, builders and contexts that applications keep, share between tasks, or hold across an `await`.

use std::panic::{RefUnwindSafe, UnwindSafe};

use gorums::Status;

use crate::{M, any};

has_traits! {
    any::<gorums::Committee>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::Configuration>() => Send + Sync + Unpin;
    any::<gorums::ConfigurationBuilder>() => Send + Sync + Unpin;
    any::<gorums::ConfigurationExt>() => Send + Sync + Unpin;
    any::<gorums::QuorumConfiguration>() => Send + Sync + Unpin;
    any::<gorums::Node>() => Send + Sync + Unpin;
    any::<gorums::NodeExt>() => Send + Sync + Unpin;
    any::<gorums::Clients<M>>() => Send + Sync + Unpin;
    any::<gorums::CallOptions>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::Correctable<M>>() => Send + Sync + Unpin;
    any::<gorums::Each<'static, M, Status>>() => Send + Unpin;
    any::<gorums::NodeRequest<'static, M>>() => Send + Sync + Unpin;
    any::<gorums::ReplySet<M>>() => Send + Sync + Unpin;
    any::<gorums::Stage>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::StreamingCall<M, M>>() => Send + Sync + Unpin;
    any::<gorums::NodeError>() => Send + Sync + Unpin;
    any::<gorums::QuorumError>() => Send + Sync + Unpin;
    any::<gorums::membership::Member>() => Send + Sync + Unpin;
    any::<gorums::membership::Members>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::membership::MembersCall<'static, fn()>>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::membership::File>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::membership::Memory>() => Send + Sync + Unpin;
    any::<gorums::membership::View>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::BoundServer>() => Send + Sync + Unpin;
    any::<gorums::ConnectRequest>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::Incoming>() => Send + Unpin;
    any::<gorums::Methods>() => Send + Sync + Unpin;
    any::<gorums::Next>() => Send + Sync + Unpin;
    any::<gorums::Reply>() => Send + Sync + Unpin;
    any::<gorums::Requests<M>>() => Send + Sync + Unpin;
    any::<gorums::Server>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::ServerBuilder>() => Send + Sync + Unpin;
    any::<gorums::ServerCall>() => Send + Sync + Unpin;
    any::<gorums::ServerContext>() => Send + Sync + Unpin;
    any::<gorums::ServerHandle>() => Send + Sync + Unpin;
    any::<gorums::Turn>() => Send + Sync + Unpin;
    any::<gorums::Updates<M>>() => Send + Sync + Unpin;
    any::<gorums::TraceHandlers>() => Send + Sync + Unpin;
    any::<gorums::MembersOnly<M>>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::PeerCertificates>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::TcpConnector>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::BoundSystem>() => Send + Sync + Unpin;
    any::<gorums::System>() => Send + Sync + Unpin;
    any::<gorums::SystemBuilder>() => Send + Sync + Unpin;
}

#[cfg(feature = "tls")]
has_traits! {
    any::<gorums::ClientTls>() => Send + Sync + Unpin;
    any::<gorums::PinnedKeys>() => Send + Sync + Unpin;
    any::<gorums::PrivateKey>() => Send + Sync + Unpin;
    any::<gorums::PublicKey>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::ServerTls>() => Send + Sync + Unpin;
}

#[cfg(feature = "grpc")]
has_traits! {
    any::<gorums::GrpcContext>() => Send + Sync + Unpin;
    any::<gorums::GrpcPeer>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
}

#[cfg(feature = "health")]
has_traits! {
    any::<gorums::Health>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
}

#[cfg(feature = "metrics-0-25")]
has_traits! {
    any::<gorums::MeasureHandlers>() => Send + Sync + Unpin;
}

#[cfg(feature = "mount")]
has_traits! {
    any::<gorums::MountedServer>() => Send + Sync + Unpin;
    any::<gorums::PlainService<M>>() => Send + Sync + Unpin;
}

#[cfg(feature = "testing")]
has_traits! {
    any::<gorums::testing::Cluster>() => Send + Unpin;
    any::<gorums::testing::Faults>() => Send + Sync + Unpin;
    any::<gorums::testing::Held<M, M>>() => Send + Sync + Unpin;
    any::<gorums::testing::HeldStream<M>>() => Send + Sync + Unpin + UnwindSafe + RefUnwindSafe;
    any::<gorums::testing::MockMethod<M, M>>() => Send + Sync + Unpin;
    any::<gorums::testing::MockNodes<M>>() => Send + Sync + Unpin;
    any::<gorums::testing::MockOneWay<M>>() => Send + Sync + Unpin;
    any::<gorums::testing::MockStream<M, M>>() => Send + Sync + Unpin;
    any::<gorums::testing::Network>() => Send + Sync + Unpin;
    any::<gorums::testing::Proxy>() => Send + Sync + Unpin;
    any::<gorums::testing::TestContext>() => Send + Sync + Unpin;
}
