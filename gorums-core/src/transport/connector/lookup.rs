//! DNS lookups for a node's name, which may outlast a connection attempt.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use futures_util::future::BoxFuture;
use sync_wrapper::SyncWrapper;
use tokio::net::lookup_host;
use tokio::time::Instant;

/// A pending lookup. After the first poll it makes progress in the background, as the system resolver does on
/// its own thread.
type Answer = BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

/// Resolves a name for each connection attempt. If an attempt times out, the next one takes over its lookup.
pub(super) struct Lookup {
    resolver: Box<dyn Fn(String) -> Answer + Send + Sync>,
    state: State,
}

enum State {
    Idle,
    Running {
        name: String,
        since: Instant,
        answer: SyncWrapper<Answer>,
    },
    /// The current attempt has its addresses, after waiting `waited` for them.
    Answered {
        addresses: Vec<SocketAddr>,
        waited: Duration,
    },
    /// The addresses arrived too late for the last attempt, and are kept for the next one.
    Kept(Vec<SocketAddr>),
}

impl Default for Lookup {
    fn default() -> Self {
        Self::new(|name| Box::pin(async move { ask_system_resolver(&name).await }))
    }
}

impl Lookup {
    pub(super) fn new(resolver: impl Fn(String) -> Answer + Send + Sync + 'static) -> Self {
        Self { resolver: Box::new(resolver), state: State::Idle }
    }

    /// Returns the addresses for an attempt. Cancel safe: the next call resumes the lookup.
    pub(super) async fn resolve(&mut self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let since = Instant::now();
        let answer = loop {
            match &mut self.state {
                State::Running { answer, .. } => break answer.get_mut().await,
                State::Kept(addresses) => break Ok(std::mem::take(addresses)),
                State::Idle | State::Answered { .. } => {
                    let answer = SyncWrapper::new((self.resolver)(name.to_owned()));
                    self.state = State::Running { name: name.to_owned(), since, answer };
                }
            }
        };

        self.state = match &answer {
            Ok(addresses) => State::Answered { addresses: addresses.clone(), waited: since.elapsed() },
            Err(_) => State::Idle,
        };
        answer.map_err(|error| {
            io::Error::new(error.kind(), format!("the DNS lookup of {name} failed: {error}"))
        })
    }

    /// Ends an attempt that has timed out after `limit`. Returns an explanation if the lookup contributed to
    /// the timeout.
    pub(super) fn timed_out(&mut self, limit: Duration) -> Option<String> {
        match &mut self.state {
            State::Running { name, since, .. } => {
                Some(format!("the DNS lookup of {name} is still pending after {:.1?}", since.elapsed()))
            }
            State::Answered { addresses, waited } if *waited > limit / 4 => {
                let reason = format!("the DNS lookup took {waited:.1?} of that time");
                self.state = State::Kept(std::mem::take(addresses));
                Some(reason)
            }
            _ => None,
        }
    }
}

/// Resolves a `host:port` address.
pub(super) async fn ask_system_resolver(address: &str) -> io::Result<Vec<SocketAddr>> {
    // The standard library removes the brackets around a host only if it can parse the address itself, which
    // it cannot if the zone is a name.
    let Some((host, port)) = split_bracketed(address) else {
        return Ok(lookup_host(address).await?.collect());
    };

    if let Some((ip, zone)) = host.split_once('%')
        && let Ok(ip) = ip.parse::<Ipv6Addr>()
    {
        return Ok(vec![SocketAddrV6::new(ip, port, 0, interface_index(zone).await?).into()]);
    }
    Ok(lookup_host((host, port)).await?.collect())
}

/// Splits `[host]:port`, or returns `None` if the address has another form.
fn split_bracketed(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.strip_prefix('[')?.rsplit_once("]:")?;
    Some((host, port.parse().ok()?))
}

