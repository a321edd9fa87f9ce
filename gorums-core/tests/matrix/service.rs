//! A service whose replies identify their request and node, and a journal of the requests that it handled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::codegen::prost;
use gorums_core::{
    CallType, Method, Methods, NodeId, NodeTarget, ServerContext, Service, Status, UploadMethod,
};
use tokio::time::sleep;

use crate::PACE;
use crate::world::Role;

/// The message type for both requests and replies. Only replies set `node` and `update`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Tag {
    #[prost(uint32, tag = "1")]
    pub caller: u32,
    #[prost(uint32, tag = "2")]
    pub number: u32,
    #[prost(uint32, tag = "3")]
    pub node: u32,
    #[prost(uint32, tag = "4")]
    pub update: u32,
}

pub const ASK: Method<Tag, Tag> = Method::prost("matrix.Tags.Ask", CallType::QuorumCall);
pub const IDEMPOTENT: Method<Tag, Tag> = Method::prost("matrix.Tags.Again", CallType::Rpc).idempotent();
pub const NESTED: Method<Tag, Tag> = Method::prost("matrix.Tags.Nested", CallType::Rpc);
pub const TELL: Method<Tag, ()> = Method::prost("matrix.Tags.Tell", CallType::Multicast);
pub const WATCH: Method<Tag, Tag> = Method::prost("matrix.Tags.Watch", CallType::StreamingQuorumCall);
pub static UPLOAD: UploadMethod<Tag, Tag> =
    UploadMethod::with_codecs("matrix.Tags.Upload", CallType::QuorumUpload, prost(), prost());
const NAME: Method<Tag, Tag> = Method::prost("matrix.Tags.Name", CallType::Rpc);

pub const UPDATES: u32 = 2;
/// How long a handler works. This outlasts a reconnect, so that a stale reply could be mistaken for the reply
/// to a new call.
const WORK: Duration = Duration::from_millis(60);

#[derive(Default)]
pub struct Journal {
    /// The request numbers for each caller and node, in the order in which their turns ended.
    handled: Mutex<BTreeMap<(u32, u32), Vec<u32>>>,
    faults: Mutex<Vec<String>>,
}

impl Journal {
    pub fn nodes_that_handled(&self, request: &Tag) -> usize {
        let handled = self.handled.lock().unwrap();
        handled
            .iter()
            .filter(|((caller, _), all)| *caller == request.caller && all.contains(&request.number))
            .count()
    }

    /// Checks that every node handled each caller's requests in order, and identified the caller correctly.
    pub fn check(&self, may_repeat: bool) -> Result<(), String> {
        for ((caller, node), numbers) in &*self.handled.lock().unwrap() {
            let is_in_order = |pair: &[u32]| pair[0] < pair[1];
            let steps_back = numbers.windows(2).filter(|pair| !is_in_order(pair)).count();
            let skips = numbers.windows(2).any(|pair| pair[1] > pair[0] + 1);
            if steps_back > usize::from(may_repeat && !skips) {
                return Err(format!("{node} handled the requests from {caller} in the order {numbers:?}"));
            }
        }
        self.faults.lock().unwrap().pop().map_or(Ok(()), Err)
    }
}

pub struct Tags {
    pub node: u32,
    pub role: Role,
    pub journal: Arc<Journal>,
}

impl Tags {
    async fn handle(&self, ctx: &ServerContext, request: Tag) -> Tag {
        let peer = ctx.peer_id().map(NodeId::get);
        let name = ctx.connection_metadata().get("name").and_then(|name| name.to_str().ok()?.parse().ok());
        if peer != (self.role != Role::Client).then_some(request.caller)
            || (!self.role.calls_back() && name != Some(request.caller))
        {
            self.fault(format!("{request:?} ran as peer {peer:?}, with metadata from {name:?}"));
        }

        // Hold the turn for some requests, so that later ones queue up and would overtake them if ordering
        // were broken.
        if request.number % 4 == 1 {
            sleep(5 * PACE).await;
        }

        self.journal
            .handled
            .lock()
            .unwrap()
            .entry((request.caller, self.node))
            .or_default()
            .push(request.number);
        ctx.release();
        Tag { node: self.node, ..request }
    }

    fn fault(&self, fault: String) {
        self.journal.faults.lock().unwrap().push(fault);
    }
}

impl Service for Tags {
    const NAME: &'static str = "matrix.Tags";

    fn register(self, methods: &mut Methods) {
        let tags = Arc::new(self);
        for method in [&ASK, &IDEMPOTENT] {
            methods.two_way(method, &tags, |tags, ctx, request| async move {
                let reply = tags.handle(&ctx, request).await;
                sleep(WORK).await;
                Ok(reply)
            });
        }

        methods.one_way(&TELL, &tags, |tags, ctx, request| async move {
            tags.handle(&ctx, request).await;
        });

        methods.streaming(&WATCH, &tags, |tags, ctx, request, mut updates| async move {
            let reply = tags.handle(&ctx, request).await;
            for update in 0..UPDATES {
                updates.send(Tag { update, ..reply }).await?;
                sleep(WORK).await;
            }
            Ok(())
        });

        methods.upload(&UPLOAD, &tags, |tags, ctx, mut parts| async move {
            // Reading a chunk releases the turn, so identify the request from its metadata instead.
            let field = |name| ctx.metadata().get(name).unwrap().to_str().unwrap().parse().unwrap();
            let request = Tag { caller: field("caller"), number: field("number"), ..Tag::default() };
            let reply = tags.handle(&ctx, request).await;

            let mut read = Vec::new();
            while let Some(part) = parts.message().await? {
                read.push(part);
            }
            if read != [request; UPDATES as usize] {
                tags.fault(format!("the upload {request:?} had the parts {read:?}"));
            }
            Ok(reply)
        });

        methods.two_way(&NESTED, &tags, |tags, ctx, request| async move {
            let reply = tags.handle(&ctx, request).await;
            let caller = ctx.caller().ok_or_else(|| Status::unknown("no caller"))?;
            let named = NodeTarget::rpc(caller, &NAME, request).await;
            let named = named.map_err(|error| Status::unknown(format!("the call back: {error:#}")))?;
            if named != (Tag { node: request.caller, ..request }) {
                tags.fault(format!("the callback for {request:?} returned {named:?}"));
            }
            Ok(reply)
        });

        methods.two_way(
            &NAME,
            &tags,
            |tags, _, request| async move { Ok(Tag { node: tags.node, ..request }) },
        );
    }
}
