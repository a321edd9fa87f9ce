//! The steps that the client and server perform, both for recording and for replay. You may add steps, but do
//! not change existing ones.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums_core::codegen::prost;
use gorums_core::{
    CallType, ClusterId, Code, Configuration, MetadataMap, Method, Methods, Node, NodeError, NodeId,
    NodeTarget, QuorumTarget, Server, ServerContext, ServerHandle, Service, Status, System, UploadMethod,
};
use tokio::io::DuplexStream;
use tokio::time::{sleep, timeout};

/// The name and steps of each conversation. Every conversation uses a single connection.
pub const CONVERSATIONS: [(&str, &str); 7] = [
    ("client", "connect rpc quorum error metadata one-way streaming cancel order-key long close"),
    ("without-lean-frames", "connect rpc streaming order-key close"),
    ("callbacks", "connect call-back order-key-call-back close"),
    ("member", "connect call-back order-key-call-back shutdown"),
    ("refused", "refusal"),
    ("identified", "connect identity rpc order-key close"),
    ("uploads", "connect upload empty-upload broken-upload refused-upload close"),
];

const ASK: Method<String, String> = Method::prost("old.Talk.Ask", CallType::QuorumCall);
const TELL: Method<String, ()> = Method::prost("old.Talk.Tell", CallType::Multicast);
const SPELL: Method<String, String> = Method::prost("old.Talk.Spell", CallType::StreamingQuorumCall);
const JOIN: UploadMethod<String, String> =
    UploadMethod::with_codecs("old.Talk.Join", CallType::Upload, prost(), prost());
const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

pub fn server(conversation: &str, io: DuplexStream) -> ServerHandle {
    let server = Server::builder().add_service(Talk::default());
    let server = match conversation {
        "without-lean-frames" => server.lean_frames(false),
        "member" => server.membership(1, [1, 2]).unwrap(),
        "identified" => server.node_id(NodeId::new(1).unwrap()).cluster_id(CLUSTER),
        "refused" => server.on_connect(|_| async { Err(Status::permission_denied("not for you")) }),
        _ => server,
    };

    let server = server.with_incoming(stream::iter([Ok(io)]).chain(stream::pending()));
    let handle = server.handle();
    tokio::spawn(server.serve());
    handle
}

pub async fn server_step(server: &ServerHandle, step: &str) {
    if step == "shutdown" {
        server.shutdown().await;
    }
}

pub struct Client {
    nodes: Configuration,
    system: Option<System>,
}

impl Client {
    pub fn new(conversation: &str, io: DuplexStream) -> Self {
        let io = Mutex::new(Some(io));
        let connector = move |_| {
            let io = io.lock().unwrap().take();
            async { if let Some(io) = io { Ok(io) } else { std::future::pending().await } }
        };
        let mut builder = Configuration::builder().connector(connector).metadata(metadata("connection"));

        if conversation == "member" {
            let system = System::builder().own(2).nodes(["node:1", "node:2"]).configuration(builder);
            let system = system.with_incoming(stream::pending::<io::Result<DuplexStream>>()).unwrap();
            let system = system.add_service(Talk::default()).serve();
            return Self { nodes: system.configuration().clone(), system: Some(system) };
        }

        if conversation == "callbacks" {
            builder = builder.serve_callbacks(Talk::default());
        }
        if conversation == "identified" {
            builder = builder.cluster_id(CLUSTER);
        }
        Self { nodes: builder.node(1, "node:1").connect_lazy().unwrap(), system: None }
    }

