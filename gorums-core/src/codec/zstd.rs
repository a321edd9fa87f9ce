//! Adds zstd compression to any codec.

use std::cell::RefCell;
use std::marker::PhantomData;

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::get_frame_content_size;

use crate::codec::custom::{Codec, CodecError};

/// A [`Codec`] that compresses the output of codec `C` with [zstd](https://docs.rs/zstd), at its default
/// level.
///
/// `LIMIT` is the maximum size of an uncompressed message in bytes, 4 MiB by default. Senders and receivers
/// both reject larger messages, so a few bytes from a peer cannot expand to exhaust memory.
/// To raise the limit to 64 MiB, write `Zstd<Cbor, { 64 << 20 }>`.
///
/// The general limit, `max_message_size`, applies to the compressed size. However, a node's messages to
/// itself are not compressed, so their full size counts.
///
/// Write `#[quorumcall(codec = gorums::Zstd<gorums::Cbor>)]` on methods with large messages. For a `.proto`
/// service, use the generator's `codec` setting. Each message is compressed separately, so small messages
/// gain nothing. The `zstd` feature needs a C compiler to build.
///
/// ```
/// use gorums::{Codec, Prost, Zstd};
///
/// let text = "a".repeat(10_000);
/// assert!(Zstd::<Prost>::encode(&text)?.len() < 100);
/// assert!(Zstd::<Prost, 1024>::encode(&text).is_err());
/// # Ok::<(), gorums::CodecError>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Zstd<C, const LIMIT: usize = { 4 << 20 }>(PhantomData<C>);

impl<C, const LIMIT: usize> Zstd<C, LIMIT> {
    fn check_len(len: usize) -> Result<usize, CodecError> {
        if len > LIMIT {
            let help = "send less data, or raise the limit in `Zstd<_, LIMIT>`";
            return Err(
                format!("the message is {len} bytes uncompressed, but the limit is {LIMIT}; {help}").into()
            );
        }
        Ok(len)
    }

    fn decompress(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
        let declared = get_frame_content_size(bytes)
            .map_err(|_| "the message is not compressed with zstd; use the same codec at both ends")?;

        // Streaming compressors do not declare a size, so fall back to `LIMIT`. A false size is harmless,
        // because zstd never writes past the buffer's capacity.
        let capacity = Self::check_len(declared.map_or(LIMIT, |len| len.try_into().unwrap_or(usize::MAX)))?;
        let mut plain = Vec::new();
        plain.try_reserve_exact(capacity)?;
        DECOMPRESSOR
            .with_borrow_mut(|context| context.decompress_to_buffer(bytes, &mut plain))
            .map_err(|error| format!("the message cannot be decompressed into {capacity} bytes: {error}"))?;

        plain.shrink_to_fit();
        Ok(plain)
    }

    /// Returns the decompressed length, or 0 if the message is too long or not compressed. `decode` then
    /// reports the actual cause.
    fn decompressed_len(bytes: &[u8]) -> usize {
        match get_frame_content_size(bytes) {
            Ok(Some(len)) if len <= LIMIT as u64 => len as usize,
            _ => Self::decompress(bytes).map_or(0, |plain| plain.len()),
        }
    }
}

impl<T, C: Codec<T>, const LIMIT: usize> Codec<T> for Zstd<C, LIMIT> {
    const DECOMPRESSED_LEN: Option<fn(&[u8]) -> usize> = Some(Self::decompressed_len);

    fn encode(message: &T) -> Result<Vec<u8>, CodecError> {
        let plain = C::encode(message)?;
        Self::check_len(plain.len())?;
        let mut compressed = COMPRESSOR.with_borrow_mut(|context| context.compress(&plain))?;

        // Queue limits count only a message's length, so free the excess capacity left over from compression.
        compressed.shrink_to_fit();
        Ok(compressed)
    }

    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        C::decode_shared(Self::decompress(bytes)?.into())
    }

    fn decode_argument_tuple(bytes: Bytes, count: usize) -> Result<T, CodecError> {
        C::decode_argument_tuple(Self::decompress(&bytes)?.into(), count)
    }

    /// Returns the uncompressed length, because in-process messages are not compressed.
    fn encoded_len(message: &T) -> Result<usize, CodecError> {
        Self::check_len(C::encoded_len(message)?)
    }
}

// Contexts are reused, because each one allocates large tables.
thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}
