//! A multi-writer, multi-reader atomic register that tolerates the crash of a minority of its nodes.
//!
//! Based on "Sharing Memory Robustly in Message-Passing Systems" (Attiya, Bar-Noy, Dolev, JACM 1995). The
//! multi-writer extension is from "Robust Emulation of Shared Memory Using Dynamic Quorum-Acknowledged
//! Broadcasts" (Lynch, Shvartsman, FTCS 1997).
//!
//! A write asks a majority for the newest timestamp, and then stores its value under a higher one. The second
//! call is essential (never shed), so that a half-finished write is not rejected under overload. The guide's
//! tutorial builds this register step by step.
//!
//! # Assumptions
//!
//! A [`Replica`] keeps its value in memory. In production, sync the value to disk before `store` replies. A
//! node that has lost its disk must not rejoin under its old id.

use std::sync::{Arc, Mutex};

use gorums::testing::sim;
use gorums::{Configuration, QuorumError, ServerContext, Status, Versioned};

use crate::lock;

/// Orders the writes. No two writers use the same timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Timestamp {
    /// One more than the highest number that the writer has seen.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The writer's id, which breaks ties.
    #[prost(uint64, tag = "2")]
    pub writer: u64,
}

/// A value with its timestamp.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Tagged {
    /// The timestamp of the write.
    #[prost(message, required, tag = "1")]
    pub timestamp: Timestamp,
    /// The value that was written.
    #[prost(uint64, tag = "2")]
    pub value: u64,
}

impl Versioned for Tagged {
    type Version = Timestamp;

    fn version(&self) -> Timestamp {
        self.timestamp
    }
}

/// One replica of the register.
#[gorums::service(package = "protocols.abd")]
pub trait Register {
    /// Returns the node's value and its timestamp.
    #[quorumcall(idempotent)]
    async fn query(&self, ctx: &ServerContext, request: ()) -> Result<Tagged, Status>;

    /// Stores the value if it is newer than the node's current one.
    #[quorumcall(idempotent)]
    async fn store(&self, ctx: &ServerContext, request: Tagged) -> Result<(), Status>;
}

/// A node's copy of the register. This state must survive a restart.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    current: Arc<Mutex<Tagged>>,
}

impl Register for Replica {
    async fn query(&self, _: &ServerContext, (): ()) -> Result<Tagged, Status> {
        Ok(lock(&self.current).clone())
    }

    async fn store(&self, _: &ServerContext, new: Tagged) -> Result<(), Status> {
        let mut current = lock(&self.current);
        if new.timestamp > current.timestamp {
            *current = new;
        }
        Ok(())
    }
}

/// Reads and writes the register.
#[derive(Debug)]
pub struct Client {
    /// The writer id. It is random, because a client that restarts has forgotten which timestamps it has
    /// used.
    id: u64,
    nodes: Configuration,
    /// The highest timestamp number that this client has used. A failed write may still be read, so its
    /// timestamp must never be reused for another value.
    highest: u64,
}

impl Client {
    /// Creates a client. All clients must use the same nodes.
    pub fn new(nodes: Configuration) -> Self {
        Self { id: sim::random(..), nodes, highest: 0 }
    }

    /// Writes a value, and returns its timestamp.
    ///
    /// # Errors
    ///
    /// Fails if no majority replies in time. The write may still take effect later.
    pub async fn write(&mut self, value: u64) -> Result<Timestamp, QuorumError> {
        let newest = self.nodes.query(()).newest().await?;

        self.highest = self.highest.max(newest.timestamp.number) + 1;
        let timestamp = Timestamp { number: self.highest, writer: self.id };

        self.nodes.store(Tagged { timestamp, value }).essential(true).majority().await?;
        Ok(timestamp)
    }

    /// Reads the value. If a majority does not hold the value yet, it is written back first, so that no later
    /// read returns an older one.
    ///
    /// # Errors
    ///
    /// Fails if no majority replies in time.
    pub async fn read(&self) -> Result<Tagged, QuorumError> {
        self.nodes.query(()).newest().write_back(|newest| self.nodes.store(newest).majority()).await
    }
}
