//! The byte streams between nodes: TCP or Unix sockets by default, or a custom transport.
//!
//! To use another kind of stream, pass a [`Connector`] to
//! [`ConfigurationBuilder::connector`](crate::ConfigurationBuilder::connector), and the accepted connections
//! to [`ServerBuilder::with_incoming`](crate::ServerBuilder::with_incoming). gorums runs HTTP/2 over any
//! stream that implements [`Io`].

pub use gorums_core::{BoxedIo, Connector, Incoming, Io, TcpConnector, TcpIncoming};