    pub async fn step(&self, step: &str) {
        let nodes = &self.nodes;
        let node = nodes.node(1).unwrap();
        let ask = |text: &str| NodeTarget::rpc(node, &ASK, text.to_owned());
        let called_back = if self.system.is_some() { "hello from 2" } else { "hello from 1048576" };

        match step {
            "connect" => nodes.wait_connected().await.unwrap(),
            "rpc" => assert_eq!(ask("hello").await.unwrap(), "hello"),
            "quorum" => assert_eq!(
                QuorumTarget::quorum_call(nodes, &ASK, String::new()).majority().await.unwrap(),
                ""
            ),
            "error" => {
                let error = ask("fail").await.unwrap_err();
                let status = error.status().unwrap();
                assert_eq!(status.code(), Code::NotFound);
                assert_eq!(status.message(), "no such thing");
            }
            "metadata" => {
                let call = ask("context").metadata(metadata("call")).timeout(Duration::from_secs(42));
                assert_eq!(call.await.unwrap(), "connection, call, 42 s");
            }
            "one-way" => {
                NodeTarget::unicast(node, &TELL, "one".into()).send().unwrap();
                QuorumTarget::multicast(nodes, &TELL, "all".into()).send().unwrap();
                assert_eq!(ask("notes").await.unwrap(), "one all");
            }
            "streaming" => {
                let letters = QuorumTarget::streaming_call(nodes, &SPELL, "abc".into()).send();
                assert_eq!(
                    letters.map(|reply| reply.result.unwrap()).collect::<Vec<_>>().await,
                    ["a", "b", "c"]
                );
            }
            "cancel" => {
                timeout(Duration::from_millis(20), ask("hang")).await.unwrap_err();
                assert_eq!(ask("notes").await.unwrap(), "cancelled");
            }
            // Together, these messages exceed the window, so each end needs credit from the other.
            "long" => {
                for long in ["x", "y", "z"].map(|letter| letter.repeat(3 << 19)) {
                    assert!(ask(&long).await.unwrap() == long, "the reply differs");
                }
            }
            "call-back" => assert_eq!(ask("call back").await.unwrap(), called_back),
            "order-key" => assert_eq!(ask("hello").order_key(7).await.unwrap(), "hello"),
            "order-key-call-back" => assert_eq!(ask("call back").order_key(7).await.unwrap(), called_back),
            "refusal" => {
                // A release may report the node as connected until the rejection arrives.
                let _ = timeout(Duration::from_millis(1), nodes.wait_connected()).await;
                assert!(node.states().any(|_| async { node.connect_error().is_some() }).await);
                let error = node.connect_error().unwrap().to_string();
                assert!(error.contains("not for you"), "{error}");
            }
            "identity" => {
                let identity = node.identity().unwrap();
                assert_eq!(identity.node_id(), NodeId::new(1));
                assert_eq!(identity.cluster_id(), Some(CLUSTER));
            }
            "upload" => assert_eq!(join(node, &["a", "", "bc"]).await.unwrap(), "abc"),
            "empty-upload" => assert_eq!(join(node, &[]).await.unwrap(), ""),
            "broken-upload" => {
                join(node, &["a", "break"]).await.unwrap_err();
                sleep(Duration::from_millis(10)).await;
                assert_eq!(ask("notes").await.unwrap(), "broken");
            }
            "refused-upload" => {
                let error = join(node, &["a", "fail", "wait"]).await.unwrap_err();
                assert_eq!(error.status().unwrap().code(), Code::NotFound);
            }
            "close" => nodes.close().await,
            "shutdown" => assert!(node.states().any(|_| async { !node.is_connected() }).await),
            _ => panic!("unknown step {step}"),
        }
    }
}

/// Uploads `words`. The source fails when it reaches "break", and hangs when it reaches "wait".
async fn join(node: &Node, words: &'static [&str]) -> Result<String, NodeError> {
    let words = stream::iter(words).then(async |word| match *word {
        "break" => {
            sleep(Duration::from_millis(10)).await;
            Err(io::Error::other("the source broke"))
        }
        "wait" => std::future::pending().await,
        word => Ok(word.to_owned()),
    });
    NodeTarget::upload(node, &JOIN, words).no_timeout().await
}

fn metadata(value: &str) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("of", value.parse().unwrap());
    metadata
}

#[derive(Default)]
struct Talk {
    notes: Mutex<Vec<String>>,
}

impl Talk {
    async fn ask(&self, ctx: &ServerContext, request: String) -> Result<String, Status> {
        match request.as_str() {
            "fail" => Err(Status::not_found("no such thing")),
            "notes" => Ok(std::mem::take(&mut *self.notes.lock().unwrap()).join(" ")),
            "context" => {
                let [connection, call] = [ctx.connection_metadata(), ctx.metadata()]
                    .map(|map| map.get("of").unwrap().to_str().unwrap());
                Ok(format!("{connection}, {call}, {:.0} s", ctx.remaining().unwrap().as_secs_f64()))
            }
            "hang" => {
                ctx.cancelled().await;
                self.notes.lock().unwrap().push("cancelled".into());
                Err(Status::cancelled("given up"))
            }
            "call back" => {
                let reply = NodeTarget::rpc(ctx.caller().unwrap(), &ASK, "hello".into())
                    .timeout(Duration::from_secs(2))
                    .await?;
                Ok(format!("{reply} from {}", ctx.peer_id().map_or(0, NodeId::get)))
            }
            _ => Ok(request),
        }
    }
}

impl Service for Talk {
    const NAME: &'static str = "old.Talk";

    fn register(self, methods: &mut Methods) {
        let talk = Arc::new(self);
        methods.two_way(&ASK, &talk, |talk, ctx, request| async move { talk.ask(&ctx, request).await });
        methods.one_way(&TELL, &talk, |talk, _, note| async move { talk.notes.lock().unwrap().push(note) });

        methods.upload(&JOIN, &talk, |talk, _, mut words| async move {
            let mut text = String::new();
            let note = |_: &Status| talk.notes.lock().unwrap().push("broken".into());
            while let Some(word) = words.message().await.inspect_err(note)? {
                if word == "fail" {
                    return Err(Status::not_found("no such thing"));
                }
                text += &word;
            }
            Ok(text)
        });

        methods.streaming(&SPELL, &talk, |_, _, word, mut updates| async move {
            for letter in word.chars() {
                updates.send(letter.into()).await?;
            }
            Ok(())
        });
    }
}