/// Returns the index of the network interface that an IPv6 zone names.
async fn interface_index(zone: &str) -> io::Result<u32> {
    if let Ok(index) = zone.parse() {
        return Ok(index);
    }

    // The resolver translates the name without asking DNS, but glibc does so only in a link-local address.
    let resolved = lookup_host((format!("fe80::%{zone}"), 0)).await;
    match resolved.ok().and_then(|mut addresses| addresses.next()) {
        Some(SocketAddr::V6(address)) if address.scope_id() != 0 => Ok(address.scope_id()),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, format!("no network interface is named `{zone}`"))),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use futures_util::FutureExt;
    use tokio::time::{sleep, timeout};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    /// Creates a resolver that answers after `millis`. The port in each answer is the lookup's sequence
    /// number.
    fn answering_after(millis: u64) -> Lookup {
        let count = AtomicU16::new(1);
        Lookup::new(move |_| {
            let address = ([127, 0, 0, 1], count.fetch_add(1, Ordering::Relaxed)).into();
            sleep(Duration::from_millis(millis)).map(move |()| Ok(vec![address])).boxed()
        })
    }

    /// Makes an attempt whose handshake takes `millis`. Returns the port, or the lookup's explanation for the
    /// timeout.
    async fn attempt(lookup: &mut Lookup, millis: u64) -> Result<u16, Option<String>> {
        let connect = async {
            let addresses = lookup.resolve("node:1").await.unwrap();
            sleep(Duration::from_millis(millis)).await;
            addresses[0].port()
        };
        timeout(LIMIT, connect).await.map_err(|_| lookup.timed_out(LIMIT))
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookup_is_reused_until_an_attempt_connects() {
        for millis in (0..9000).step_by(50) {
            let mut lookup = answering_after(millis);
            let start = Instant::now();
            let port = loop {
                match attempt(&mut lookup, 300).await {
                    Ok(port) => break port,
                    Err(reason) => assert!(reason.unwrap().contains("DNS lookup")),
                }
                assert!(start.elapsed() < Duration::from_millis(millis) + LIMIT, "{millis} ms");
            };

            assert_eq!(port, 1, "{millis} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_error_reports_lookup_duration() {
        let mut lookup = answering_after(5000);
        for seconds in [2, 4] {
            let reason = format!("the DNS lookup of node:1 is still pending after {seconds}.0s");
            assert_eq!(attempt(&mut lookup, 0).await, Err(Some(reason)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_is_repeated_once_its_result_was_tried_for_a_full_timeout() {
        let mut fast = answering_after(10);
        assert_eq!(attempt(&mut fast, 0).await, Ok(1));
        assert_eq!(attempt(&mut fast, 9000).await, Err(None));
        assert_eq!(attempt(&mut fast, 0).await, Ok(3));

        let mut slow = answering_after(1500);
        assert!(attempt(&mut slow, 9000).await.unwrap_err().is_some());
        assert_eq!(attempt(&mut slow, 9000).await, Err(None));
        assert_eq!(attempt(&mut slow, 0).await, Ok(2));
    }

    #[tokio::test]
    async fn lookup_error_names_the_host_and_keeps_its_kind() {
        let mut lookup =
            Lookup::new(|_| async { Err(io::Error::new(io::ErrorKind::NotFound, "unknown")) }.boxed());
        for _ in 0..2 {
            let error = lookup.resolve("node:1").await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
            assert_eq!(error.to_string(), "the DNS lookup of node:1 failed: unknown");
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn zone_may_be_an_interface_name_or_index() {
        // On Linux, the loopback interface always has index 1.
        let expected: SocketAddr = "[::1%1]:80".parse().unwrap();
        for address in ["[::1%lo]:80", "[::1%1]:80"] {
            assert_eq!(Lookup::default().resolve(address).await.unwrap(), [expected], "{address}");
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn error_names_an_unknown_zone() {
        let error = Lookup::default().resolve("[::1%missing0]:80").await.unwrap_err();

        assert!(error.to_string().contains("no network interface is named `missing0`"), "{error}");
    }

    #[tokio::test]
    async fn brackets_are_not_part_of_the_host() {
        for (address, expected) in [("[::1]:80", "[::1]:80"), ("[127.0.0.1]:80", "127.0.0.1:80")] {
            let expected: SocketAddr = expected.parse().unwrap();
            assert_eq!(Lookup::default().resolve(address).await.unwrap(), [expected], "{address}");
        }
    }
}
