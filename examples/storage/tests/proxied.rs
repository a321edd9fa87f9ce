//! Each node behind its own real proxy, which is reloaded under load: no call fails, and all are linearizable.
#![cfg(target_os = "linux")]
#![allow(unreachable_pub, clippy::unwrap_used, reason = "helpers of tests")]

mod common;
#[path = "program/history.rs"]
mod history;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ::common::testing::report;
use futures_util::future::join_all;
use gorums::Configuration;
use gorums::membership::Members;
use proxies::{Kind, Proxy, keep_reloading};
use storage::Store;
use tokio::time::sleep;

use crate::common::{Server, store};
use crate::history::{Event, Operation, is_linearizable};

const CLIENTS: u64 = 4;
const KEYS: usize = 3;

#[tokio::test]
#[ignore = "takes two minutes for each proxy"]
async fn no_call_fails_while_the_proxies_are_reloaded() {
    for kind in Kind::installed() {
        behind(kind).await;
    }
}

async fn behind(kind: Kind) {
    let mut proxies = join_all([kind; 3].map(Proxy::start)).await;
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.front.address()).collect();
    let start = |(id, proxy): (u32, &Proxy)| {
        Server::start(&[
            "--id",
            &id.to_string(),
            "--nodes",
            &addresses.join(","),
            "--listen",
            &proxy.back.address(),
        ])
    };
    let mut servers: Vec<_> = (1..).zip(&proxies).map(start).collect();
    for server in &mut servers {
        server.process.wait_for_log("3 of 3 nodes are connected");
    }
    store(&addresses).put("up", "v").await.unwrap();

    let (clock, is_done) = (Cell::new(0), Cell::new(false));
    let histories = RefCell::new([const { Vec::new() }; KEYS]);
    let tick = || clock.replace(clock.get() + 1);
    let client = async |client: u64| {
        // With the default options: retries would hide failures.
        let store =
            Store::new(Members::new(Configuration::builder().nodes(&addresses).connect().await.unwrap()));
        for step in (client * 1_000_001..).take_while(|_| !is_done.get()) {
            let (key, from) = (step as usize % KEYS, tick());
            let operation = if step % 2 == 0 {
                store.put(format!("k{key}"), step.to_string()).await.unwrap();
                Operation::Write(Some(step))
            } else {
                let value = store.get(format!("k{key}")).await.unwrap();
                Operation::Read(value.map(|value| str::from_utf8(&value).unwrap().parse().unwrap()))
            };
            histories.borrow_mut()[key].push(Event { operation, from, to: tick() });
            sleep(Duration::from_millis(30)).await;
        }
    };
    tokio::join!(join_all((0..CLIENTS).map(client)), async {
        keep_reloading(&mut proxies).await;
        is_done.set(true);
    });
    for history in histories.take() {
        assert!(history.len() > 100 && is_linearizable(&history), "{kind:?}: {history:?}");
    }
    report(&format!("{kind:?}"), &format!("{} operations, none failed, all linearizable", clock.get() / 2));
}
