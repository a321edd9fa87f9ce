//! The code generator of `gorums`.
//!
//! You define a service in a `.proto` file, with the options of [`gorums.proto`](PROTO), or as a trait with
//! `#[gorums::service]`. Both are parsed into the same model, which is checked and turned into code:
//!
//! ```text
//! .proto  -> protox or protoc -> descriptor --+
//!                                             +-> model -> validate -> emit
//! trait   -> gorums-macros::parse ------------+
//! ```
//!
//! # In a build script
//!
//! This needs no `protoc`:
//!
//! ```no_run
//! // build.rs
//! # #[cfg(feature = "protobuf")]
//! fn main() -> Result<(), gorums_gen::Error> {
//!     gorums_gen::compile_protos("proto/storage.proto")
//! }
//! # #[cfg(not(feature = "protobuf"))]
//! # fn main() {}
//! ```
//!
//! In the crate, which also depends on `prost` (and on `prost-types`, for well-known types):
//!
//! ```text
//! #[allow(missing_docs)] // messages have the docs that the .proto gives them
//! pub mod storage {
//!     gorums::include_proto!("storage");
//! }
//! ```
//!
#![cfg_attr(
    feature = "protobuf",
    doc = "[`configure`] has the options. [`plugin`] is the code behind `protoc-gen-gorums`, for protoc."
)]
//!
//! # Files
//!
//! Each protobuf package becomes one Rust file with its messages and services. The file has the name of the
//! package in snake case, such as `acme.storage.v1.rs`. Keywords of Rust get `r#`: the package `game.match` becomes
//! `game.r#match.rs`.
//!
//! Without a package, the file has the name of the `.proto` file: `storage.proto` becomes `storage.rs`. If
//! there are several files without a package, they share one Rust file, with the name of the last of them. If a
//! package already has that name, the file is `_.rs`.
//!
//! # Ordinary gRPC services
//!
//! A `.proto` file may also have ordinary gRPC services. They are left out, unless you let tonic generate them
//! with `Builder::grpc_generator`. A service is an ordinary one if `Builder::grpc_service` names it.
//!
//! A service that neither `grpc_service` nor `mixed_service` names becomes a gorums service, with three exceptions:
//!
//! - **The service has gorums options, but one method streams its replies and has no option.** The generator leaves that method
//!   out of the gorums service, and warns you. If you also generate tonic's code, tonic's version of the service has all methods.
//! - **The service has streaming methods and no gorums options.** The generator leaves the service to tonic, and warns you. But if
//!   the service streams only replies, and there is no gorums option anywhere in the file, the generator assumes that you have
//!   forgotten an option, and reports an error. Add `rpc` or `quorumcall` to the streaming method, or pass the name of the service
//!   to `grpc_service`.
//! - **The service has no gorums options, and comes from an imported file.** You may be unable to change such a file. So if the
//!   service is not valid as a gorums service, the generator leaves it to tonic instead of reporting an error.
//!
//! # Features
//!
//! - `protobuf` (default): everything that reads protobuf. Without it, the crate has only the model, its checks and the
//!   emitter, for `gorums-macros`.

pub mod emit;
pub mod model;
pub mod validate;

#[cfg(feature = "protobuf")]
mod adoption;
#[cfg(feature = "protobuf")]
mod builder;
#[cfg(feature = "protobuf")]
mod compat;
#[cfg(feature = "protobuf")]
mod descriptor;
#[cfg(feature = "protobuf")]
mod editions;
#[cfg(feature = "protobuf")]
mod error;
#[cfg(feature = "protobuf")]
mod generate;
#[cfg(feature = "protobuf")]
mod json_names;
#[cfg(feature = "protobuf")]
mod paths;
#[cfg(feature = "protobuf")]
pub mod plugin;
#[cfg(feature = "protobuf")]
mod resolver;
#[cfg(feature = "protobuf")]
mod settings;
#[cfg(feature = "protobuf")]
mod utf8;

#[cfg(feature = "protobuf")]
pub use builder::{Builder, compile_protos, configure};
#[cfg(feature = "protobuf")]
pub use error::{Error, ErrorKind};

/// The text of `gorums.proto`, the file with the method options.
///
/// Protobuf files import it with `import "gorums.proto";`. Do not use another path: its options would be
/// defined twice. `Builder::compile_protos` provides the file, and uses this copy even if there is another one
/// in the include path. If you use `protoc`, write it to a folder in the include path:
/// `protoc-gen-gorums --print-proto > gorums.proto`.
pub const PROTO: &str = include_str!("../proto/gorums.proto");

/// The text of `google/protobuf/go_features.proto`, which files made for Go may import.
///
/// `Builder::compile_protos` provides the file. Newer versions of `protoc` include it, too. For older ones,
/// write it to a folder in the include path:
/// `protoc-gen-gorums --print-go-features > google/protobuf/go_features.proto`.
pub const GO_FEATURES: &str = include_str!("../proto/go_features.proto");
