//! The messages of the `Log` service, and its methods for each codec. The seed picks the codec, so the
//! service macro cannot be used.

use std::sync::LazyLock;

use bytes::Bytes;
use gorums::codegen;
use gorums::{CallType, Cbor, Code, Method, Prost, ServiceError, UploadMethod, Versioned, Zstd};
use serde::{Deserialize, Serialize};

use crate::MIB;

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Work {
    #[prost(uint64, tag = "1")]
    pub call: u64,
    /// The index of a chunk within its upload.
    #[prost(uint64, tag = "2")]
    pub part: u64,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(with = "byte_string")]
    pub padding: Bytes,
    /// The destination node of a scattered chunk, or 0 for any other message.
    #[prost(uint32, tag = "4")]
    pub node: u32,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Done {
    #[prost(uint64, tag = "1")]
    pub call: u64,
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// The index of an update within its stream.
    #[prost(uint64, tag = "3")]
    pub part: u64,
    #[prost(bytes = "bytes", tag = "4")]
    #[serde(with = "byte_string")]
    pub padding: Bytes,
}

impl Versioned for Done {
    type Version = u32;

    fn version(&self) -> u32 {
        self.node
    }
}

/// The error that a handler returns when the plan requires it to reject a request.
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("told to refuse call {call}")]
pub struct Refusal {
    pub call: u64,
    pub is_busy: bool,
}

impl ServiceError for Refusal {
    type Codec = Cbor;
    const NAME: &str = "simulation.Refusal";

    fn code(&self) -> Code {
        crate::service::REFUSALS[usize::from(self.is_busy)]
    }

    fn is_ambiguous(&self) -> bool {
        false
    }
}

/// Returns `size` bytes of a repeating pattern. The period is prime, so that lost or reordered data changes
/// the result.
pub fn padding(size: usize) -> Bytes {
    const PERIOD: u8 = 251;
    static PATTERN: LazyLock<Bytes> =
        LazyLock::new(|| (0..PERIOD).collect::<Vec<_>>().repeat(5 * MIB / usize::from(PERIOD)).into());
    PATTERN.slice(..size)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Codec {
    Prost,
    Postcard,
    Cbor,
    Zstd,
}

pub struct LogMethods {
    pub add_one: Method<Work, Done>,
    pub set_one: Method<Work, Done>,
    pub add: Method<Work, Done>,
    pub set: Method<Work, Done>,
    pub hint: Method<Work, ()>,
    pub spread: Method<Work, ()>,
    pub scan: Method<Work, Done>,
    pub put_one: UploadMethod<Work, Done>,
    pub put: UploadMethod<Work, Done>,
}

const BY_VERSION: codegen::ReplyOrder<Done> = codegen::reply_order!(Done);

/// Declares the methods with the given constructor and extra arguments. An optional modifier after the
/// semicolon is applied to each method.
macro_rules! methods {
    ($new:ident $(::<$codec:ty>)? ($($format:expr),*) $(; $change:ident)?) => {{
        static METHODS: LogMethods = LogMethods {
            add_one: Method::$new$(::<$codec>)?("simulation.Log.AddOne", CallType::Rpc, $($format),*)$(.$change())?,
            set_one: Method::$new$(::<$codec>)?("simulation.Log.SetOne", CallType::Rpc, $($format),*).idempotent()$(.$change())?,
            add: Method::$new$(::<$codec>)?("simulation.Log.Add", CallType::QuorumCall, $($format),*).reply_order(BY_VERSION)$(.$change())?,
            set: Method::$new$(::<$codec>)?("simulation.Log.Set", CallType::QuorumCall, $($format),*).reply_order(BY_VERSION).idempotent()$(.$change())?,
            hint: Method::$new$(::<$codec>)?("simulation.Log.Hint", CallType::Unicast, $($format),*)$(.$change())?,
            spread: Method::$new$(::<$codec>)?("simulation.Log.Spread", CallType::Multicast, $($format),*)$(.$change())?,
            scan: Method::$new$(::<$codec>)?("simulation.Log.Scan", CallType::StreamingQuorumCall, $($format),*).reply_order(BY_VERSION)$(.$change())?,
            put_one: UploadMethod::$new$(::<$codec>)?("simulation.Log.PutOne", CallType::Upload, $($format),*)$(.$change())?,
            put: UploadMethod::$new$(::<$codec>)?("simulation.Log.Put", CallType::QuorumUpload, $($format),*).reply_order(BY_VERSION)$(.$change())?,
        };
        &METHODS
    }};
}

impl Codec {
    pub const ALL: [Self; 4] = [Self::Prost, Self::Postcard, Self::Cbor, Self::Zstd];

    pub fn methods(self) -> &'static LogMethods {
        match self {
            Self::Prost => methods!(with_codecs(codegen::prost(), codegen::prost())),
            Self::Postcard => methods!(with_codecs(codegen::postcard(), codegen::postcard())),
            Self::Cbor => methods!(with_codec::<Cbor>()),
            Self::Zstd => methods!(with_codec::<Zstd<Prost>>()),
        }
    }

    /// Returns the same methods, marked as `parallel`. The flag only affects servers.
    pub fn parallel_methods(self) -> &'static LogMethods {
        match self {
            Self::Prost => methods!(with_codecs(codegen::prost(), codegen::prost()); parallel),
            Self::Postcard => methods!(with_codecs(codegen::postcard(), codegen::postcard()); parallel),
            Self::Cbor => methods!(with_codec::<Cbor>(); parallel),
            Self::Zstd => methods!(with_codec::<Zstd<Prost>>(); parallel),
        }
    }

    /// Estimates the wire size of a message with `padding` bytes of padding, excluding its envelope.
    pub fn wire_len(self, padding: usize) -> usize {
        if self == Self::Zstd { padding.min(crate::KIB) } else { padding }
    }
}

impl LogMethods {
    pub fn names(&self) -> Vec<&'static str> {
        let two_way = [&self.add_one, &self.set_one, &self.add, &self.set, &self.scan].map(Method::name);
        [&two_way[..], &[self.hint.name(), self.spread.name(), self.put_one.name(), self.put.name()]].concat()
    }
}

/// Serializes `Bytes` as a single byte string. Serde would otherwise visit each byte individually.
mod byte_string {
    use bytes::Bytes;
    use serde::de::Visitor;
    use serde::{Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        deserializer.deserialize_byte_buf(Copier)
    }

    struct Copier;

    impl Visitor<'_> for Copier {
        type Value = Bytes;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("bytes")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Bytes, E> {
            Ok(Bytes::copy_from_slice(bytes))
        }
    }
}
