//! With OpenTelemetry, calls and handlers in all processes form a single trace. The propagator here is the
//! one from the guide.

use std::sync::Arc;

use gorums_core::{
    CallType, Configuration, MetadataMap, Method, Next, Propagator, QuorumErrorKind, Reply, ServerCall,
    TraceHandlers,
};
use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::{FutureExt, SpanKind, Status, TraceContextExt, TracerProvider};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use test_support::allow_scoped_subscribers;
use tracing::{Instrument, Level, info_span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

use super::*;
use crate::common::{SECOND, Test, Text, Transport, faulty, service_fn, text};

struct OpenTelemetry(TraceContextPropagator);

struct Entries<'a>(&'a MetadataMap);
struct EntriesMut<'a>(&'a mut MetadataMap);

impl Extractor for Entries<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        Vec::new()
    }
}

impl Injector for EntriesMut<'_> {
    fn set(&mut self, key: &str, value: String) {
        if let (Ok(key), Ok(value)) = (key.parse::<tonic::metadata::MetadataKey<_>>(), value.parse()) {
            self.0.insert(key, value);
        }
    }
}

impl Propagator for OpenTelemetry {
    fn inject(&self, span: &tracing::Span, metadata: &mut MetadataMap) {
        // The span has no context if only another layer, such as the log, has enabled it.
        let context = span.context();
        let context = if context.has_active_span() { context } else { Context::current() };
        self.0.inject_context(&context, &mut EntriesMut(metadata));
    }

    fn extract(&self, metadata: &MetadataMap, span: &tracing::Span) {
        let _ = span.set_parent(self.0.extract(&Entries(metadata)));
    }
}

// Keeps your handlers' own spans in the caller's trace, even if gorums spans are not exported.
async fn join_trace(call: ServerCall, next: Next) -> Result<Reply, gorums::Status> {
    let context = TraceContextPropagator::new().extract(&Entries(call.metadata()));
    next.run(call).with_context(context).await
}

fn propagator() -> OpenTelemetry {
    OpenTelemetry(TraceContextPropagator::new())
}

/// Returns a subscriber that exports gorums spans, but not spans from the underlying HTTP/2 connection.
fn exporting(provider: &SdkTracerProvider) -> impl tracing::Subscriber + Send + Sync {
    allow_scoped_subscribers();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    tracing_subscriber::registry().with(layer.with_filter(Targets::new().with_target("gorums", Level::DEBUG)))
}

fn names(spans: &[SpanData]) -> Vec<String> {
    let describe = |span: &SpanData| {
        format!(
            "{:?} {} {} of {}",
            span.span_kind,
            span.name,
            span.span_context.span_id(),
            span.parent_span_id
        )
    };
    spans.iter().map(describe).collect()
}

fn of_kind(spans: &[SpanData], kind: &SpanKind) -> Vec<SpanData> {
    let mut found: Vec<_> = spans.iter().filter(|span| span.span_kind == *kind).cloned().collect();
    found.sort_by_key(|span| span.start_time);
    found
}

#[tokio::test]
async fn calls_and_handlers_across_processes_form_one_trace() {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let guard = tracing::subscriber::set_default(exporting(&provider));

    let handlers = || Server::builder().interceptor(TraceHandlers::new().propagator(propagator()));
    let (mut cluster, next) = relay(handlers).await;
    let configuration = cluster.configure(|builder| builder.propagator(propagator())).unwrap();
    next.set(configuration.intersection([2])).unwrap();

    let trace = configuration.intersection([1]).quorum_call(&ECHO, text("x")).all().await.unwrap().text;
    drop((configuration, next));
    cluster.finish().await;

    let spans = exporter.get_finished_spans().unwrap();
    let calls = of_kind(&spans, &SpanKind::Client);
    let handlers = of_kind(&spans, &SpanKind::Server);
    assert_eq!(calls.len(), 2, "{:#?}", names(&spans));
    assert_eq!(handlers.len(), 2, "{:#?}", names(&spans));

    // The spans alternate between calls and handlers, and each is a child of the previous one.
    let chain = [&calls[0], &handlers[0], &calls[1], &handlers[1]];
    for pair in chain.windows(2) {
        assert_eq!(pair[1].parent_span_id, pair[0].span_context.span_id(), "{:#?}", names(&spans));
        assert_eq!(pair[1].span_context.trace_id(), pair[0].span_context.trace_id());
    }

    assert!(trace.contains(&calls[1].span_context.span_id().to_string()), "{trace}");
    assert!(spans.iter().all(|span| span.name == "test.Test.Echo"), "{:#?}", names(&spans));
    assert_eq!(calls[0].status, Status::Ok);
    assert!(calls[0].events.iter().any(|event| event.name == "replied"), "{:#?}", names(&spans));
    drop(guard);
}

