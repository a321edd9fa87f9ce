//! Mocks generated from a `.proto` file, for every call type.

use futures_util::StreamExt;
use generated::own::acme::AdminMock;
use generated::own::acme::ids::Id;
use generated::own::acme::storage::v1::entry::Part;
use generated::own::acme::storage::v1::{
    Entry, Storage, StorageClient, StorageMock, StorageNodeClient, StorageServer,
};
use gorums::testing::Cluster;
use gorums::{NodeErrorKind, Server, Status};
use prost_types::{Any, Timestamp};

fn entry(number: u64) -> Entry {
    Entry { id: Some(Id { number }), ..Entry::default() }
}

#[tokio::test(start_paused = true)]
async fn mock_supports_every_call_type() {
    let nodes = StorageMock::nodes(3);
    let configuration = nodes.configuration();
    for (number, mock) in (1..).zip(&nodes) {
        mock.read_all.replies(entry(number));
        mock.parts.replies([Part { data: vec![1] }]);
    }
    nodes[0].read.answers(|id| Ok(entry(id.number)));
    nodes[0].touch.fails(Status::aborted("no"));

    configuration.read_all(Id { number: 1 }).all().await.unwrap();
    assert_eq!(configuration.parts(entry(1)).send().count().await, 3);
    configuration.tell_all(Any::default()).all().await.unwrap();

    let node = &configuration.nodes()[0];
    assert_eq!(node.read(Id { number: 7 }).await.unwrap(), entry(7));
    assert!(node.touch(Timestamp::default()).await.is_err());
    node.tell(Part { data: vec![2] }).await.unwrap();

    nodes[0].tell.received(1).await;
    assert_eq!(nodes[0].tell.requests(), [Part { data: vec![2] }]);
    for mock in &nodes {
        mock.tell_all.received(1).await;
        assert_eq!(mock.read_all.requests(), [Id { number: 1 }]);
        assert_eq!(mock.parts.requests(), [entry(1)]);
    }

    nodes.stop(2).await;
    let error = configuration.read_all(Id { number: 1 }).all().await.unwrap_err();
    assert!(error.nodes().iter().any(|error| matches!(error.kind(), NodeErrorKind::Unavailable)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn configuration_quorum_applies_to_every_way_of_waiting() {
    let mocks = StorageMock::nodes(5);
    let nodes = mocks.configuration();
    for mock in &mocks {
        mock.read_all.replies(entry(1));
    }

    let quorums = [(nodes.all(), 5), (nodes.majority(), 3), (nodes.threshold(2), 2), (nodes.first(), 1)];
    for up in (1..=5_u32).rev() {
        for (nodes, needed) in &quorums {
            // A first call discovers which nodes are down.
            let _ = nodes.read_all(Id::default()).send().count().await;
            let results = [
                nodes.read_all(Id::default()).await.map(drop),
                nodes.read_all(Id::default()).staged(gorums::Stage::balanced()).await.map(drop),
                nodes.tell_all(Any::default()).await,
                nodes.tell_all(Any::default()).queued().await,
                nodes.tell_all(Any::default()).send(),
            ];
            let expected = if up >= *needed { Ok(()) } else { Err(*needed as usize) };
            assert_eq!(
                results.map(|result| result.map_err(|error| error.needed())),
                [expected; 5],
                "{up} up"
            );

            // An explicit terminal overrides the configuration's quorum.
            nodes.read_all(Id::default()).first().await.unwrap();
            nodes.tell_all(Any::default()).first().await.unwrap();
        }
        mocks.stop(up).await;
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Version(#[prost(uint64, tag = "1")] u64);

impl gorums::Versioned for Version {
    type Version = u64;

    fn version(&self) -> u64 {
        self.0
    }
}

#[gorums::service(mock)]
trait Versions {
    #[quorumcall]
    async fn latest(&self, ctx: &gorums::ServerContext, request: u64) -> Result<Version, Status>;
}

#[tokio::test(start_paused = true)]
async fn newest_terminal_waits_for_configuration_quorum() {
    let mocks = VersionsMock::nodes(3);
    let nodes = mocks.configuration();
    mocks[0].latest.replies(Version(1));
    mocks[1].latest.replies(Version(2));
    mocks[2].latest.hangs();
    assert_eq!(nodes.latest(0).newest().await.unwrap(), Version(2));
    assert_eq!(nodes.all().latest(0).newest().await.unwrap_err().needed(), 3);

    mocks[2].latest.replies(Version(3));
    assert_eq!(nodes.all().latest(0).newest().await.unwrap(), Version(3));
}

#[tokio::test(start_paused = true)]
#[should_panic = "got 1: [42]"]
async fn mock_timeout_panic_lists_received_requests() {
    let mocks = VersionsMock::nodes(1);
    let _ = mocks.configuration().all().latest(42).await;
    mocks[0].latest.received(2).await;
}

#[tokio::test(start_paused = true)]
async fn partial_per_set_returns_results_of_other_sets_when_one_set_hangs() {
    use gorums::quorum::{agreement, per_set};

    let mocks = VersionsMock::nodes(5);
    let nodes = mocks.configuration();
    for id in 1..=3 {
        mocks.node(id).latest.replies(Version(7));
    }
    mocks.node(4).latest.hangs();
    mocks.node(5).latest.hangs();

    let sets = [[1, 2, 4], [3, 4, 5]].map(|ids| nodes.select(ids).unwrap());
    let stage = gorums::Stage::balanced();
    let retry = gorums::Retry::up_to(2);
    for call in [nodes.latest(0), nodes.latest(0).staged(stage), nodes.latest(0).retry(retry)] {
        let rule = per_set(sets.iter().map(|set| (set.node_ids(), agreement(gorums::Quorum::Majority))));
        let results = call.decide(rule.partial()).await.unwrap();
        assert!(matches!(&results[..], [Ok(agreed), Err(_)] if agreed.value == Version(7)), "{results:?}");
        assert_eq!(nodes.pending(), 0);
    }

    let error = nodes.select([1, 13, 14]).unwrap_err();
    assert!(matches!(error, gorums::ConfigError::UnknownNodes(ids) if ids == [13, 14]));
}

/// A mock implements the server trait, so it can be passed to code that expects that trait. It can also be
/// served alongside other services.
#[tokio::test(start_paused = true)]
async fn mock_runs_in_real_server() {
    fn served(service: impl Storage) -> gorums::ServerBuilder {
        Server::builder().add_service(StorageServer::new(service))
    }

    let mock = StorageMock::default();
    let admin = AdminMock::default();
    mock.read_all.replies(entry(1));
    mock.parts.replies([Part::default()]);

    let served_mock = mock.clone();
    let served_admin = admin.clone();
    let mut cluster =
        Cluster::in_memory(1, move |_| served(served_mock.clone()).add_service(served_admin.clone())).await;

    let configuration = cluster.configuration();
    configuration.read_all(Id::default()).all().await.unwrap();
    assert_eq!(configuration.parts(entry(1)).send().count().await, 1);
    configuration.nodes()[0].tell(Part::default()).await.unwrap();

    mock.tell.received(1).await;
    assert_eq!(mock.read_all.calls(), 1);
    assert_eq!(admin.find.calls(), 0);

    drop(configuration);
    cluster.finish().await;
}
