//! Replays one side of a recording against the current implementation of the other side.

use std::time::Duration;

use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use crate::meaning::{HEADERS, Meaning, PING, SETTINGS};
use crate::recording::{BUFFER, Side, Step, read_frame};
use crate::script::{self, Client};

/// How long to wait for a frame, measured on the paused clock.
const PATIENCE: Duration = Duration::from_secs(3);

pub async fn replay(conversation: &str, steps: &[Step], today: Side) {
    assert!(!steps.is_empty());

    let (io, far) = duplex(BUFFER);
    let (client, server) = match today {
        Side::Client => (Some(Client::new(conversation, far)), None),
        Side::Server => (None, Some(script::server(conversation, far))),
    };
    let (played, recorded, heard) = Default::default();
    let mut release = Player { io, today, played, recorded, heard, early: Some(Vec::new()) };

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
        tokio::join!(release.play(step), timeout(2 * PATIENCE, act)).1.expect("the step hangs");
    }
}

struct Player {
    io: DuplexStream,
    today: Side,
    played: Meaning,
    /// What the release sent when it had the role that is now under test.
    recorded: Meaning,
    /// What the current code has sent.
    heard: Meaning,
    /// Answers to pings that wait for the settings, which have to be the first frame.
    early: Option<Vec<u8>>,
}

impl Player {
    /// Replays one step, sending each frame only after the current code has sent everything that preceded it
    /// in the recording.
    async fn play(&mut self, step: &Step) {
        for (side, frame) in &step.frames {
            if *side == self.today {
                self.recorded.add(frame);
            } else if frame[3..5] != [PING, 1] {
                self.played.add(frame);

                // A release accepts a stream without waiting for a message.
                self.catch_up(frame[3] != HEADERS || frame[4] & 1 == 1).await;

                let frame = self.for_ended_stream(frame.clone()).await;
                self.send(&frame).await;
                if let Some(answers) = self.early.take_if(|_| frame[3] == SETTINGS) {
                    self.send(&answers).await;
                }
            }
        }

        self.catch_up(true).await;
        while self.listen(Duration::from_millis(100)).await {}
        self.heard.assert_says(&self.recorded);
    }

    /// If `frame` contains trailers that respond to the end of a stream, waits for a stream to end and
    /// addresses the frame to it. The current client may end its streams in a different order than the
    /// release did.
    async fn for_ended_stream(&mut self, mut frame: Vec<u8>) -> Vec<u8> {
        let place = self.recorded.ended.iter().position(|stream| stream.to_be_bytes() == frame[5..9]);
        if let (HEADERS, Some(place)) = (frame[3], place) {
            while self.heard.ended.len() <= place {
                assert!(self.listen(PATIENCE).await, "today's client does not end its streams");
            }
            frame[5..9].copy_from_slice(&self.heard.ended[place].to_be_bytes());
        }
        frame
    }

    async fn catch_up(&mut self, with_messages: bool) {
        while !(self.heard.has_facts_of(&self.recorded)
            && (!with_messages || self.heard.has_reached(&self.recorded))
            && self.heard.allows(&self.played))
        {
            if !self.listen(PATIENCE).await {
                self.heard.assert_says(&self.recorded);
                panic!("today's code grants too little credit");
            }
        }
    }

    /// Receives one frame, and returns `false` if none arrives within `limit`. Pings are acknowledged as they
    /// arrive, instead of from the recording.
    async fn listen(&mut self, limit: Duration) -> bool {
        let Ok(Some(mut frame)) = timeout(limit, read_frame(&mut self.io)).await else { return false };
        self.heard.add(&frame);
        assert!(self.played.allows(&self.heard), "today's code sends without credit");
        assert!(self.heard.keeps_window(&self.played), "today's code grants too much credit");

        if frame[3..5] == [PING, 0] {
            frame[4] = 1;
            match &mut self.early {
                Some(answers) => answers.extend(frame),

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
