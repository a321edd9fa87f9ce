//! Replays one side of a recording against the current implementation of the other side.

use std::time::Duration;

use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use crate::meaning::{ACK, END_STREAM, HEADERS, Meaning, PING, SETTINGS};
use crate::recording::{BUFFER, Side, Step, read_frame};
use crate::script::{self, Client};

/// How long to wait for a frame, measured on the paused clock.
const PATIENCE: Duration = Duration::from_secs(3);

pub async fn replay(conversation: &str, steps: &[Step], under_test: Side) {
    assert!(!steps.is_empty());

    let (io, far) = duplex(BUFFER);
    let (client, server) = match under_test {
        Side::Client => (Some(Client::new(conversation, far)), None),
        Side::Server => (None, Some(script::server(conversation, far))),
    };
    let mut release = Player {
        io,
        under_test,
        played: Meaning::default(),
        recorded: Meaning::default(),
        received: Meaning::default(),
        early_acks: Some(Vec::new()),
    };

    for step in steps {
        eprintln!("  {}", step.name);
        let act = async {
            if let Some(client) = &client {
                client.step(&step.name).await;
            }
            if let Some(server) = &server {
                script::server_step(server, &step.name).await;
            }
        };
        let ((), result) = tokio::join!(release.play(step), timeout(2 * PATIENCE, act));
        result.expect("the step timed out");
    }
}

struct Player {
    io: DuplexStream,
    under_test: Side,
    played: Meaning,
    /// The traffic that the recorded release sent in the role (client or server) that is now under test.
    recorded: Meaning,
    /// What the current code has sent.
    received: Meaning,
    /// Ping acknowledgements that are held back until `SETTINGS` is sent, because that must be the first
    /// frame.
    early_acks: Option<Vec<u8>>,
}

impl Player {
    /// Replays one step, sending each frame only after the current code has sent everything that preceded it
    /// in the recording.
    async fn play(&mut self, step: &Step) {
        for (side, frame) in &step.frames {
            if *side == self.under_test {
                self.recorded.add(frame);
            } else if frame[3..5] != [PING, ACK] {
                self.played.add(frame);

                // A released server accepts a stream without waiting for its first message, so do not wait
                // for messages before replaying the opening headers.
                let is_opening_headers = frame[3] == HEADERS && frame[4] & END_STREAM == 0;
                self.catch_up(!is_opening_headers).await;

                let frame = self.for_ended_stream(frame.clone()).await;
                self.send(&frame).await;
                if let Some(acks) = self.early_acks.take_if(|_| frame[3] == SETTINGS) {
                    self.send(&acks).await;
                }
            }
        }

        self.catch_up(true).await;
        while self.listen(Duration::from_millis(100)).await {}
        self.received.assert_matches(&self.recorded);
    }

    /// If `frame` contains the trailers that answer the end of a stream, waits until the client has ended a
    /// corresponding stream, and rewrites the frame's stream id to match. The current client may end its
    /// streams in a different order than the release did.
    async fn for_ended_stream(&mut self, mut frame: Vec<u8>) -> Vec<u8> {
        let place = self.recorded.ended.iter().position(|stream| stream.to_be_bytes() == frame[5..9]);
        if let (HEADERS, Some(place)) = (frame[3], place) {
            while self.received.ended.len() <= place {
                assert!(self.listen(PATIENCE).await, "the current client did not end its streams");
            }
            frame[5..9].copy_from_slice(&self.received.ended[place].to_be_bytes());
        }
        frame
    }

    async fn catch_up(&mut self, with_messages: bool) {
        while !(self.received.has_facts_of(&self.recorded)
            && (!with_messages || self.received.has_reached(&self.recorded))
            && self.received.allows(&self.played))
        {
            if !self.listen(PATIENCE).await {
                self.received.assert_matches(&self.recorded);
                panic!("the current code granted too little credit");
            }
        }
    }

    /// Receives one frame, and returns `false` if none arrives within `limit`. Pings are acknowledged as they
    /// arrive, instead of from the recording.
    async fn listen(&mut self, limit: Duration) -> bool {
        let Ok(Some(mut frame)) = timeout(limit, read_frame(&mut self.io)).await else { return false };
        self.received.add(&frame);
        assert!(self.played.allows(&self.received), "the current code sent data without credit");
        assert!(self.received.keeps_window(&self.played), "the current code granted too much credit");

        if frame[3..5] == [PING, 0] {
            frame[4] = ACK;
            match &mut self.early_acks {
                Some(acks) => acks.extend(frame),

                None => self.send(&frame).await,
            }
        }
        true
    }

    async fn send(&mut self, frame: &[u8]) {
        // Ignore write errors. If the current code disconnected too early, the test fails on its missing
        // frames.
        let _ = self.io.write_all(frame).await;
    }
}
