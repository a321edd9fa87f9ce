//! TLS and mutual TLS, the identity of nodes, and who may connect.

mod alpn;
mod handshake;
mod hook;
mod identity;
mod limits;
mod material;
mod members;
mod reload;
mod revocation;
mod scene;
mod spiffe;
mod warnings;
