//! Tests a node that hangs behind a proxy, which is then reloaded with a different backend.

use std::sync::Arc;
use std::time::Duration;

use gorums_core::testing::{Network, Traffic};
use gorums_core::{Configuration, NodeTarget, Server};

use crate::route::{Front, Route};
use crate::service::{IDEMPOTENT, Tag, Tags};
use crate::world::Role;

#[tokio::test(start_paused = true)]
#[ignore = "slow: tries every combination"]
async fn client_abandons_hung_backend_after_goaway() {
    let network = Network::new();
    let [old, _] = [1, 2].map(|node| {
        let listener = network.listen(format!("node:{node}"));
        let faults = listener.faults();
        let service = Tags { node, role: Role::Client, journal: Arc::default() };
        // Make the server's keepalive too slow to matter, so that the client has to end the stream itself.
        let server = Server::builder().keepalive(Duration::from_secs(3600), Duration::from_secs(3600));
        tokio::spawn(server.add_service(service).serve_with_incoming(listener));
        faults
    });

    let front = Front::new(Route::Splitting, &network, "node:1");
    let route = front.clone();
    let client =
        Configuration::builder().nodes(["front:1"]).connector(move |_: Arc<str>| route.clone().connect());
    let nodes = client.timeout(Duration::from_secs(30)).connect().await.unwrap();

    let ask =
        async |key| NodeTarget::rpc(&nodes.nodes()[0], &IDEMPOTENT, Tag::default()).order_key(key).await;
    let answering = async || tokio::try_join!(ask(0), ask(1)).map(|(main, other)| [main.node, other.node]);
    assert_eq!(answering().await.unwrap(), [1, 1]);

    old.set_both(Traffic::Hold);
    front.redirect("node:2");
    assert_eq!(answering().await.unwrap(), [2, 2]);
}
