//! Each key is linearizable despite failures of nodes, disks and links, and while members join and leave.
//!
//! `GORUMS_SEEDS=2000` runs that many seeds, and `GORUMS_SEED=17` one. If reads do not write back, if a change needs only the old
//! or only the new members, or if nodes accept requests of older epochs, one of the first 30 seeds fails.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use gorums::Quorum;
use gorums::membership::{Change, Members};
use gorums::testing::{Direction, Traffic};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use storage::{Error, Options, Store};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::history::{Event, Operation, Value, is_linearizable};
use crate::world::{MS, SECOND, World, address};

const FOUNDERS: u32 = 3;
const NODES: u32 = 6;
const CLIENTS: u32 = 5;
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// The time after which all faults are healed.
const HEALED: Duration = Duration::from_millis(300);

/// The events of each key, in the order in which they were seen.
#[derive(Default)]
struct History {
    events: usize,
    keys: BTreeMap<&'static str, Vec<Event>>,
}

type Shared = Arc<Mutex<History>>;

fn begin(history: &Shared) -> usize {
    let mut history = history.lock().unwrap();
    history.events += 1;
    history.events
}

fn end(history: &Shared, key: &'static str, operation: Operation, from: usize, is_certain: bool) {
    let now = begin(history);
    let event = Event { operation, from, to: if is_certain { now } else { usize::MAX } };
    history.lock().unwrap().keys.entry(key).or_default().push(event);
}

fn value_of(bytes: Option<Bytes>) -> Value {
    bytes.map(|bytes| std::str::from_utf8(&bytes).unwrap().parse().unwrap())
}

/// Runs a client until all faults are healed.
async fn client(mut store: Store, history: Shared, seed: u64, number: u32) {
    let (mut rng, begun) = (SmallRng::seed_from_u64(seed << 8 | u64::from(number)), Instant::now());
    // A scan finds a lost write of any key, but it also repairs all keys. So half of the seeds have few keys and no scans.
    let (keys, scans) = if seed.is_multiple_of(2) { (&KEYS[..], 30) } else { (&KEYS[..2], 0) };
    for step in 0.. {
        if rng.random_bool(0.05) {
            // Another client, which knows the same nodes, but not the epoch.
            let first = u64::from(number) << 32 | (step + 1) << 16;
            store = Store::numbered(Members::new(store.members().configuration()), first);
        }
        // Too small a write quorum must do no harm.
        store = store.write_quorum(if number.is_multiple_of(2) { Quorum::First } else { Quorum::Majority });
        let key = keys[rng.random_range(0..keys.len())];
        let from = begin(&history);
        let choice = rng.random_range(0..100);
        match choice {
            _ if choice < scans => {
                if let Ok(page) = store.scan("", "").await {
                    for key in KEYS {
                        let got = page.entries.iter().find(|(found, _)| found == key);
                        let got = value_of(got.map(|(_, value)| value.clone()));
                        end(&history, key, Operation::Read(got), from, true);
                    }
                }
            }
            ..65 => {
                if let Ok(got) = store.get(key).await {
                    end(&history, key, Operation::Read(value_of(got)), from, true);
                }
            }
            _ => {
                let value = (choice < 97).then(|| u64::from(number) * 10_000 + step);
                let written = match value {
                    Some(value) => store.put(key, value.to_string()).await,
                    None => store.delete(key).await,
                };
                // A write with an unambiguous error never takes effect.
                if written.as_ref().err().is_none_or(Error::is_ambiguous) {
                    end(&history, key, Operation::Write(value), from, written.is_ok());
                }
            }
        }
        if begun.elapsed() > HEALED {
            break;
        }
        sleep(MS * rng.random_range(0..3)).await;
    }
    // The nodes recover some time after the faults.
    while let Err(error) = store.get(KEYS[0]).await {
        assert!(begun.elapsed() < 30 * SECOND, "seed {seed}: all is well, and reads fail: {error}");
        sleep(10 * MS).await;
    }
    store.close().await;
}

