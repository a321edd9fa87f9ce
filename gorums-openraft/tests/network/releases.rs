//! Checks that the current client and server exchange the same bytes as the last release did, according to
//! the recording in `tests/releases`.
//!
//! To record a release, run this at its commit: `GORUMS_RELEASE=<release> cargo test record -- --ignored`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::fs;
use std::sync::{Arc, Mutex};

use futures_util::{TryStreamExt, stream};
use gorums::codegen::postcard;
use gorums::testing::Network;
use gorums::{CallType, Configuration, Method, Methods, Node, NodeTarget, Server, Service, UploadMethod};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use openraft::{EntryPayload, Membership, RaftNetworkFactory, SnapshotMeta, StoredMembership};
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::SECOND;
use crate::cluster::{CLUSTER, Groups, Replica, config, member};
use crate::pipeline::log_id;
use crate::store::{Entry, Snapshot, Store, Vote};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases");

#[tokio::test(start_paused = true)]
async fn wire_format_matches_last_release() {
    let files: Vec<_> = fs::read_dir(RECORDED).unwrap().map(|file| file.unwrap().path()).collect();
    assert!(!files.is_empty());
    for file in files {
        assert_eq!(conversation().await, fs::read_to_string(&file).unwrap(), "{}", file.display());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "writes the recording of a new release"]
async fn record() {
    let release = std::env::var("GORUMS_RELEASE").expect("GORUMS_RELEASE must name the release");
    let mut file = fs::File::create_new(format!("{RECORDED}/{release}.txt")).unwrap();
    std::io::Write::write_all(&mut file, conversation().await.as_bytes()).unwrap();
}

/// Sends each kind of request, triggers each kind of reply, and returns a transcript of the bytes. Do not
/// change the exchange, because the recordings depend on it.
async fn conversation() -> String {
    let network = Network::new();
    let serving = Groups::new(CLUSTER, |node| node.addr.clone());
    let transcript = serve_as_release(&network, 2, &serving);
    let replica = Replica::start(&serving, 7, 2, config(), Store::default()).await;
    let calling =
        Groups::with_connections(CLUSTER, |node| node.addr.clone(), move |b| b.connector(network.clone()));
    let mut client = calling.network(7).new_client(2, &member(2)).await;
    let option = || RPCOption::new(SECOND);

    let leader = Vote::new_committed(1, 1);
    let nodes = BTreeMap::from([1, 2].map(|id| (id, member(id))));
    let members = Membership::new(vec![BTreeSet::from([1])], nodes).unwrap();
    let append = |prev_log_id, entries| AppendEntriesRequest {
        vote: leader,
        prev_log_id,
        entries,
        leader_commit: Some(log_id(2)),
    };
    let payloads = [
        EntryPayload::Membership(members.clone()),
        EntryPayload::Blank,
        EntryPayload::Normal("grüße".into()),
    ];
    let entries = (0..).zip(payloads).map(|(index, payload)| Entry { log_id: log_id(index), payload });

    assert!(client.append_entries(append(None, entries.collect()), option()).await.unwrap().is_ok());
    replica.applied(2).await;
    assert_eq!(replica.store.value(), "grüße");
    let rejected = client.append_entries(append(Some(log_id(8)), vec![]), option()).await.unwrap();
    assert!(matches!(rejected, Err(AppendError::Conflict { .. })));

    let last_membership = StoredMembership::new(Some(log_id(0)), members);
    let meta = SnapshotMeta { last_log_id: Some(log_id(300)), last_membership };
    let snapshot = Snapshot { meta, snapshot: "state".into() };
    client.full_snapshot(leader, snapshot, std::future::pending(), option()).await.unwrap();
    assert_eq!(replica.store.value(), "state");

    let transfer = TransferLeaderRequest::new(leader, 3, Some(log_id(300)));
    client.transfer_leader(transfer, option()).await.unwrap().unwrap();
    tokio::time::sleep(9 * SECOND).await;

    let vote = |last| VoteRequest::new(Vote::new(3, 3), Some(log_id(last)));
    assert!(client.pre_vote(vote(300), option()).await.unwrap().vote_granted);
    assert!(!client.vote(vote(5), option()).await.unwrap().vote_granted);
    assert!(client.vote(vote(300), option()).await.unwrap().vote_granted);
    assert!(client.append_entries(append(None, vec![]), option()).await.unwrap().is_err());

    std::mem::take(&mut transcript.lock().unwrap())
}

/// Serves `groups` at the address of member `id` through a relay that has only the recorded methods. Returns
/// the relay's message transcript.
fn serve_as_release(network: &Network, id: u64, groups: &Groups) -> Arc<Mutex<String>> {
    let inner = format!("inner{id}:1");
    tokio::spawn(Server::builder().add_service(groups.service()).serve_with_incoming(network.listen(&inner)));

    let backend = Configuration::builder().nodes([inner]).connector(network.clone()).connect_lazy().unwrap();
    let transcript = Arc::<Mutex<String>>::default();
    let relay = Relay { node: backend.nodes()[0].clone(), transcript: transcript.clone() };

    tokio::spawn(Server::builder().add_service(relay).serve_with_incoming(network.listen(member(id).addr)));
    transcript
}

static RPCS: [Method<Raw, Raw>; 4] = [
    Method::postcard("openraft.Raft.Append", CallType::Rpc),
    Method::postcard("openraft.Raft.Vote", CallType::Rpc),
    Method::postcard("openraft.Raft.PreVote", CallType::Rpc),
    Method::postcard("openraft.Raft.TransferLeader", CallType::Rpc),
];
static SNAPSHOT: UploadMethod<Raw, Raw> =
    UploadMethod::with_codecs("openraft.Raft.Snapshot", CallType::Upload, postcard(), postcard());

/// Forwards messages to a node without decoding them.
struct Relay {
    node: Node,
    transcript: Arc<Mutex<String>>,
}

impl Relay {
    /// Appends `message` to the transcript in hex, and returns it unchanged.
    fn note(&self, label: &str, message: Raw) -> Raw {
        let mut transcript = self.transcript.lock().unwrap();
        write!(transcript, "{label} ").unwrap();
        message.0.iter().for_each(|byte| write!(transcript, "{byte:02x}").unwrap());
        transcript.push('\n');
        message
    }
}

impl Service for Relay {
    const NAME: &'static str = "openraft.Raft";

    fn register(self, methods: &mut Methods) {
        let relay = Arc::new(self);
        for method in &RPCS {
            methods.two_way(method, &relay, move |relay, _, request| async move {
                let request = relay.note(method.name(), request);
                Ok(relay.note("  reply", NodeTarget::rpc(&relay.node, method, request).await?))
            });
        }
        methods.upload(&SNAPSHOT, &relay, |relay, _, parts| async move {
            let parts = parts.into_stream().map_ok(|part| relay.note(SNAPSHOT.name(), part));
            let parts = stream::iter(parts.try_collect::<Vec<_>>().await?);
            Ok(relay.note("  reply", NodeTarget::upload(&relay.node, &SNAPSHOT, parts).await?))
        });
    }
}

/// An undecoded message. postcard writes a tuple without a length prefix, so these are exactly the bytes on
/// the wire.
#[derive(Clone)]
struct Raw(Vec<u8>);

impl Serialize for Raw {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|byte| tuple.serialize_element(byte))?;
        tuple.end()
    }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(usize::MAX, Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Raw {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any bytes")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut bytes: A) -> Result<Self, A::Error> {
        while let Ok(Some(byte)) = bytes.next_element() {
            self.0.push(byte);
        }
        Ok(self)
    }
}
