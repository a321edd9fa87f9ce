//! Chooses an encoding from which a peer gets a value back unchanged.
//!
//! An entry that is in the leader's log has to reach the followers, or the group commits nothing after it. postcard is compact,
//! but does not describe itself, so it cannot carry `serde_json::Value`, tagged enums or skipped fields. Those travel as CBOR.
//! Inside a tagged enum or a flattened field, serde reads an address or a UUID only from its text, but writes bytes to CBOR.
//! Such values travel as `MessagePack`, which can be told to write the text.

mod outline;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::outline::Outline;
use super::wire::Chunk;

/// How deep values may be nested in `MessagePack`. ciborium has the same limit, which protects the stack.
const MAX_DEPTH: usize = 256;

/// Why a value cannot be sent to other nodes: see [`check_command`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name}` cannot be sent, because no encoding can write it and read it back: {reason}")]
pub struct Unsendable {
    name: &'static str,
    reason: String,
}

/// Checks that a command can reach other nodes. Call it before `client_write` if the `Serialize` or `Deserialize` of your
/// commands can fail: once such a command is in the leader's log, it takes an election to drop it.
///
/// ```
/// # #[cfg(unix)] {
/// use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::PathBuf};
///
/// assert!(gorums_openraft::check_command(&PathBuf::from("notes")).is_ok());
/// assert!(gorums_openraft::check_command(&PathBuf::from(OsStr::from_bytes(b"\xff"))).is_err());
/// # }
/// ```
pub fn check_command<D: Serialize + DeserializeOwned>(command: &D) -> Result<(), Unsendable> {
    Packed::new(command).map(drop)
}

/// An encoded value.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Packed {
    Postcard(Chunk),
    Cbor(Chunk),
    MessagePack(Chunk),
}

impl Packed {
    pub(super) fn new<T: Serialize + DeserializeOwned>(value: &T) -> Result<Self, Unsendable> {
        let postcard = Self::postcard(value);
        if let Some((packed, true)) = postcard {
            return Ok(packed);
        }
        // A type whose `Deserialize` normalizes it never comes back unchanged, in any encoding.
        Self::cbor(value)
            .or_else(|reason| Self::message_pack(value).ok_or(reason))
            .or_else(|reason| postcard.map(|(packed, _)| packed).ok_or(reason))
            .map_err(|reason| Unsendable { name: std::any::type_name::<T>(), reason })
    }

    /// `None` if postcard cannot read the value back. Otherwise, also whether it comes back with the same outline.
    fn postcard<T: Serialize + DeserializeOwned>(value: &T) -> Option<(Self, bool)> {
        let outline = Outline::of(value).filter(|outline| !outline.skips_fields())?;
        let packed = Self::Postcard(Chunk(postcard::to_allocvec(value).ok()?.into()));
        let is_unchanged = Outline::of(&packed.unpack::<T>().ok()?) == Some(outline);
        Some((packed, is_unchanged))
    }

    fn cbor<T: Serialize + DeserializeOwned>(value: &T) -> Result<Self, String> {
        let mut bytes = Vec::new();
        ciborium::into_writer(value, &mut bytes).map_err(|error| error.to_string())?;
        let packed = Self::Cbor(Chunk(bytes.into()));
        packed.unpack::<T>()?;
        Ok(packed)
    }

    fn message_pack<T: Serialize + DeserializeOwned>(value: &T) -> Option<Self> {
        let mut bytes = Vec::new();
        value
            .serialize(&mut rmp_serde::Serializer::new(&mut bytes).with_struct_map().with_human_readable())
            .ok()?;
        Some(Self::MessagePack(Chunk(bytes.into()))).filter(|packed| packed.unpack::<T>().is_ok())
    }

    pub(super) fn unpack<T: DeserializeOwned>(&self) -> Result<T, String> {
        match self {
            Self::Postcard(bytes) => match postcard::take_from_bytes(&bytes.0) {
                Ok((value, [])) => Ok(value),
                Ok((_, rest)) => Err(format!("{} bytes are left over", rest.len())),
                Err(error) => Err(error.to_string()),
            },
            Self::Cbor(bytes) => ciborium::from_reader(&bytes.0[..]).map_err(|error| error.to_string()),
            Self::MessagePack(bytes) => {
                let mut reader = rmp_serde::Deserializer::from_read_ref(&bytes.0).with_human_readable();
                reader.set_max_depth(MAX_DEPTH);
                T::deserialize(&mut reader).map_err(|error| error.to_string())
            }
        }
    }

    pub(super) fn is_postcard(&self) -> bool {
        matches!(self, Self::Postcard(_))
    }

    pub(super) fn len(&self) -> usize {
        let (Self::Postcard(bytes) | Self::Cbor(bytes) | Self::MessagePack(bytes)) = self;
        bytes.0.len()
    }
}

/// About how many bytes a value takes once it is packed.
pub(super) fn size(value: &impl Serialize) -> usize {
    postcard::experimental::serialized_size(value).unwrap_or_else(|_| {
        let mut bytes = Vec::new();
        // If the value cannot be encoded, its append says why.
        let _ = ciborium::into_writer(value, &mut bytes);
        bytes.len()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};
    use std::fmt::Debug;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Sparse {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        first: Option<u8>,
        second: u8,
        rest: Vec<u8>,
    }

    /// serde numbers the variants differently for writing and for reading.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shifted {
        #[serde(skip)]
        #[expect(dead_code, reason = "it only shifts the others")]
        Local,
        Put,
        Delete,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        fields: BTreeMap<String, u8>,
    }

    #[track_caller]
    fn is_postcard<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> bool {
        let packed = Packed::new(value).unwrap();
        assert_eq!(packed.unpack::<T>().as_ref(), Ok(value));
        packed.is_postcard()
    }

    #[test]
    fn what_postcard_would_misread_travels_as_cbor() {
        // postcard would read this as `first: Some(2), second: 1, rest: []`, without an error.
        assert!(!is_postcard(&Sparse { first: None, second: 1, rest: vec![1, 0] }));
        assert!(!is_postcard(&Shifted::Put), "postcard would read `Delete`");
        assert!(!is_postcard(&Flat { fields: [("a".into(), 1)].into() }));
        assert!(!is_postcard(&serde_json::json!({"a": [1, -2, 0.1, null, "b"]})));
    }

    #[test]
    fn an_address_in_a_tagged_enum_comes_back() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Tagged {
            Join { address: std::net::SocketAddr },
        }
        assert!(!is_postcard(&Tagged::Join { address: ([10, 0, 0, 1], 7000).into() }));
    }

    #[test]
    fn everything_else_stays_postcard() {
        assert!(is_postcard(&Sparse { first: Some(0), second: 1, rest: vec![1, 0] }));
        assert!(is_postcard(&Some(None::<u8>)));
        assert!(is_postcard(&(0..99).map(|n| if n < 50 { Ok(n) } else { Err(n) }).collect::<HashSet<_>>()));
    }
}
