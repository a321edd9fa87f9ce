//! Tests the ABD register.

use std::cell::Cell;

use futures_util::TryFutureExt;
use protocols::abd::{Client, RegisterClient, RegisterServer, Replica};

use crate::harness::{self, Cluster, History, LASTING_FAULTS, LONG, REQUESTS_PER_SECOND};

#[test]
fn register_stays_available_and_keeps_its_goodput() {
    harness::run_as_client(async |place| {
        let replicas: [Replica; 3] = Default::default();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(RegisterServer::new(replicas[index].clone()))
        })
        .await;

        let history = History::default();
        let latest = Cell::new(0);
        let client = || Client::new(cluster.nodes.clone());
        let write_and_read = async |number| {
            latest.set(number);
            history.write(number, client().write(number)).await?;
            Ok(history.read(client().read().map_ok(|tagged| tagged.value)).await?)
        };

        for fault in LASTING_FAULTS {
            cluster.run_then_idle(fault, 1, &write_and_read).await.assert_unaffected();

            for (_, reply) in cluster.nodes.without([1]).query(()).send().into_map().await {
                assert_eq!(reply.unwrap().value, latest.get(), "{fault:?}");
            }
        }

        let write = async |number| Ok(client().write(number).await.map(drop)?);
        let goodput = cluster.overload(REQUESTS_PER_SECOND / 2, LONG, write).await;
        assert!(goodput >= 70, "{goodput}%");
    });
}

#[test]
fn register_never_returns_stale_values() {
    harness::run(async |place| {
        let replicas: [Replica; 3] = Default::default();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(RegisterServer::new(replicas[index].clone()))
        })
        .await;

        let history = &History::default();
        let new_client = || {
            let mut client = Client::new(cluster.nodes.clone());
            async move |number| {
                history.write(number, client.write(number)).await?;
                Ok(history.read(client.read().map_ok(|tagged| tagged.value)).await?)
            }
        };

        cluster.check_all_outages(new_client).await;
    });
}
