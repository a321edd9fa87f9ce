//! The format of the saved state: a protobuf message that begins with its name and version.
//!
//! | version | differences |
//! |---|---|
//! | 1 | release 0.1.1: an [`Acceptor`], without name and version |
//! | 2 | adds the cluster id, the votes on it, and the origin; older state is upgraded on the next save |

use std::io;

use bytes::Bytes;
use prost::Message;

use crate::membership::decree::Acceptor;

const NAME: &str = "gorums.membership";
const VERSION: u32 = 2;
/// The first byte of version 1 state, which is the tag of the `view` field.
const UNNAMED: u8 = 0x0a;

/// The format's name and version. Its tags do not overlap with [`Acceptor`]'s, so the two can be concatenated
/// into one message.
#[derive(prost::Message)]
struct Header {
    #[prost(string, tag = "14")]
    name: String,
    #[prost(uint32, tag = "15")]
    version: u32,
}

fn header(version: u32) -> Vec<u8> {
    Header { name: NAME.to_owned(), version }.encode_to_vec()
}

pub(super) fn encode(acceptor: &Acceptor) -> Vec<u8> {
    [header(VERSION), acceptor.encode_to_vec()].concat()
}

pub(super) fn decode(state: &[u8]) -> io::Result<Acceptor> {
    let reject = |reason: &str| io::Error::other(format!("the stored membership state {reason}"));

    // Protobuf omits a version of 0, so `header(0)` encodes only the name.
    let is_named = state.starts_with(&header(0));
    if is_named
        && let Some(Ok(Header { version, .. })) = state.get(..header(VERSION).len()).map(Header::decode)
        && version > VERSION
    {
        return Err(reject(&format!(
            "has format version {version}, but this release only supports up to {VERSION}: run a newer \
             release"
        )));
    }
    if !is_named && state.first().is_some_and(|first| *first != UNNAMED) {
        return Err(reject("belongs to another program: give the member its own storage"));
    }

    // Decode from `Bytes`, as the wire code does, because prost compiles its decoders separately for each
    // buffer type.
    let acceptor = Acceptor::decode(Bytes::copy_from_slice(state))
        .map_err(|error| reject(&format!("is damaged: {error}")))?;

    // Protobuf cannot detect truncation at a field boundary, so compare against the re-encoded length.
    let whole = if is_named { encode(&acceptor) } else { acceptor.encode_to_vec() };
    if whole.len() > state.len() {
        return Err(reject("is damaged: it is truncated"));
    }
    Ok(acceptor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::view::View;

    #[test]
    fn rejects_newer_foreign_and_truncated_state() {
        let error = |state: &[u8]| decode(state).unwrap_err().to_string();
        assert!(error(&[header(3), vec![0xff; 3]].concat()).contains("has format version 3"));
        assert!(error(b"redb\x1a\n").contains("another program"));

        let acceptor = Acceptor::new(View::first([(1, "a:1")]));
        let state = encode(&acceptor);
        assert_eq!(decode(&state).unwrap(), acceptor);

        for length in (header(0).len()..state.len()).chain([0]) {
            assert!(error(&state[..length]).contains("damaged"), "{length}");
        }
    }
}
