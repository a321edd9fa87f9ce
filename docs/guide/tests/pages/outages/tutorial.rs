// Tests for the recipe in `first-protocol.md`.

use std::sync::Arc;

use futures_util::TryFutureExt;

use crate::first_day::register;
use crate::harness::{self, Cluster, History};

#[test]
fn tutorial_register_never_returns_stale_values() {
    harness::run(async |place| {
        let replicas: [Arc<register::Replica>; 3] = Default::default();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(register::RegisterServer::from_arc(replicas[index].clone()))
        })
        .await;

        let history = &History::default();
        let new_client = || {
            let mut client = register::Client::new(cluster.nodes.clone());
            async move |number: u64| {
                history.write(number, client.write(number.to_string())).await?;
                Ok(history.read(client.read().map_ok(|text| text.parse().unwrap())).await?)
            }
        };

        cluster.check_all_outages(new_client).await;
    });
}