/// Makes nodes join, leave and replace others, one after the other, and takes back some of the changes that take long.
async fn change_members(store: Store, seed: u64) -> usize {
    let (mut rng, begun, mut changes) = (SmallRng::seed_from_u64(seed << 8 | 255), Instant::now(), 0);
    while begun.elapsed() < HEALED {
        let _ = store.members().refresh().await;
        let members: Vec<_> = store.members().view().members().map(|(id, _)| id.get()).collect();
        let (old, new) = (members[rng.random_range(0..members.len())], rng.random_range(1..=NODES));
        let change = match members.len() {
            4.. => Change::leave(old),
            3 if rng.random_bool(0.2) => Change::leave(old),
            _ if members.contains(&new) => continue,
            3 if rng.random_bool(0.8) => Change::replace(old, new, address(new)),
            _ => Change::join(new, address(new)),
        };
        if store.members().change(change, MS * rng.random_range(50..200)).await.is_ok() {
            changes += 1;
        } else if rng.random() {
            let _ = store.members().change(Change::replace(new, old, address(old)), 200 * MS).await;
        }
    }
    changes
}

/// Injects faults into nodes and links, and heals all of them at the end.
async fn break_things(world: &mut World, seed: u64) {
    let (mut rng, begun) = (SmallRng::seed_from_u64(seed << 8), Instant::now());
    world.delay_requests(Some(seed));
    while begun.elapsed() < HEALED {
        let (client, node) = (rng.random_range(1..=CLIENTS), rng.random_range(1..=NODES));
        match rng.random_range(0..30) {
            0 => world.kill(node).await,
            1 => world.restart(node).await,
            2 => world.isolate(node, Traffic::Hold),
            3 => world.isolate(node, Traffic::Delay(20 * MS)),
            4 => world.link(client, node).set_both(Traffic::Drop),
            5 => world.link(client, node).set(Direction::ToClient, Traffic::Hold),
            _ => heal(world),
        }
        sleep(MS * rng.random_range(5..40)).await;
    }
    heal(world);
    world.delay_requests(None);
}

fn heal(world: &mut World) {
    for node in 1..=NODES {
        world.start_node(node);
        world.isolate(node, Traffic::Forward);
        (1..=CLIENTS).for_each(|client| world.link(client, node).set_both(Traffic::Forward));
    }
}

/// The result of a seed.
struct Outcome {
    operations: usize,
    changes: usize,
    /// The key that was not linearizable, if there is one.
    wrong: Option<String>,
}

fn run(seed: u64) -> Outcome {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let history = Shared::default();
    let changes = runtime.block_on(async {
        let options = Options { forget_every: 310 * MS, ..Options::default() };
        let mut world = World::start(FOUNDERS, options).await;
        (FOUNDERS + 1..=NODES).for_each(|node| world.start_node(node));
        let mut clients = JoinSet::new();
        let first = world.client(1);
        let changes = tokio::spawn(change_members(first.clone(), seed));
        clients.spawn(client(first, history.clone(), seed, 1));
        for number in 2..=CLIENTS {
            clients.spawn(client(world.client(number), history.clone(), seed, number));
        }
        break_things(&mut world, seed).await;
        clients.join_all().await;
        changes.await.unwrap()
    });
    let history = history.lock().unwrap();
    let wrong = history.keys.iter().find(|(_, events)| !is_linearizable(events));
    Outcome {
        operations: history.keys.values().map(Vec::len).sum(),
        changes,
        wrong: wrong.map(|(key, events)| format!("{key}: {events:#?}")),
    }
}

fn seeds(count: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text: String| text.parse::<u64>().unwrap());
    match (number("GORUMS_SEED"), number("GORUMS_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, seeds) => 1..seeds.unwrap_or(count) + 1,
    }
}

/// Runs seeds until one fails. Returns it, with the total numbers of operations and changes.
fn search(seeds: &Range<u64>) -> (Option<String>, usize, usize) {
    let (next, found) = (AtomicU64::new(0), Mutex::new((None, 0, 0)));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(seed) = seeds.clone().nth(next.fetch_add(1, Relaxed) as usize) {
                    let Outcome { operations, changes, wrong } = run(seed);
                    let mut found = found.lock().unwrap();
                    (found.1, found.2) = (found.1 + operations, found.2 + changes);
                    if let Some(wrong) = wrong {
                        found.0 = Some(format!("seed {seed}: {wrong}"));
                        next.store(u64::from(u32::MAX), Relaxed);
                    }
                }
            });
        }
    });
    found.into_inner().unwrap()
}

#[test]
fn every_key_is_linearizable() {
    let seeds = seeds(6);
    let (wrong, operations, changes) = search(&seeds);
    assert_eq!(wrong, None);
    assert!(operations > 30 * seeds.clone().count() && changes > seeds.count(), "nothing happens");
}
