//! With `drop_abandoned_handlers`, a handler can be dropped at any await point, but an interceptor can be
//! dropped only before it calls `next.run`.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{
    CallType, Code, Method, Next, Reply, Server, ServerBuilder, ServerCall, ServerContext, Status,
};
use tokio::task;
use tokio::time::sleep;

use crate::common::{OnNode, answering, within};

const TIMEOUT: Duration = Duration::from_millis(50);

#[gorums_macros::service(crate = "::gorums_core")]
trait Jobs {
    #[rpc]
    async fn run(&self, ctx: &ServerContext, how: String) -> Result<(), Status>;
}

impl Jobs for () {
    async fn run(&self, ctx: &ServerContext, how: String) -> Result<(), Status> {
        match how.as_str() {
            "hangs" => pending().await,
            "is busy" => busy().await,
            "is busy until cancelled" => tokio::select! {
                biased;
                () = busy() => {}
                () = ctx.cancelled() => {}
            },
            "moves" => {
                let stream_task = task::id();
                task::yield_now().await;
                if task::id() == stream_task {
                    return Err(Status::aborted("the handler is still running in its stream's task"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Runs forever, exhausting the task's cooperative budget on every poll.
async fn busy() {
    loop {
        task::coop::consume_budget().await;
    }
}

async fn stall(call: ServerCall, next: Next) -> Result<Reply, Status> {
    match call.message::<String>().unwrap().as_str() {
        "hangs before" => pending().await,
        "is busy before" => busy().await,
        _ => {}
    }
    next.run(call).await
}

async fn serve(
    configure: impl Fn(ServerBuilder) -> ServerBuilder + Send + Sync + 'static,
) -> (Cluster, gorums_core::Node) {
    let server = move |_| configure(Server::builder().add_service(JobsServer::new(())));
    let mut cluster = Cluster::in_memory(1, server).await;
    let node = cluster.configuration().nodes()[0].clone();

    node.run(String::new()).await.unwrap();
    (cluster, node)
}

/// Asserts that a handler frees its turn when its deadline passes. The call is never polled, so the caller
/// sends no cancellation.
async fn assert_frees_its_turn(node: &gorums_core::Node, how: &str) {
    let _abandoned = node.run(how.to_owned()).timeout(TIMEOUT).send();
    within(how, node.run(String::new()).no_timeout()).await.unwrap();
}

// Busy handlers keep a paused clock from advancing.
#[tokio::test]
async fn handler_is_dropped_at_deadline_at_any_await_point() {
    let (_cluster, plain) = serve(|server| server.drop_abandoned_handlers(true)).await;
    let (_cluster, intercepted) =
        serve(|server| server.drop_abandoned_handlers(true).interceptor(stall)).await;

    for how in ["hangs", "is busy"] {
        assert_frees_its_turn(&plain, how).await;
    }
    for how in ["hangs", "is busy", "hangs before", "is busy before"] {
        assert_frees_its_turn(&intercepted, how).await;
    }
}

#[tokio::test]
async fn busy_handler_is_notified_of_deadline() {
    let (_cluster, node) = serve(|server| server).await;
    assert_frees_its_turn(&node, "is busy until cancelled").await;
}

#[tokio::test(start_paused = true)]
async fn interceptor_sees_error_of_dropped_handler() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let codes = seen.clone();
    let record = move |call: ServerCall, next: Next| {
        let codes = codes.clone();
        async move { next.run(call).await.inspect_err(|status| codes.lock().unwrap().push(status.code())) }
    };
    let (_cluster, node) =
        serve(move |server| server.drop_abandoned_handlers(true).interceptor(record.clone())).await;

    assert_frees_its_turn(&node, "hangs").await;
    assert_eq!(*seen.lock().unwrap(), [Code::DeadlineExceeded]);
}

#[tokio::test(start_paused = true)]
async fn interceptors_run_to_completion_after_calling_next() {
    // The inner interceptor's flush outlasts the deadline even if the handler returns immediately.
    for (how, code) in
        [("returns", Code::Ok), ("hangs", Code::DeadlineExceeded), ("hangs before", Code::DeadlineExceeded)]
    {
        let flushed = Arc::new(Mutex::new(Vec::new()));
        let codes = flushed.clone();
        let flush = move |call: ServerCall, next: Next| {
            let codes = codes.clone();
            async move {
                let result = next.run(call).await;
                sleep(2 * TIMEOUT).await;
                codes.lock().unwrap().push(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
                result
            }
        };
        let (_cluster, node) = serve(move |server| {
            server
                .drop_abandoned_handlers(true)
                .interceptor(flush.clone())
                .interceptor(flush.clone())
                .interceptor(stall)
        })
        .await;
        flushed.lock().unwrap().clear();

        assert_frees_its_turn(&node, how).await;
        assert_eq!(*flushed.lock().unwrap(), [code, code, Code::Ok, Code::Ok], "{how}");
    }
}

#[tokio::test(start_paused = true)]
async fn handler_moves_to_another_task_after_first_await() {
    for drops in [false, true] {
        let (_cluster, plain) = serve(move |server| server.drop_abandoned_handlers(drops)).await;
        plain.run("moves".into()).await.unwrap();

        let (_cluster, intercepted) =
            serve(move |server| server.drop_abandoned_handlers(drops).interceptor(stall)).await;
        intercepted.run("moves".into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_handler_frees_turn_while_another_task_holds_context() {
    const DELEGATE: Method<(), ()> = Method::prost("test.Delegating.Run", CallType::Rpc);
    let delegate = async |_, ctx: ServerContext, ()| {
        let hang = async move {
            pending::<()>().await;
            drop(ctx);
        };
        task::spawn(hang).await.map_err(|_| Status::internal("the task has ended"))
    };
    let (_cluster, node) = serve(move |server| {
        server.add_service(answering(&DELEGATE, (), delegate)).drop_abandoned_handlers(true)
    })
    .await;

    node.rpc(&DELEGATE, ()).timeout(TIMEOUT).await.unwrap_err();
    node.run(String::new()).await.unwrap();
}
