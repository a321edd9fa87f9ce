//! Fuzzes the lean frame parser: however a peer's data is split into pieces, the parser must agree with a
//! reference implementation.
//!
//! The low four bits of the first input byte are the number of piece lengths, and its top two bits configure
//! the parser. The lengths follow, and then the peer's data.
#![no_main]

// The parser is private but self-contained, so include its source files directly.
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
        let offers_lean = first & 0x40 == 0;
        oracle::check(input, cuts, preface, offers_lean);
    });
}
