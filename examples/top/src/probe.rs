//! Calls a method on each node at a fixed rate.

use std::time::Duration;

use gorums::codegen::{CallType, Method, NodeTarget};
use gorums::{Configuration, Node};
use tokio::runtime::Runtime;
use tokio::time::{MissedTickBehavior, interval};

/// Starts calling `method` on each node `rate` times per second, until the configuration is closed.
pub(crate) fn start(runtime: &Runtime, configuration: &Configuration, method: &str, rate: u32) {
    // A `Method` is normally a static, but this one is known only at run time, so leak it. This happens only
    // once per process.
    let name: &'static str = Box::leak(method.to_owned().into_boxed_str());
    let method: &'static Method<(), ()> = Box::leak(Box::new(Method::prost(name, CallType::Rpc)));

    for node in configuration {
        runtime.spawn(call(node.clone(), method, Duration::from_secs(1) / rate));
    }
}

async fn call(node: Node, method: &'static Method<(), ()>, every: Duration) {
    let mut ticks = interval(every);
    // Skip missed ticks, instead of catching up with a burst of calls.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while node.state() != gorums::NodeState::Closed {
        ticks.tick().await;
        let reply = NodeTarget::rpc(&node, method, ()).send();
        // Do not wait for the reply. The outcome shows up in the node's counters.
        tokio::spawn(reply);
    }
}
