//! A handler that is available both as a gorums service and as a tonic service.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use gorums_core::{CallType, Method, Status};
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic_prost::ProstCodec;

use crate::common::{ServiceFn, Text, answering, text};

/// Sleeps for the request's `number` of milliseconds. The reply lists what the handler knows about its
/// caller.
pub const WORK: Method<Text, Text> = Method::prost("test.Test.Work", CallType::Rpc).concurrent();
pub const HAS_SENDER: &str = "sender";
/// The metadata key that callers set on both their requests and their connections.
pub const TOKEN: &str = "token";

#[derive(Clone, Default)]
pub struct Work {
    has_finished: Arc<AtomicBool>,
}

impl Work {
    pub fn has_finished(&self) -> bool {
        self.has_finished.load(SeqCst)
    }

    pub fn gorums_service(&self) -> ServiceFn {
        answering(&WORK, self.clone(), async |work, ctx, request| {
            work.run(request.number).await;
            let known =
                [ctx.sender().map(|_| HAS_SENDER), ctx.connection_metadata().get(TOKEN).map(|_| TOKEN)];
            Ok(text(&known.map(Option::unwrap_or_default).join(" ")))
        })
    }

    async fn run(&self, millis: u64) {
        if millis > 0 {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            self.has_finished.store(true, SeqCst);
        }
    }
}

impl NamedService for Work {
    const NAME: &'static str = "test.Hosted";
}

impl tower_service::Service<http::Request<Body>> for Work {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let work = self.clone();
        let handler = tower::service_fn(move |request: tonic::Request<Text>| {
            let work = work.clone();
            async move {
                work.run(request.get_ref().number).await;
                Ok::<_, Status>(tonic::Response::new(text("")))
            }
        });
        Box::pin(async { Ok(Grpc::new(ProstCodec::<Text, Text>::default()).unary(handler, request).await) })
    }
}