#[tokio::test(start_paused = true)]
async fn failed_call_span_has_error_status_and_outcome() {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let _guard = tracing::subscriber::set_default(exporting(&provider));
    let configuration = Configuration::builder()
        .nodes(["nowhere:1", "nowhere:2"])
        .connector(gorums_core::testing::Network::new())
        .connect_lazy()
        .unwrap();

    let error = configuration.quorum_call(&ECHO, text("x")).majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete);

    let spans = exporter.get_finished_spans().unwrap();
    assert_eq!(spans.len(), 1);
    assert!(matches!(spans[0].status, Status::Error { .. }), "{:#?}", names(&spans));
    let outcome = spans[0].attributes.iter().find(|attribute| attribute.key.as_str() == "outcome").unwrap();
    assert_eq!(outcome.value.as_str(), "incomplete");
    configuration.close().await;
}

#[tokio::test(start_paused = true)]
async fn call_without_a_quorum_is_a_failure_only_if_every_node_has_failed() {
    const SCAN: Method<Text, Text> = Method::prost("test.Table.Scan", CallType::StreamingQuorumCall);

    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let _guard = tracing::subscriber::set_default(exporting(&provider));
    let take_outcome = || {
        let [span] = &exporter.get_finished_spans().unwrap()[..] else { panic!("expected one span") };
        exporter.reset();
        let outcome = span.attributes.iter().find(|attribute| attribute.key.as_str() == "outcome").unwrap();
        (outcome.value.to_string(), matches!(span.status, Status::Error { .. }))
    };

    let table = service_fn(|methods| {
        methods.streaming(&SCAN, &Arc::new(()), |_, ctx, request: Text, mut rows| async move {
            rows.send(text("row")).await?;
            if request.text == "hang" {
                ctx.cancelled().await;
            }
            if request.text == "healthy" {
                tokio::time::sleep(SECOND).await;
                return rows.send(text("last")).await;
            }
            Err(gorums_core::Status::data_loss("a bad sector"))
        });
    });
    let table = Configuration::builder().local_node(1, table).connect_lazy().unwrap();
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let nodes = cluster.configuration();
    let send = |request| nodes.quorum_call(&ECHO, text(request)).send();

    send("fail:2").into_map().await;
    assert_eq!(take_outcome(), ("ended".to_owned(), false));
    send("fail").into_map().await;
    assert_eq!(take_outcome(), ("incomplete".to_owned(), true));
    send("hang").into_map().await;
    assert_eq!(take_outcome(), ("deadline_exceeded".to_owned(), true));

    let unread = send("fail");
    tokio::time::sleep(SECOND).await;
    drop(unread);
    assert_eq!(take_outcome(), ("incomplete".to_owned(), true));

    // A rejected reply does not end its stream.
    let reject = |row: Result<Text, _>, node: &_| match row {
        Ok(row) if row.text == "row" => {
            Err(gorums_core::NodeError::from_status(node, gorums_core::Status::aborted("bad")))
        }
        other => other,
    };
    let mut rows = table.streaming_call(&SCAN, text("healthy")).map_reply(reject).send();
    rows.next().await.unwrap().result.unwrap_err();
    assert!(exporter.get_finished_spans().unwrap().is_empty());
    while rows.next().await.is_some() {}
    assert_eq!(take_outcome(), ("ended".to_owned(), false));

    // A caller usually stops reading at the error, before it has seen the end of the stream.
    let mut rows = table.streaming_call(&SCAN, text("x")).send();
    while rows.next().await.unwrap().result.is_ok() {}
    assert_eq!(take_outcome(), ("incomplete".to_owned(), true));

    table.streaming_call(&SCAN, text("hang")).send().next().await;
    assert_eq!(take_outcome(), ("dropped".to_owned(), false));
}

#[tokio::test]
async fn handler_spans_record_status_and_peer_address() {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let guard = tracing::subscriber::set_default(exporting(&provider));
    let server = |_| Server::builder().interceptor(TraceHandlers::new()).add_service(Test::new(1));
    let mut cluster = Cluster::over_tcp(1, server).await;
    let configuration = cluster.configuration();

    assert!(configuration.quorum_call(&ECHO, text("x")).all().await.is_ok());
    assert!(configuration.quorum_call(&ECHO, text("fail")).all().await.is_err());
    drop(configuration);
    cluster.finish().await;

    let handlers = of_kind(&exporter.get_finished_spans().unwrap(), &SpanKind::Server);
    let found: Vec<_> = handlers.iter().map(|span| &span.status).collect();
    assert!(matches!(found[..], [Status::Ok, Status::Error { .. }]), "{found:#?}");
    for span in &handlers {
        let attribute = |name: &str| {
            let found = span.attributes.iter().find(|attribute| attribute.key.as_str() == name);
            found.map(|attribute| attribute.value.as_str().into_owned())
        };
        assert_eq!(attribute("network.peer.address").as_deref(), Some("127.0.0.1"), "{span:#?}");
        assert!(attribute("network.peer.port").is_some_and(|port| port.parse::<u16>().is_ok()), "{span:#?}");
    }
    drop(guard);
}

