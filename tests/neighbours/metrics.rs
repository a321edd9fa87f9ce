//! Checks that the latest Prometheus exporter shows gorums metrics alongside the application's own.
//! `.ci/newest` builds and runs this program.

use std::time::Duration;

use gorums::{Configuration, Server, Status};
use metrics_exporter_prometheus::PrometheusBuilder;

#[gorums::service]
trait Echo {
    async fn echo(&self, text: String) -> Result<String, Status>;
}

impl Echo for () {
    async fn echo(&self, text: String) -> Result<String, Status> {
        Ok(text)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let exporter = PrometheusBuilder::new().install_recorder()?;
    metrics::counter!("own_total").increment(1);

    let every = Duration::from_millis(10);
    let server = Server::builder().metrics("node", every).add_service(EchoServer::new(()));
    let server = server.bind("127.0.0.1:0").await?;
    let nodes = Configuration::builder().nodes([server.local_addr()]).metrics("nodes", every);
    tokio::spawn(server.serve());
    let nodes = nodes.connect().await?;
    nodes.nodes()[0].echo("hello".to_owned()).await?;

    let expected = [
        "own_total",
        "gorums_client_calls_total{",
        "gorums_client_call_duration_seconds_count{",
        "gorums_node_connected{",
        "gorums_node_latency_seconds_count{",
        "gorums_node_requests_sent_total{",
        "gorums_server_connections{",
        "gorums_server_requests_total{",
    ];
    let is_one =
        |name: &str| exporter.render().lines().any(|line| line.starts_with(name) && line.ends_with(" 1"));
    let published = async {
        while !expected.into_iter().all(is_one) {
            tokio::time::sleep(every).await;
        }
    };

    let waited = tokio::time::timeout(Duration::from_secs(30), published).await;
    assert!(waited.is_ok(), "each of {expected:?} should be 1:\n{}", exporter.render());
    assert!(exporter.render().contains("# HELP gorums_client_calls_total Calls that have ended"));
    Ok(())
}
