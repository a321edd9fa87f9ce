//! Records the traffic between a client and a server, and parses the recordings.
//!
//! Each line is either the name of a step, or a hex-encoded frame sent by the client (`>`) or the server
//! (`<`). Repeated bytes are run-length encoded: `78*1000` stands for 1,000 copies of the byte `0x78`.

use std::cell::RefCell;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::time::sleep;

use crate::script::{self, CONVERSATIONS, Client};

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A buffer size large enough that writes never block.
pub const BUFFER: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Client,
    Server,
}

pub struct Step {
    pub name: String,
    pub frames: Vec<(Side, Vec<u8>)>,
}

pub async fn record_all(directory: &Path) {
    fs::create_dir(directory).expect("a release should be recorded only once");
    for (conversation, steps) in CONVERSATIONS {
        fs::write(directory.join(format!("{conversation}.txt")), record(conversation, steps).await).unwrap();
    }
}

async fn record(conversation: &str, steps: &str) -> String {
    let (client, near) = duplex(BUFFER);
    let (far, server) = duplex(BUFFER);
    let client = Client::new(conversation, client);
    let server = script::server(conversation, server);
    let (from_client, to_client) = split(near);
    let (from_server, to_server) = split(far);

    let text = RefCell::new(String::new());
    let tap = async |mark, mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>| {
        while let Some(frame) = read_frame(&mut from).await {
            writeln!(text.borrow_mut(), "{mark} {} {}", hex(&frame[..9]), hex(&frame[9..])).unwrap();
            // Ignore write errors, because the other end may have disconnected.
            let _ = to.write_all(&frame).await;
        }
        let _ = to.shutdown().await;
        std::future::pending::<()>().await;
    };
    let talk = async {
        for step in steps.split(' ') {
            writeln!(text.borrow_mut(), "{step}").unwrap();
            tokio::join!(client.step(step), script::server_step(&server, step));
            sleep(Duration::from_millis(100)).await;
        }
    };

    tokio::select! {
        biased;
        () = talk => {}
        () = tap('>', from_client, to_server) => {}
        () = tap('<', from_server, to_client) => {}
    }
    text.take().replace(" \n", "\n")
}

/// Reads the next frame or the connection preface. Returns `None` once the connection is closed.
pub async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let head = from.read_u32().await.ok()?;
    let is_preface = PREFACE.starts_with(&head.to_be_bytes());
    let len = if is_preface { PREFACE.len() } else { 9 + (head >> 8) as usize };

    let mut frame = vec![0; len];
    frame[..4].copy_from_slice(&head.to_be_bytes());
    from.read_exact(&mut frame[4..]).await.ok()?;
    Some(frame)
}

pub fn hex(bytes: &[u8]) -> String {
    let runs = bytes.chunk_by(u8::eq).map(|run| match run.len() {
        len @ 32.. => format!(" {:02x}*{len} ", run[0]),
        len => format!("{:02x}", run[0]).repeat(len),
    });
    runs.collect::<String>().trim().to_owned()
}

pub fn parse(text: &str) -> Vec<Step> {
    let unhex = |word: &str| {
        let (digits, count) = word.split_once('*').unwrap_or((word, "1"));
        let bytes =
            (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap());
        bytes.collect::<Vec<_>>().repeat(count.parse().unwrap())
    };

    let mut steps = Vec::new();
    for line in text.lines() {
        let Some((mark, words)) = line.split_once(' ') else {
            steps.push(Step { name: line.into(), frames: Vec::new() });
            continue;
        };
        let side = if mark == ">" { Side::Client } else { Side::Server };
        let frame = words.split_whitespace().map(unhex).collect::<Vec<_>>().concat();
        steps.last_mut().unwrap().frames.push((side, frame));
    }
    steps
}
