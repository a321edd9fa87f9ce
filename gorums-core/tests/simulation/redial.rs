//! Checks G12: while calls need a node that is down, the stream for each order key is redialled about once
//! per second, however long the outage has lasted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use gorums::testing::sim::{self, Sim, Simulation};
use gorums::{CallOptions, Server, Status};
use tokio::time::sleep;

use crate::draw::{chance, millis, one_of};
use crate::verdict::{Reach, Verdict};
use crate::{MS, SECOND};

const REDIALLED: &str = "G12 an order key is redialled on demand";
const TOO_OFTEN: &str = "G12 redials are rare";
/// The longest pause between two dials, plus the time for one dial and the caller's next call.
const SOON: Duration = Duration::from_millis(1_300);
/// An upper bound on the number of dials before the backoff reaches one second.
const QUICK_ATTEMPTS: u32 = 20;

#[gorums_macros::service(package = "redial")]
trait Echo {
    #[rpc]
    async fn echo(&self) -> Result<(), Status>;
}

struct EchoService;

impl Echo for EchoService {
    async fn echo(&self) -> Result<(), Status> {
        Ok(())
    }
}

/// Controls whether the node accepts new streams.
#[derive(Default)]
struct Gate {
    is_closed: AtomicBool,
    refusals: AtomicU32,
}

#[test]
fn each_order_key_reconnects_within_a_second() {
    let report = Simulation::new().seeds(4).latency(MS..=MS).time_limit(600 * SECOND).run(script);
    let states = ["only a key was refused", "the main stream was refused"].map(String::from);
    Reach { from_seeds: 300, states: &states, at_least: 10, rules: &[REDIALLED, TOO_OFTEN] }.check(&report);
}

async fn script(sim: Sim) {
    let gate = Arc::<Gate>::default();
    let shared = gate.clone();
    sim.node(1, async move |host| {
        let gate = shared.clone();
        let hook = move |_| {
            let is_closed = gate.is_closed.load(Relaxed);
            gate.refusals.fetch_add(is_closed.into(), Relaxed);
            async move { if is_closed { Err(Status::unauthenticated("old token")) } else { Ok(()) } }
        };
        host.serve(Server::builder().add_service(EchoServer::new(EchoService)).on_connect(hook)).await
    });

    let has_main_stream = chance(0.6);
    let fails_over = chance(0.5);
    let outage = millis(100..=12_000);
    let key = if has_main_stream { one_of(&[1, 2]) } else { one_of(&[0, 1]) };
    let options = CallOptions::new().order_key(key).wait_for_ready(chance(0.5)).no_timeout();
    sim::note(format_args!("{has_main_stream}, {fails_over}, {outage:?}, {options:?}"));
    sim::reached(if has_main_stream { "only a key was refused" } else { "the main stream was refused" });

    let verdict = std::rc::Rc::new(std::cell::Cell::new(Verdict::default()));
    let client_verdict = verdict.clone();
    sim.client("client", async move |host| {
        let nodes = host.configuration().connect_lazy()?;
        let node = &nodes.nodes()[0];
        if has_main_stream {
            node.echo().wait_for_ready(true).await?;
        }

        gate.is_closed.store(true, Relaxed);
        let start = sim::elapsed();
        let open = async {
            sleep(outage).await;
            gate.is_closed.store(false, Relaxed);
        };
        let call = || node.echo().options(options.clone());
        let call_until_success = async {
            while if fails_over { call().failover(&nodes) } else { call() }.await.is_err() {
                sleep(50 * MS).await;
            }
        };
        tokio::join!(biased; open, call_until_success);

        let delay = sim::elapsed().saturating_sub(start + outage);
        let refusals = gate.refusals.load(Relaxed);
        let mut verdict = Verdict::default();
        if delay > SOON {
            verdict.add(REDIALLED, format_args!("the first call succeeded {delay:?} after the outage"));
        }
        if refusals > QUICK_ATTEMPTS + 2 * outage.as_secs() as u32 {
            verdict.add(TOO_OFTEN, format_args!("{refusals} streams were refused in {outage:?}"));
        }
        client_verdict.set(verdict);
        Ok(())
    });

    sim.join_clients().await;
    verdict.take().deliver(&sim);
}
