//! How messages become bytes: protobuf, CBOR, postcard, or a format of your own.
//!
//! By default, messages are protobuf, encoded with [`Prost`]. The option `codec` of [`service`](macro@crate::service) chooses another
//! format for a service or a method. The features `cbor` and `postcard` add codecs for plain serde types, and `zstd` compresses the
//! output of any codec. For any other format, implement [`Codec`].
//!
//! Callers and servers have to use the same codec for a method.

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
