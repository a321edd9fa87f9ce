//! Detects problems with a node's disk, certificate and clock, for the `status` command.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use der::DateTime;
use futures_util::future::join_all;
use gorums::{Configuration, ConfigurationBuilder, Node, NodeError, NodeErrorKind, Service, Status};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Tls;
use crate::errors::{describe, one_line};
use crate::init::Setup;
use crate::monitor::Monitor;
use crate::tls::Condition;

/// The largest clock offset that is not reported. NTP keeps clocks far closer than this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often a persistent problem is logged again.
const REPEAT_EVERY: Duration = Duration::from_secs(60);

/// Reports the problems that a node has found.
#[gorums::service(package = "programs")]
trait Diagnosis {
    #[rpc]
    async fn diagnose(&self, request: ()) -> Result<Findings, Status>;
}

#[derive(Clone, PartialEq, prost::Message)]
struct Findings {
    #[prost(string, repeated, tag = "1")]
    problems: Vec<String>,
    /// The node's wall-clock time, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    time_ms: u64,
}

/// The checks that a node runs on its own machine.
#[derive(Clone, Debug)]
pub struct Checks {
    disk: Monitor,
    setup: Setup,
    tls: Option<watch::Receiver<Condition>>,
}

impl Checks {
    /// Creates the checks. They follow certificate renewals if `tls` is [watched](Tls::watch_as).
    pub fn new(disk: &Monitor, setup: &Setup, tls: Option<&Tls>) -> Self {
        Self { disk: disk.clone(), setup: setup.clone(), tls: tls.map(Tls::condition) }
    }

    /// Returns the service that [`problems`] queries.
    pub fn service(&self) -> impl Service + use<> {
        DiagnosisServer::new(self.clone())
    }

    /// Logs warnings about slow syncs and certificate validity until the future is dropped. The [`Monitor`]
    /// logs other disk problems, and [`Tls`] logs rejected files.
    pub async fn log(&self) -> Infallible {
        loop {
            let mut pause = CHECK_EVERY;
            for problem in self.disk.slow_sync().into_iter().chain(self.certificate_problem()) {
                tracing::warn!("{problem}");
                pause = REPEAT_EVERY;
            }
            sleep(pause).await;
        }
    }

    /// Checks that peers with the same CA file would accept the certificate in use. A node that fails this
    /// check must not be ready, or a rolling restart would carry the mistake to the next node.
    ///
    /// # Errors
    ///
    /// Returns the reason why the node is not ready.
    pub fn check_tls(&self) -> Result<(), String> {
        let Condition { validity, flaw, needs_check, .. } = self.tls_condition();
        if let Some(flaw) = flaw {
            return Err(flaw);
        }
        if needs_check {
            return Err("the node is still checking its TLS files".to_owned());
        }
        validity.map_or(Ok(()), |validity| validity.check_expiry(now()))
    }

    /// Returns the TLS metrics in the `OpenMetrics` text format, without the `# EOF` marker. The result is
    /// empty without TLS.
    pub fn metrics(&self, prefix: &str) -> String {
        let Condition { validity, flaw, rejection, .. } = self.tls_condition();
        let Some(validity) = validity else { return String::new() };
        let seconds = |time: DateTime| time.unix_duration().as_secs();

        let gauges = [
            (
                "certificate_expiry_timestamp_seconds",
                "When the node's certificate or its CA expires.",
                seconds(validity.not_after),
            ),
            (
                "chain_expiry_timestamp_seconds",
                "When peers start to reject the node's certificate.",
                seconds(validity.accepted_until),
            ),
            (
                "tls_files_rejected",
                "1 if the node has rejected its new TLS files, or started with files that peers reject.",
                u64::from(rejection.is_some() || flaw.is_some()),
            ),
        ];
        let encode = |(name, help, value)| {
            let name = format!("{prefix}_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}\n")
        };
        gauges.map(encode).concat()
    }

    fn certificate_problem(&self) -> Option<String> {
        self.tls_condition().validity?.problem(now())
    }

    fn tls_condition(&self) -> Condition {
        self.tls.as_ref().map_or_default(|condition| condition.borrow().clone())
    }
}

impl Diagnosis for Checks {
    async fn diagnose(&self, (): ()) -> Result<Findings, Status> {
        let Condition { flaw, rejection, .. } = self.tls_condition();
        let mut problems = self.disk.problems();
        problems.extend(
            [self.setup.check().err(), self.certificate_problem(), flaw, rejection].into_iter().flatten(),
        );

        Ok(Findings { problems, time_ms: now().as_millis() as u64 })
    }
}

/// Asks each node for its problems. Nodes that do not answer are omitted.
pub async fn problems(nodes: &Configuration) -> BTreeMap<u32, Vec<String>> {
    let answers = join_all(nodes.iter().map(query_node)).await;
    answers.into_iter().flatten().collect()
}

/// Connects to the nodes, if there are any, and returns a line for each of their problems.
pub async fn report(
    connections: ConfigurationBuilder,
    nodes: Vec<(u32, String)>,
    timeout: Duration,
) -> Vec<String> {
    let Ok(nodes) = connections.timeout(timeout).node_map(nodes).connect_lazy() else { return Vec::new() };
    lines(&problems(&nodes).await).collect()
}

/// Formats each problem as a line that starts with its node's id.
pub fn lines(problems: &BTreeMap<u32, Vec<String>>) -> impl Iterator<Item = String> {
    problems
        .iter()
        .flat_map(|(id, problems)| problems.iter().map(move |problem| format!("node {id}: {problem}")))
}

async fn query_node(node: &Node) -> Option<(u32, Vec<String>)> {
    let sent = now();
    let Findings { problems, time_ms } = node.diagnose(()).await.ok()?;
    let clock = clock_problem(Duration::from_millis(time_ms), sent..=now());

    let problems = problems.iter().map(|problem| one_line(problem)).chain(clock).collect();
    Some((node.id().get(), problems))
}

/// Describes the offset of a remote clock, if it is too large. The clock was read at some point during
/// `call`, so the offset is measured from the nearer end of that interval. A slow call therefore never makes
/// the clock look wrong.
fn clock_problem(reading: Duration, call: RangeInclusive<Duration>) -> Option<String> {
    let ahead = reading.saturating_sub(*call.end());
    let behind = call.start().saturating_sub(reading);
    let (offset, direction) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    (offset > CLOCK_TOLERANCE)
        .then(|| format!("the clock is {:.1} s {direction} that of this machine", offset.as_secs_f64()))
}

/// Describes why a call to a node failed, without naming the node.
pub fn cause(error: &NodeError) -> String {
    match (error.kind(), error.source()) {
        (NodeErrorKind::Status(status), _) => one_line(status.message()),
        (NodeErrorKind::Unavailable, Some(source)) => format!("no connection: {}", describe(source)),
        (kind, Some(source)) => one_line(&format!("{kind}: {}", describe(source))),
        (kind, None) => one_line(&kind.to_string()),
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_excludes_call_duration() {
        let at = Duration::from_secs;
        let problem = |reading| clock_problem(at(reading), at(100)..=at(110));

        assert_eq!([99, 105, 111].map(problem), [None, None, None]);
        assert_eq!(problem(70).unwrap(), "the clock is 30.0 s behind that of this machine");
        assert_eq!(problem(112).unwrap(), "the clock is 2.0 s ahead of that of this machine");
    }
}
