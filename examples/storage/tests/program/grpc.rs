//! Tests for clients that use the store over plain gRPC.
//!
//! Set `PYTHON` to choose the interpreter for the Python test.

use std::env;
use std::process::Command;

use gorums::Code;
use storage::Options;
use storage::proto::PutRequest;
use storage::proto::key_value_server::KeyValue;
use tonic::Request;

use crate::common::{Run, Server, run_on};
use crate::world::World;

mod needs_grpcio {
    use super::*;

    #[test]
    #[ignore = "needs Python with grpcio"]
    fn python_client_reads_and_writes() {
        let python = || {
            let mut python = Command::new(env::var_os("PYTHON").unwrap_or_else(|| "python3".into()));
            python.current_dir(env!("CARGO_MANIFEST_DIR")).env("PYTHONPATH", "proto");
            python
        };
        let found = python().args(["-c", "import grpc, grpc_tools"]).output();
        assert!(found.is_ok_and(|found| found.status.success()), "run `pip install grpcio grpcio-tools`");

        let servers = Server::cluster(3);
        let run = Run::from(python().args(["client.py", &servers[1].address]).output().unwrap());

        assert_eq!(run.out, "blue\ncolor = blue\nFalse\n", "{run:?}");
        assert_eq!(run.code, Some(0), "{run:?}");
        assert_eq!(run_on(&[&servers[0].address, &servers[2].address], "get color").code, Some(4));
    }
}

/// The code must not be `UNAVAILABLE`, because clients usually retry those calls.
#[tokio::test(start_paused = true)]
async fn oversized_key_or_value_fails_with_out_of_range() {
    let mut world = World::start(3, Options::default()).await;
    for (key_length, value_length) in [(2 << 10, 1), (1, 3 << 20)] {
        let put = PutRequest { key: vec![b'k'; key_length].into(), value: vec![b'v'; value_length].into() };
        let status = KeyValue::put(&world.client(1), Request::new(put.clone())).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange, "{status:?}");

        world.kill(3).await;
        let status = KeyValue::put(&world.client(1), Request::new(put)).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange, "{status:?}");
        world.start_node(3);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_put_is_marked_unchanged_only_if_it_had_no_effect() {
    let mut world = World::start(3, Options::default()).await;
    for (node, code, is_unchanged) in [(3, Code::Unknown, false), (2, Code::Unavailable, true)] {
        world.kill(node).await;
        let store = world.client(node).write_quorum(gorums::Quorum::All);
        let status = KeyValue::put(&store, Request::new(PutRequest::default())).await.unwrap_err();

        assert_eq!(status.code(), code);
        assert_eq!(status.metadata().contains_key("storage-unchanged"), is_unchanged);
    }
}
