//! A register service, for the recipes that work with any service.

use std::sync::{Arc, Mutex};

use gorums::{Status, Versioned};

use crate::harness::{Cluster, Place};

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Value {
    #[prost(string, tag = "1")]
    pub text: String,
    #[prost(uint64, tag = "2")]
    pub version: u64,
}

impl Versioned for Value {
    type Version = u64;

    fn version(&self) -> u64 {
        self.version
    }
}

pub fn value(text: &str, version: u64) -> Value {
    Value { text: text.into(), version }
}

#[gorums::service]
pub trait Register {
    #[quorumcall(idempotent)]
    async fn read(&self) -> Result<Value, Status>;

    /// Stores a value if it is newer than the node's current one.
    #[quorumcall(idempotent)]
    async fn write(&self, value: Value) -> Result<(), Status>;
}

#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<Value>>);

impl Register for Memory {
    async fn read(&self) -> Result<Value, Status> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn write(&self, value: Value) -> Result<(), Status> {
        let mut current = self.0.lock().unwrap();
        if value.version > current.version {
            *current = value;
        }
        Ok(())
    }
}

/// Starts nodes whose values survive restarts.
pub async fn start(size: u32, place: Place) -> Cluster {
    let registers: Vec<_> = (0..size).map(|_| Memory::default()).collect();
    Cluster::serving(size, place, move |node, index| {
        node.add_service(RegisterServer::new(registers[index].clone()))
    })
    .await
}
