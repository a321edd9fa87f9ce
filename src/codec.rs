//! Message encoding: protobuf, CBOR, postcard, or a custom format.
//!
//! By default, messages are protobuf, encoded with [`Prost`]. The `codec` option of
//! [`service`](macro@crate::service) selects another format for a service or a method. The `cbor` and
//! `postcard` features add codecs for plain serde types, and `zstd` compresses the output of any codec. For
//! any other format, implement [`Codec`].
//!
//! Callers and servers must use the same codec for a method.

pub use gorums_core::{Codec, CodecError, MessageError, Prost};

#[cfg(feature = "cbor")]
#[doc = feature_badge!("cbor")]
pub use gorums_core::Cbor;

#[cfg(feature = "postcard")]
#[doc = feature_badge!("postcard")]
pub use gorums_core::Postcard;

#[cfg(feature = "zstd")]
#[doc = feature_badge!("zstd")]
pub use gorums_core::Zstd;
