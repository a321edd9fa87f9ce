//! A program on `gorums-openraft`: with `Groups`, and with a transport of its own.

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::sync::Arc;

use futures_util::Stream;
use gorums::{CallOptions, NodeError, Server, ServerContext, testing};
use gorums_openraft::{
    Call, Client, GroupId, GroupTransport, Groups, Lane, Network, SnapshotData, Transport, in_turn, rpc_error,
};
use openraft::errors::{RPCError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::EntryOf;
use openraft::{BasicNode, Raft, RaftNetworkFactory, ServerState};

use crate::store::{Snapshot, Store, Types, Vote};
use crate::{MINUTE, Outcome};

const GROUP: GroupId = 7;

#[tokio::test(start_paused = true)]
async fn a_group_replicates() -> Outcome {
    let (network, mut nodes) = (testing::Network::new(), Vec::new());
    let members = BTreeMap::from([1, 2].map(|id| (id, BasicNode::new(format!("node{id}:1")))));
    for (id, member) in &members {
        let (connector, store) = (network.clone(), Store::default());
        let groups = Groups::with_connections(
            |node: &BasicNode| node.addr.clone(),
            move |builder| builder.connector(connector.clone()),
        );
        let own: Network<Types, GroupTransport<Types, Vec<u8>>> =
            groups.network(GROUP).append_timeout(MINUTE);
        let raft = Raft::new(*id, Arc::default(), own, store.clone(), store.clone()).await?;
        assert!(groups.insert(GROUP, raft.clone()).is_none());
        assert!(groups.clone().insert_with(GROUP, raft, ()).is_some());
        let server = Server::builder().add_service(groups.service());
        tokio::spawn(server.serve_with_incoming(network.listen(&member.addr)));
        nodes.push((groups, store));
    }
    let leader: Raft<Types, Store> = nodes[0].0.get(GROUP).unwrap();
    leader.initialize(members).await?;
    leader.wait(Some(MINUTE)).state(ServerState::Leader, "elected").await?;
    leader.wait(Some(MINUTE)).applied_index_at_least(Some(1), "ready").await?;
    let index = leader.client_write("value".to_owned()).await?.log_id.index;
    let follower = nodes[1].0.get(GROUP).unwrap();
    follower.wait(Some(MINUTE)).applied_index_at_least(Some(index), "applied").await?;
    assert_eq!(nodes[1].1.value(), b"value");
    assert!(nodes[1].0.remove(GROUP).is_some());
    assert!(Groups::<Types, Store>::new(|node| node.addr.clone()).get(GROUP).is_none());
    Ok(())
}

/// Grants every vote, and accepts every append.
struct Agreeable;

type Answer<T> = Result<T, RPCError<Types>>;

impl Transport<Types> for Agreeable {
    type SnapshotData = Vec<u8>;

    fn entry_size(&self, _: &EntryOf<Types>) -> usize {
        1
    }
    async fn append(
        &self,
        _: AppendEntriesRequest<Types>,
        call: Call,
    ) -> Answer<AppendEntriesResponse<Types>> {
        assert_eq!((call.lane, call.timeout), (Lane::Log, MINUTE));
        Ok(AppendEntriesResponse::Success)
    }
    async fn vote(&self, request: VoteRequest<Types>, call: Call) -> Answer<VoteResponse<Types>> {
        let _: CallOptions = call.options();
        Ok(VoteResponse::new(request.vote, None, call.lane == Lane::Control))
    }
    async fn pre_vote(&self, request: VoteRequest<Types>, call: Call) -> Answer<VoteResponse<Types>> {
        self.vote(request, call).await
    }
    async fn transfer_leader(
        &self,
        _: TransferLeaderRequest<Types>,
        _: Call,
    ) -> Answer<TransferLeaderResponse<Types>> {
        Err(Unreachable::from_string("no").into())
    }
    async fn snapshot(&self, vote: Vote, _: Snapshot, _: Call) -> Answer<SnapshotResponse<Types>> {
        Ok(SnapshotResponse::new(vote))
    }
}

#[tokio::test(start_paused = true)]
async fn a_transport_of_its_own() -> Outcome {
    let mut network = Network::new(|_: &u64, _: &BasicNode| Ok(Agreeable)).append_timeout(MINUTE);
    let mut client: Client<Types, Agreeable> = network.new_client(2, &BasicNode::default()).await;
    let (vote, option) = (Vote::new_committed(1, 1), || RPCOption::new(MINUTE));
    assert!(client.vote(VoteRequest::new(vote, None), option()).await?.vote_granted);
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
    assert!(client.append_entries(append, option()).await?.is_success());
    assert_eq!([Lane::Control, Lane::Log, Lane::Snapshot].map(Lane::order_key), [0, 1, 2]);
    let _: fn(&NodeError) -> RPCError<Types> = rpc_error;
    let _ = async |ctx: &ServerContext| -> u8 { in_turn(ctx, async { 1 }).await };
    Ok(())
}

struct Prefixed(Vec<u8>);

impl SnapshotData for Prefixed {
    type Destination = u8;

    fn into_chunks(self) -> impl Stream<Item = io::Result<prost::bytes::Bytes>> + Send + 'static {
        SnapshotData::into_chunks(self.0)
    }

    async fn from_chunks(
        prefix: &u8,
        chunks: impl Stream<Item = io::Result<prost::bytes::Bytes>> + Send,
    ) -> io::Result<Self> {
        Ok(Self([vec![*prefix], Vec::from_chunks(&(), chunks).await?].concat()))
    }
}

#[tokio::test]
async fn snapshot_data_of_its_own() -> Outcome {
    let received = Cursor::<Prefixed>::from_chunks(&1, Prefixed(vec![2]).into_chunks()).await?;
    assert_eq!(received.into_inner().0, [1, 2]);
    Ok(())
}
