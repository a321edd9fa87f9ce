//! Nodes connect even if the kernel rejects a socket option that only affects latency.
#![cfg(target_os = "linux")]
#![allow(missing_docs, clippy::unwrap_used)]

extern crate gorums_core as gorums;

use std::process::Command;

use gorums::{Configuration, Server, Status};

const OPTIONS: [&str; 2] = ["TCP_NOTSENT_LOWAT", "TCP_NODELAY"];

#[gorums_macros::service]
trait Echo {
    async fn echo(&self, number: u32) -> Result<u32, Status>;
}

impl Echo for () {
    async fn echo(&self, number: u32) -> Result<u32, Status> {
        Ok(number)
    }
}

#[tokio::test]
async fn call_over_tcp() {
    let server = Server::builder().add_service(EchoServer::new(())).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    tokio::spawn(server.serve());

    let nodes = Configuration::builder().nodes([address]).connect_lazy().unwrap();

    assert_eq!(nodes.nodes()[0].echo(7).await.unwrap(), 7);
}

mod needs_root {
    use super::*;

    #[test]
    #[ignore = "needs strace"]
    fn rejected_option_affects_neither_the_connection_nor_the_other_option() {
        let is_for_latency = |option: &String| OPTIONS.contains(&option.as_str());
        let calls = traced_options(None);
        let first = calls.iter().position(is_for_latency).unwrap();

        // Either end may configure its socket first, so reject each of the remaining calls in turn.
        for rejected in first..calls.len() {
            let mut tried = traced_options(Some(rejected));
            tried.retain(is_for_latency);
            assert_eq!(tried, OPTIONS.repeat(2), "each end should try each option if call {rejected} fails");
        }
    }
}

/// Runs `call_over_tcp` in a child process, and returns the option that each `setsockopt` call names. The
/// call at index `rejected` fails.
fn traced_options(rejected: Option<usize>) -> Vec<String> {
    let mut strace = Command::new("strace");
    strace.args(["--follow-forks", "--trace=setsockopt"]);
    if let Some(index) = rejected {
        strace.arg(format!("--inject=setsockopt:error=ENOPROTOOPT:when={}", index + 1));
    }

    let output =
        strace.arg(std::env::current_exe().unwrap()).args(["--exact", "call_over_tcp"]).output().unwrap();
    let trace = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{}{trace}", String::from_utf8_lossy(&output.stdout));
    assert_eq!(trace.contains("(INJECTED)"), rejected.is_some(), "{trace}");

    // The arguments are the socket, the level, and the option.
    let calls = trace.lines().filter(|line| line.contains("setsockopt("));
    calls.map(|call| call.split(", ").nth(2).unwrap().to_owned()).collect()
}
