//! Server interceptors.

mod call_types;
mod chain;
mod turns;

use crate::common::{Test, Text, servers};
use gorums_core::testing::Cluster;
use gorums_core::{Next, Reply, Server, ServerBuilder, ServerCall, Status};
use std::sync::{Arc, Mutex};

/// The events that interceptors have recorded.
type Log = Arc<Mutex<Vec<String>>>;

fn take_log(log: &Log) -> Vec<String> {
    std::mem::take(&mut *log.lock().unwrap())
}

/// Starts one in-memory server with interceptors, and returns its cluster and its service.
async fn one_server(
    intercept: impl Fn(ServerBuilder) -> ServerBuilder + Send + Sync + 'static,
) -> (Cluster, Test) {
    let test = Test::new(1);
    let server = servers(move || intercept(Server::builder()), std::slice::from_ref(&test));
    (Cluster::in_memory(1, server).await, test)
}

/// Returns an interceptor that logs each call and its outcome.
fn logging(log: &Log) -> impl gorums_core::Interceptor + use<> {
    let log = log.clone();
    move |call: ServerCall, next: Next| {
        let log = log.clone();
        async move {
            let name = call.method().rsplit('.').next().unwrap();
            log.lock().unwrap().push(format!("{name} {:?}", call.call_type()));

            let result = next.run(call).await;
            let outcome = match &result {
                Ok(reply) => format!("{name} ok {}", reply.payload().len()),
                Err(status) => format!("{name} {:?}", status.code()),
            };
            log.lock().unwrap().push(outcome);
            result
        }
    }
}

/// Appends its first string to the request's text, and its second string to the reply's text.
struct Appends(&'static str, &'static str);

impl gorums_core::Interceptor for Appends {
    async fn intercept(&self, mut call: ServerCall, next: Next) -> Result<Reply, Status> {
        let Self(before, after) = self;
        let request: Text = call.message()?;
        call.set_message(&Text { text: request.text + before, ..request })?;

        let mut reply = next.run(call).await?;
        let message: Text = reply.message()?;
        reply.set_message(&Text { text: message.text + after, ..message })?;
        Ok(reply)
    }
}
