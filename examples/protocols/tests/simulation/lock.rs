//! Checks that the lock has one holder at a time, that its tokens increase, and that a clean exit releases
//! it.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use gorums::Server;
use gorums::testing::sim::{self, File, Host, Nemesis, Sim, Simulation, chance, elapsed, reached};
use protocols::lock::{Client, Disk, Fence, Grant, Guard, LocksServer, Node};
use tokio::time::sleep;

use crate::{HEALED, MS, RECOVERY, impatient, maybe_cancel, pause};

const LEASE: Duration = Duration::from_millis(400);
/// Longer than a whole run, so that only an unlock can free the lock.
const LONG_LEASE: Duration = Duration::from_secs(3_600);
const CLIENTS: usize = 2;
const TASKS_PER_CLIENT: usize = 2;

const ACQUIRED: &str = "the lock was acquired during the faults";
const CANCELLED: &str = "a caller gave up";
const RENEWED: &str = "a lease was renewed";
const EXPIRED: &str = "the lock was taken over after its lease had expired";
const FENCED: &str = "the fence rejected a former holder";
const RESTARTED: &str = "a node restarted after a grant";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    /// The program drops the guard to unlock, but then exits without closing its client.
    ExitWithoutClose,
    /// A node forgets its grant and its token when it restarts.
    GrantNotSaved,
}

#[test]
fn lock_is_exclusive_and_tokens_increase() {
    let simulation = Simulation::new().explore().seeds(8);
    let states = [ACQUIRED, CANCELLED, RENEWED, EXPIRED, FENCED, RESTARTED];
    simulation.must_reach(states).run(async |sim| script(sim, None).await);
}

#[test]
fn clean_exit_releases_lock() {
    let simulation = Simulation::new().seeds(8);
    simulation.must_reach([CANCELLED]).run(async |sim| exit_script(sim, None).await);
}

#[test]
fn restarted_node_keeps_lease_and_token() {
    Simulation::new().seeds(2).run(async |sim| {
        let nodes = add_nodes(&sim, None);
        sim.client("client", async move |host| {
            let client = Client::new(impatient(host.configuration()).connect_lazy()?);
            let mut guard = client.try_acquire(LONG_LEASE).await?;
            let first_token = guard.token();

            sleep(HEALED).await;
            assert!(client.try_acquire(LONG_LEASE).await.is_err());

            guard.renew().await?;
            guard.release().await?;
            assert!(client.try_acquire(LONG_LEASE).await?.token() > first_token);
            Ok(())
        });

        sleep(LEASE).await;
        nodes.iter().for_each(Host::restart);
    });
}

pub async fn script(sim: Sim, bug: Option<Bug>) {
    let nodes = add_nodes(&sim, bug);
    let world = Rc::new(RefCell::new(World::default()));
    for number in 1..=CLIENTS {
        let world = world.clone();
        sim.host(format!("client{number}"), async move |host| {
            let client = Client::new(impatient(host.configuration()).connect_lazy()?);
            join_all((0..TASKS_PER_CLIENT).map(|_| compete(&client, &world))).await;
            Ok(())
        });
    }

    let changes_hands = async |what| {
        let before = world.borrow().holders;
        RECOVERY.until(what, async || world.borrow().holders >= before + 2).await;
    };

    sim.nemesis(Nemesis::during(HEALED).crash_clients()).await;
    changes_hands("the lock changes hands after the faults").await;

    // Stop each node in turn, so that every majority is used. Then restart all nodes together.
    for node in &nodes {
        node.lose_power();
        changes_hands("the lock changes hands while a node is down").await;
        node.start();
    }
    nodes.iter().for_each(Host::lose_power);
    nodes.iter().for_each(Host::start);
    changes_hands("the lock changes hands after a restart").await;
}

/// Runs short-lived programs in sequence. Each must acquire the lock on its first attempt.
pub async fn exit_script(sim: Sim, bug: Option<Bug>) {
    add_nodes(&sim, bug);
    for id in 1..=8 {
        let program = sim.client(format!("client{id}"), async move |host| {
            let client = Client::new(host.configuration().connect().await?);
            match maybe_cancel(60, client.try_acquire(LONG_LEASE)).await {
                Some(Ok(guard)) if chance(0.5) => guard.release().await?,
                Some(Ok(guard)) => drop(guard),
                Some(Err(error)) => panic!("still locked: {error:?}"),
                None => reached(CANCELLED),
            }

            if bug != Some(Bug::ExitWithoutClose) {
                client.close().await;
            }
            Ok(())
        });
        program.finished().await;
    }
}

