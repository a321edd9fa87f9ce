//! Tests TLS, mutual TLS, node identity, and access control for connections.

mod alpn;
mod fixture;
mod handshake;
mod hook;
mod identity;
mod limits;
mod material;
mod members;
mod reload;
mod revocation;
mod revocation_lists;
mod spiffe;
mod warnings;