#[tokio::test(start_paused = true)]
async fn spans_have_current_semantic_convention_attributes() {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let _guard = tracing::subscriber::set_default(exporting(&provider));
    let server = |_| Server::builder().interceptor(TraceHandlers::new()).add_service(Test::new(1));
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();

    assert!(configuration.quorum_call(&ECHO, text("x")).all().await.is_ok());
    assert!(configuration.quorum_call(&ECHO, text("fail")).all().await.is_err());
    drop(configuration);
    cluster.finish().await;

    let spans = exporter.get_finished_spans().unwrap();
    for (kind, name, expected) in [
        (SpanKind::Client, "rpc.system.name", ["gorums", "gorums"]),
        (SpanKind::Client, "error.type", ["unset", "incomplete"]),
        (SpanKind::Server, "rpc.system.name", ["gorums", "gorums"]),
        (SpanKind::Server, "rpc.response.status_code", ["OK", "FAILED_PRECONDITION"]),
        (SpanKind::Server, "error.type", ["unset", "FAILED_PRECONDITION"]),
    ] {
        let value = |span: &SpanData| {
            let found = span.attributes.iter().find(|attribute| attribute.key.as_str() == name);
            found.map_or_else(|| "unset".to_owned(), |attribute| attribute.value.to_string())
        };
        assert_eq!(of_kind(&spans, &kind).iter().map(value).collect::<Vec<_>>(), expected, "{kind:?} {name}");
    }
}

/// Returns a service that replies with the `traceparent` that reaches the last node. The request's text
/// selects how the first node forwards it.
fn instrumented(next: Arc<OnceLock<Configuration>>) -> ServiceFn {
    answering(&ECHO, next, |next, ctx, request| async move {
        let Some(next) = next.get().cloned() else {
            let _span = info_span!("last").entered();
            return Ok(text(ctx.metadata().get("traceparent").map_or("", |value| value.to_str().unwrap())));
        };

        let call = async move { next.quorum_call(&ECHO, text("x")).all().await };
        Ok(match request.text.as_str() {
            "directly" => call.await,
            "in a span" => call.instrument(info_span!("forward")).await,
            "detached" => ctx.detach(SECOND, call).await.unwrap(),
            _ => info_span!("forward").in_scope(|| ctx.detach(SECOND, call)).await.unwrap(),
        }?)
    })
}

/// Sends a request through two nodes, and returns the chain of exported spans from the last node's span up to
/// the root.
async fn ancestry(log: Level, traces: Level, way: &str) -> Vec<String> {
    allow_scoped_subscribers();
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let filter = |level| Targets::new().with_default(Level::INFO).with_target("gorums", level);
    let subscriber = tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::sink).with_filter(filter(log)))
        .with(
            tracing_opentelemetry::layer().with_tracer(provider.tracer("test")).with_filter(filter(traces)),
        );
    let _guard = tracing::subscriber::set_default(subscriber);

    let server = || {
        Server::builder().interceptor(join_trace).interceptor(TraceHandlers::new().propagator(propagator()))
    };
    let next = Arc::new(OnceLock::new());
    let mut cluster =
        Cluster::in_memory(2, servers(server, &[next.clone(), Arc::default()].map(instrumented))).await;
    let configuration = cluster.configure(|builder| builder.propagator(propagator())).unwrap();
    next.set(configuration.intersection([2])).unwrap();
    let call = async { configuration.intersection([1]).quorum_call(&ECHO, text(way)).all().await };
    let traceparent = call.instrument(info_span!("root")).await.unwrap().text;
    drop((configuration, next));
    cluster.finish().await;

    let spans = exporter.get_finished_spans().unwrap();
    let parent =
        |child: &&SpanData| spans.iter().find(|span| span.span_context.span_id() == child.parent_span_id);
    std::iter::successors(spans.iter().find(|span| span.name == "last"), parent)
        .filter(|span| traceparent.contains(&span.span_context.trace_id().to_string()))
        .map(|span| match &span.span_kind {
            SpanKind::Internal => span.name.to_string(),
            kind => format!("{kind:?}"),
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn trace_stays_connected_for_all_log_and_trace_levels() {
    const LEVELS: [Level; 2] = [Level::INFO, Level::DEBUG];
    for (log, traces) in LEVELS.into_iter().flat_map(|log| LEVELS.map(|traces| (log, traces))) {
        for way in ["directly", "in a span", "detached", "detached in a span"] {
            let mut expected = vec!["last", "Server", "Client", "forward", "Server", "Client", "root"];
            expected.retain(|span| match *span {
                "Server" | "Client" => traces == Level::DEBUG,
                "forward" => way.ends_with("in a span"),
                _ => true,
            });
            assert_eq!(ancestry(log, traces, way).await, expected, "log at {log}, traces at {traces}, {way}");
        }
    }
}

#[test]
fn test_setup_matches_the_documented_example() {
    let code = |file: &'static str, start| -> Vec<_> {
        let lines = file.lines().map(|line| line.trim_start_matches("/// "));
        let item = lines.skip_while(|line| !line.starts_with(start)).take_while(|line| *line != "}");
        item.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).collect()
    };

    for start in ["impl Propagator for OpenTelemetry", "async fn join_trace"] {
        let documented = code(include_str!("../../../src/observe/propagator.rs"), start);
        assert!(!documented.is_empty(), "{start}");
        assert_eq!(code(include_str!("otel.rs"), start), documented);
    }
}
