//! Runs each node behind its own real proxy, and reloads the proxies under load. No call may fail, and the
//! history must be linearizable.
#![cfg(target_os = "linux")]
#![allow(unreachable_pub, clippy::unwrap_used, reason = "helpers of tests")]

mod common;
#[path = "program/operation.rs"]
mod operation;

use std::cell::Cell;
use std::time::Duration;

use ::common::testing::model::History;
use ::common::testing::report;
use futures_util::future::join_all;
use gorums::Configuration;
use gorums::membership::Members;
use proxies::{Kind, Proxy, keep_reloading};
use storage::Store;
use tokio::time::sleep;

use crate::common::{Server, store};
use crate::operation::{get, set};

const CLIENTS: u64 = 4;
const KEYS: u64 = 3;

#[tokio::test]
#[ignore = "slow: two minutes for each of nginx, haproxy and Traefik"]
async fn no_call_fails_while_the_proxies_are_reloaded() {
    for kind in Kind::ALL {
        run_behind_proxies(kind).await;
    }
}

async fn run_behind_proxies(kind: Kind) {
    let mut proxies = join_all([kind; 3].map(Proxy::start)).await;
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.front.address()).collect();

    let start = |(id, proxy): (u32, &Proxy)| {
        Server::start(&[
            "--id",
            &id.to_string(),
            "--nodes",
            &addresses.join(","),
            "--in-memory",
            "--listen",
            &proxy.back.address(),
        ])
    };
    let mut servers: Vec<_> = (1..).zip(&proxies).map(start).collect();

    for server in &mut servers {
        server.process.wait_for_log("3 of 3 nodes are connected");
    }
    store(&addresses).put("up", "v").await.unwrap();

    let history = History::new();
    let is_done = Cell::new(false);
    let client = async |client: u64| {
        // Use the default options, because retries would hide failures.
        let nodes = Configuration::builder().nodes(&addresses).connect().await.unwrap();
        let store = Store::new(Members::new(nodes));
        for step in (client * 1_000_001..).take_while(|_| !is_done.get()) {
            if step % 2 == 0 {
                set(&history, &store, step % KEYS, Some(step)).await.unwrap();
            } else {
                get(&history, &store, step % KEYS).await.unwrap();
            }
            sleep(Duration::from_millis(30)).await;
        }
    };

    tokio::join!(join_all((0..CLIENTS).map(client)), async {
        keep_reloading(&mut proxies).await;
        is_done.set(true);
    });

    history.check().unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    assert!(history.len() as u64 > 100 * KEYS, "{kind:?}: {history:?}");
    report(&format!("{kind:?}"), &format!("{} operations, none failed, all linearizable", history.len()));
}
