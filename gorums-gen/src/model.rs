//! The service model, which both front ends build and the emitter reads.

mod signature;

use heck::ToShoutySnakeCase;
use proc_macro2::{Ident, TokenStream};
use quote::format_ident;

pub use self::signature::{Generics, Signature};

/// A service, as parsed by a front end.
#[derive(Debug, Clone)]
pub struct Service {
    /// The name in Rust: `Storage`.
    pub ident: Ident,
    /// The name on the wire, without the package: `Storage`.
    pub proto_name: String,
    /// The protobuf package; empty if there is none.
    pub package: String,
    /// The documentation, as lines.
    pub docs: Vec<String>,
    /// The whole `#[deprecated]` attribute.
    pub deprecated: Option<TokenStream>,
    /// The trait's type parameters.
    pub generics: Generics,
    /// The bounds on implementations, besides `Send + Sync + 'static`.
    pub supertraits: Vec<TokenStream>,
    /// The visibility of all generated items.
    pub visibility: TokenStream,
    /// The path of the runtime crate: `::gorums`.
    pub runtime: TokenStream,
    /// How messages are encoded, unless a method has its own codec.
    pub codec: Codec,
    /// The mock's `#[cfg(..)]` condition, or `None` to generate no mock.
    pub mock: Option<TokenStream>,
    /// How diagnostics refer to this service, including its source location if known.
    pub place: String,
    /// The methods, in source order.
    pub methods: Vec<Method>,
}

/// A method of a [`Service`].
#[derive(Debug, Clone)]
pub struct Method {
    /// The name in Rust, such as `read_qc` or `r#type`.
    pub ident: Ident,
    /// The name on the wire, without the service: `ReadQC`.
    pub proto_name: String,
    /// The name as written in the source.
    pub written_name: String,
    /// The advice to show if the name clashes.
    pub rename_help: String,
    /// How the method is called.
    pub call_type: CallType,
    /// Whether a node can safely handle the same request twice.
    pub idempotent: bool,
    /// Whether other requests may start while its handler runs.
    pub concurrent: bool,
    /// Whether its handler starts in its own task.
    pub parallel: bool,
    /// A type that implements `gorums::Codec`, and overrides the service's codec.
    pub codec: Option<TokenStream>,
    /// The documentation, as lines.
    pub docs: Vec<String>,
    /// The whole `#[deprecated]` attribute.
    pub deprecated: Option<TokenStream>,
    /// The request type.
    pub request: TokenStream,
    /// The reply type; ignored for one-way calls.
    pub response: TokenStream,
    /// How the method is written in Rust.
    pub signature: Signature,
    /// How diagnostics refer to this method, including its source location if known.
    pub place: String,
}

/// How messages are encoded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Codec {
    /// As protobuf messages.
    #[default]
    Prost,
    /// As plain serde types, with postcard.
    Postcard,
}

/// How a method is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CallType {
    /// One node, one reply.
    Rpc,
    /// One node, one way.
    Unicast,
    /// Every node of a configuration, one way.
    Multicast,
    /// Every node of a configuration, one reply each.
    QuorumCall,
    /// Every node of a configuration, any number of replies each.
    StreamingQuorumCall,
    /// One node, a stream of requests, one reply.
    Upload,
    /// Every node of a configuration, a stream of requests, one reply each.
    QuorumUpload,
    /// One node, any number of replies.
    StreamingRpc,
}

/// The target of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Target {
    /// One node.
    Node,
    /// All nodes of a configuration.
    Configuration,
}

impl Service {
    /// The name on the wire: `package.Service`.
    pub fn full_name(&self) -> String {
        if self.package.is_empty() {
            self.proto_name.clone()
        } else {
            format!("{}.{}", self.package, self.proto_name)
        }
    }

    /// The name of a method on the wire: `package.Service.Method`.
    pub fn wire_name(&self, method: &Method) -> String {
        format!("{}.{}", self.full_name(), method.proto_name)
    }

    /// The methods callable on this kind of target. A node supports all of them.
    pub fn methods_on(&self, target: Target) -> impl Iterator<Item = &Method> {
        let is_callable =
            move |method: &&Method| target == Target::Node || method.call_type.target() == target;
        self.methods.iter().filter(is_callable)
    }

    /// The struct that serves an implementation: `StorageServer`.
    pub fn server_ident(&self) -> Ident {
        self.derived("Server")
    }

    /// The struct that holds the methods' constants: `StorageMethods`.
    pub fn methods_ident(&self) -> Ident {
        self.derived("Methods")
    }

    /// The mock type: `StorageMock`.
    pub fn mock_ident(&self) -> Ident {
        self.derived("Mock")
    }

    /// The client trait for a target: `StorageClient`, `StorageNodeClient`.
    pub fn client_ident(&self, target: Target) -> Ident {
        match target {
            Target::Configuration => self.derived("Client"),
            Target::Node => self.derived("NodeClient"),
        }
    }

    /// Whether the service or one of its methods is deprecated.
    pub fn has_deprecated(&self) -> bool {
        self.deprecated.is_some() || self.methods.iter().any(|m| m.deprecated.is_some())
    }

    fn derived(&self, suffix: &str) -> Ident {
        format_ident!("{}{suffix}", self.ident, span = self.ident.span())
    }
}

impl Method {
    /// The name in Rust without a raw prefix: `type` for `r#type`.
    pub fn plain_name(&self) -> String {
        let name = self.ident.to_string();
        name.strip_prefix("r#").map(str::to_owned).unwrap_or(name)
    }

    /// The name of the method's constant: `READ_QC`.
    pub fn const_ident(&self) -> Ident {
        let name = self.plain_name().to_shouty_snake_case();
        // A name that consists only of underscores, such as `__`, converts to an empty string.
        if name.is_empty() {
            return self.ident.clone();
        }

        // The conversion turns `_1` into `1`, which is not a valid identifier.
        let prefix = if name.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
        Ident::new(&format!("{prefix}{name}"), self.ident.span())
    }
}

impl CallType {
    /// The name in prose: "quorum call".
    pub fn name(self) -> &'static str {
        match self {
            Self::Rpc => "rpc",
            Self::Unicast => "unicast",
            Self::Multicast => "multicast",
            Self::QuorumCall => "quorum call",
            Self::StreamingQuorumCall => "streaming quorum call",
            Self::Upload => "upload",
            Self::QuorumUpload => "quorum upload",
            Self::StreamingRpc => "streaming rpc",
        }
    }

    /// The name with its article: "a quorum call".
    pub fn with_article(self) -> String {
        let article = if matches!(self, Self::Rpc | Self::Upload) { "an" } else { "a" };
        format!("{article} {}", self.name())
    }

    /// Returns the intended target for calls of this type.
    pub fn target(self) -> Target {
        match self {
            Self::Rpc | Self::Unicast | Self::Upload | Self::StreamingRpc => Target::Node,
            Self::Multicast | Self::QuorumCall | Self::StreamingQuorumCall | Self::QuorumUpload => {
                Target::Configuration
            }
        }
    }

    /// Whether the method takes a stream of requests.
    pub fn is_upload(self) -> bool {
        matches!(self, Self::Upload | Self::QuorumUpload)
    }

    /// Whether the method replies with a stream.
    pub fn is_streaming(self) -> bool {
        matches!(self, Self::StreamingQuorumCall | Self::StreamingRpc)
    }

    /// Whether there is no reply.
    pub fn is_one_way(self) -> bool {
        matches!(self, Self::Unicast | Self::Multicast)
    }
}
