//! Plain serde types, encoded as CBOR (RFC 8949).

use std::io::{self, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::codec::checked::{self, Layout};
use crate::codec::custom::{Codec, CodecError};
use crate::codec::limited;

/// A [`Codec`] for serde types that sends the names of fields and variants, as CBOR.
///
/// So versions of a type may add, remove and reorder them, and attributes such as `flatten`, `untagged` and
/// `skip_serializing_if` work. Types with a text form, such as addresses, are sent as text, as in JSON.
///
/// CBOR has only one null. `Some(None)` and `Some(())` would arrive as `None`, so encoding them fails.
#[derive(Clone, Copy, Debug)]
pub struct Cbor;

impl Layout for Cbor {
    const SELF_DESCRIBING: bool = true;
}

impl<T: Serialize + DeserializeOwned> Codec<T> for Cbor {
    fn encode(message: &T) -> Result<Vec<u8>, CodecError> {
        write(message, Vec::new())
    }

    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        // ciborium refuses some strings that are longer than this buffer, which also has to hold any one character.
        let mut scratch = vec![0; bytes.len() + size_of::<char>()];
        let mut rest = bytes;
        let Decoded(message) = ciborium::de::from_reader_with_buffer(&mut rest, &mut scratch)?;
        let message = message?;
        match rest.len() {
            0 => Ok(message),
            left => Err(format!("{left} of {} bytes are left over", bytes.len()).into()),
        }
    }

    fn encoded_len(message: &T) -> Result<usize, CodecError> {
        Ok(write(message, ByteCounter(0))?.0)
    }
}

fn write<W: Write>(message: &impl Serialize, mut writer: W) -> Result<W, CodecError> {
    checked::encode::<Cbor, _, _, _>(message, |message| ciborium::into_writer(message, &mut writer))?;
    Ok(writer)
}

/// Applies the limits for untrusted input to ciborium's deserializer, which only a `Deserialize` can reach.
struct Decoded<T>(Result<T, String>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Decoded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Every element takes at least one byte, so their number needs no limit of its own.
        Ok(Self(limited::decode::<Cbor, _, _>(deserializer, usize::MAX)))
    }
}

struct ByteCounter(usize);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