/// The test's observations, which survive all crashes.
#[derive(Default)]
struct World {
    holders: u64,
    latest_token: u64,
    /// When the latest holder will consider its lease expired, by the simulation's clock rather than the
    /// holder's. `None` if the holder has released the lock.
    held_until: Option<Duration>,
    /// The protected resource.
    fence: Fence,
    latest_writer: u64,
}

impl World {
    fn acquired(&mut self, guard: &Guard<'_>) {
        let token = guard.token();
        assert!(token > self.latest_token, "token {token} after the previous holder's {}", self.latest_token);
        if let Some(until) = self.held_until {
            assert!(elapsed() >= until, "the previous holder has the lock until {until:?}");
            reached(EXPIRED);
        }

        sim::count(ACQUIRED, u64::from(elapsed() < HEALED));
        self.holders += 1;
        self.latest_token = token;
        self.held_until = Some(elapsed() + guard.remaining());
    }

    fn renewed(&mut self, guard: &Guard<'_>) {
        assert_eq!(guard.token(), self.latest_token, "a previous holder has renewed its lease");
        reached(RENEWED);
        self.held_until = Some(elapsed() + guard.remaining());
    }

    fn write(&mut self, token: u64) {
        let is_admitted = self.fence.admit(token).is_ok();
        assert_eq!(is_admitted, token >= self.latest_writer);

        sim::count(FENCED, u64::from(!is_admitted));
        self.latest_writer = self.latest_writer.max(token);
    }

    fn releasing(&mut self, token: u64) {
        if token == self.latest_token {
            self.held_until = None;
        }
    }
}

async fn compete(client: &Client, world: &RefCell<World>) {
    loop {
        pause(300).await;
        match maybe_cancel(60, client.try_acquire(LEASE)).await {
            Some(Ok(guard)) => hold(guard, world).await,
            Some(Err(_)) => {}
            None => reached(CANCELLED),
        }
    }
}

async fn hold(mut guard: Guard<'_>, world: &RefCell<World>) {
    world.borrow_mut().acquired(&guard);
    world.borrow_mut().write(guard.token());

    // Some holders stall beyond their lease, and then continue as if nothing had happened.
    while chance(0.5) {
        sleep(if chance(0.3) { LEASE + 200 * MS } else { 50 * MS }).await;
        if let Some(Ok(())) = maybe_cancel(30, guard.renew()).await {
            world.borrow_mut().renewed(&guard);
        }
        world.borrow_mut().write(guard.token());
    }

    world.borrow_mut().releasing(guard.token());
    if chance(0.5) {
        maybe_cancel(30, guard.release()).await;
    }
}

fn add_nodes(sim: &Sim, bug: Option<Bug>) -> [Host; 3] {
    [1, 2, 3].map(|id| {
        let is_set_up = Cell::new(false);
        sim.node(id, async move |host| {
            let mut disk = SimDisk { file: host.file("grant"), bug };
            let saved = disk.load()?;
            sim::count(RESTARTED, u64::from(saved.is_some_and(|grant| grant.token > 0)));

            // The operator repeats the setup if a crash has interrupted it.
            let node =
                if saved.is_some() || is_set_up.get() { Node::open(disk)? } else { Node::create(disk)? };
            is_set_up.set(true);
            host.serve(Server::builder().add_service(LocksServer::new(node))).await
        })
    })
}

struct SimDisk {
    file: File,
    bug: Option<Bug>,
}

impl Disk for SimDisk {
    fn load(&mut self) -> io::Result<Option<Grant>> {
        let bytes = self.file.read()?;
        Ok((!bytes.is_empty()).then(|| postcard::from_bytes(&bytes).unwrap()))
    }

    fn save(&mut self, grant: Grant) -> io::Result<()> {
        if self.bug != Some(Bug::GrantNotSaved) || grant.token == 0 {
            self.file.replace(&postcard::to_vec(&grant).unwrap())?;
        }
        self.file.sync_blocking()
    }
}
