//! What a peer sends on a connection: however it is cut into pieces, the parser of lean frames agrees with the format.
//!
//! The first byte of the input has a number of cuts in its low bits, and the kind of this end in its high ones. The lengths
//! of the cuts follow, and then what the peer sends.
#![no_main]

// The parser is private, and needs nothing else of its crate.
#[path = "../../gorums-core/src/transport/lean"]
#[allow(dead_code, reason = "the parts that write, and those that manage buffers")]
mod lean {
    mod frame;
    mod oracle;
    mod parser;

    libfuzzer_sys::fuzz_target!(|data: &[u8]| {
        let Some((&first, rest)) = data.split_first() else { return };
        let Some((cuts, input)) = rest.split_at_checked((first & 0x0f).into()) else { return };
        let preface = if first & 0x80 == 0 { 0 } else { frame::PREFACE };
        oracle::check(input, cuts, preface, first & 0x40 == 0);
    });
}
