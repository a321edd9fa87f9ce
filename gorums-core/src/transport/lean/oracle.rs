//! A reference implementation of the parser, used by the property tests and the fuzz target.

use super::parser::{Frame, Parser, READ};

/// The maximum frame length, kept small so that short inputs can reach it.
pub(super) const MAX: usize = 300;

/// The frames, with adjacent bytes for `h2` joined, and whether an error followed.
type Parsed = (Vec<Frame>, bool);

/// Feeds `input` to the parser in pieces of the lengths in `cuts`. Panics if the result differs from the
/// reference, or if the parser's buffer grows too large.
pub(super) fn check(input: &[u8], cuts: &[u8], preface: usize, offers: bool) {
    assert_eq!(parse(input, cuts, Parser::new(preface, offers)), expected(input, preface, offers));
}

fn parse(mut input: &[u8], cuts: &[u8], mut parser: Parser<MAX>) -> Parsed {
    let mut frames = Vec::new();
    let mut cuts = cuts.iter().cycle();
    while !input.is_empty() {
        let buffer = parser.buffer();
        let room = buffer.capacity() - buffer.len();
        assert!(room > 0);
        assert!(buffer.len() < 9 + MAX);
        assert!(buffer.capacity() <= 4 * (MAX + READ));
        let cut = cuts.next().map_or(room, |&cut| usize::from(cut).clamp(1, room));
        let (piece, rest) = input.split_at(cut.min(input.len()));
        buffer.extend_from_slice(piece);
        input = rest;

        while let Some(next) = parser.next_frame().transpose() {
            let Ok(frame) = next else {
                assert_eq!(parser.next_frame(), next.map(Some), "an error is final");
                return (frames, true);
            };
            assert!(matches!(frame, Frame::Http2(_)) || parser.is_lean() == Some(true));
            push(&mut frames, frame);
        }
    }
    (frames, false)
}

/// Parses the whole input in one pass, following the format described at the top of `frame.rs`. This
/// deliberately avoids the parser's constants.
fn expected(input: &[u8], preface: usize, offers: bool) -> Parsed {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |number, &byte| number << 8 | u32::from(byte));
    let (preface, mut rest) = input.split_at(preface.min(input.len()));
    let mut frames = Vec::new();
    push(&mut frames, Frame::Http2(preface.into()));

    let has_no_setting = rest.len() >= 9 && (rest[3] != 4 || number(&rest[..3]) < 6);
    if !offers || has_no_setting || rest.get(9..15).is_some_and(|setting| setting != b"\xf6\x07gor1") {
        push(&mut frames, Frame::Http2(rest.into()));
        return (frames, false);
    }
    if rest.len() < 15 {
        return (frames, false);
    }

    while rest.len() >= 9 {
        let len = number(&rest[..3]) as usize;
        let kind = rest[3];
        let stream = number(&rest[5..9]);
        if len > MAX {
            return (frames, true);
        }

        let Some(whole) = rest.split_off(..9 + len) else { break };
        let frame = match kind {
            0xf6 => Frame::Data { stream, content: whole[9..].into() },
            0xf7 if len == 4 => Frame::Credit { stream, bytes: number(&whole[9..]) },
            0xf7 => return (frames, true),
            0x01 => Frame::Headers { stream, frame: whole.into() },
            _ => Frame::Http2(whole.into()),
        };
        push(&mut frames, frame);
    }
    (frames, false)
}

fn push(frames: &mut Vec<Frame>, frame: Frame) {
    match (frames.last_mut(), frame) {
        (_, Frame::Http2(bytes)) if bytes.is_empty() => {}
        (Some(Frame::Http2(last)), Frame::Http2(bytes)) => last.extend_from_slice(&bytes),
        (_, frame) => frames.push(frame),
    }
}
