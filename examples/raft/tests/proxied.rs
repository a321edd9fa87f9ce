//! Runs each node behind its own real proxy, and reloads the proxies under load. The clients' history must be
//! linearizable, and writes must continue.
#![cfg(target_os = "linux")]
#![allow(dead_code, unreachable_pub, reason = "other tests share its modules")]
#![allow(clippy::unwrap_used, reason = "a test fails by a panic")]

#[path = "faults/load.rs"]
mod load;
#[path = "simulation/operation.rs"]
mod operation;

use std::process::{Command, Stdio};
use std::sync::atomic::Ordering::Relaxed;

use common::testing::{Process, SECOND, report, without_environment};
use proxies::{Kind, PATIENCE, Proxy, keep_reloading};
use raft::Client;
use tokio::task::JoinSet;

use crate::load::Load;

const CLIENTS: u32 = 4;

#[tokio::test]
#[ignore = "slow: two minutes for each of nginx, haproxy and Traefik"]
async fn history_is_linearizable_while_proxies_reload() {
    for kind in Kind::ALL {
        check_behind_proxies(kind).await;
    }
}

async fn check_behind_proxies(kind: Kind) {
    let mut proxies = [Proxy::start(kind).await, Proxy::start(kind).await, Proxy::start(kind).await];
    let nodes: Vec<(u32, _)> = (1..).zip(proxies.iter().map(|proxy| proxy.front.address())).collect();
    let list: Vec<_> = nodes.iter().map(|(id, address)| format!("{id}={address}")).collect();
    let data = format!("{}/proxied-{kind:?}", env!("CARGO_TARGET_TMPDIR"));
    let _ = std::fs::remove_dir_all(&data);

    let start = |(id, proxy): (u32, &Proxy)| {
        let program = || without_environment(Command::new(env!("CARGO_BIN_EXE_raft")), "RAFT_");
        common::testing::founding::init(program(), format!("{data}/{id}"));

        let mut node = program();
        node.args(["serve", "--until-stdin-closes", "--id", &id.to_string(), "--nodes", &list.join(",")]);
        node.args(["--listen", &proxy.back.address(), "--data", &format!("{data}/{id}")]);
        node.stdin(Stdio::piped()).stdout(Stdio::piped());
        Process::spawn(&mut node).expect_line(&format!("listening on {}", proxy.back.address()))
    };
    let _running: Vec<_> = (1..).zip(&proxies).map(start).collect();

    let client = || Client::builder().nodes(nodes.clone());
    let patient = client().timeout(PATIENCE).build().unwrap();
    patient.put("up", "v").await.unwrap();

    let load = Load::new(CLIENTS);
    let clients: JoinSet<_> =
        (1..=CLIENTS).map(|number| load::run(client().build().unwrap(), number, load.clone())).collect();

    keep_reloading(&mut proxies).await;
    let gap = load.written.gap(load.started);

    load.done.store(true, Relaxed);
    clients.join_all().await;
    load.read_back(&patient).await;

    let history = &load.history;
    history.check().unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    assert!(gap < 10 * SECOND, "{kind:?}: no write succeeded between two reloads");

    let operations = history.len();
    let unknown = history.ambiguous();
    let figures = format!(
        "{operations} operations, {unknown} of unknown outcome, all linearizable; {gap:?} without a write"
    );
    report(&format!("{kind:?}"), &figures);
}
