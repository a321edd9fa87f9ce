//! Snapshots, logs, spans and metrics.
//!
//! [`ConfigurationStats`] and [`ServerStats`] are snapshots of state and counters.
//!
//! Each call creates a `tracing` span at the `DEBUG` level. [`TraceHandlers`] adds spans for handlers, and a
//! [`Propagator`] joins spans from several processes into one trace.
//!
//! With the `metrics-0-25` feature, the builders have a `metrics` method, which enables
//! reporting to the [metrics](https://docs.rs/metrics) crate's recorder.
//!
//! # Span fields
//!
//! A call's span has the target `gorums::call`, and is a child of the span in which you made the call. To
//! exclude the `h2` crate's many spans, filter by target: `RUST_LOG=gorums=debug`.
//!
//! The span has the fields `otel.name`, `otel.kind`, `rpc.system.name`, `rpc.service`, `rpc.method`, `type`
//! and `nodes`. When the call ends, the span records `replies`, `failures`, `outcome` and `otel.status_code`.
//! After a failure, `error.type` repeats the outcome. A call that its caller drops has neither a status code
//! nor an error type. Each retry emits an event, but a node that has not responded by the end of the call
//! produces none. [`TraceHandlers`] lists the fields of a handler's span.
//!
//! The spans follow version 1.44 of OpenTelemetry's semantic conventions for RPC, with these differences:
//!
//! - A span's name is `guide.Register.Read`, not `guide.Register/Read`.
//! - `rpc.method` is `Read`, not `guide.Register/Read`. The service's name is in `rpc.service`.
//! - The status after a success is `Ok`, not unset.
//! - `nodes`, `replies`, `failures`, `peer` and `network.peer.port` are unsigned integers, which
//!   tracing-opentelemetry exports as strings. In the conventions, ports and counts are integers.
//! - A call has one client span for all of its nodes, without `server.address` or a response status code. The
//!   conventions have one per RPC, with both attributes.
//!
//! # Metrics
//!
//! Metric and label names are stable across releases. When a node is no longer in any configuration, or a
//! server has stopped, its gauges are set to 0.
//!
//! ## Nodes
//!
//! A node's [counters](NodeStats) are published with the prefix `gorums_node_`, and the labels
//! `configuration`, `node` and `address`. The metrics that end in `_total` are counters, `latency_seconds` is
//! a histogram, and the others are gauges.
//!
//! | counter | metric | meaning |
//! |---|---|---|
//! | `queue.offered` | `requests_offered_total` | requests for the node: the sum of the next four counters |
//! | `queue.sent` | `requests_sent_total` | requests that have left the queue to be written to the connection |
//! | `queue.dropped` | `requests_dropped_total` | one-way messages discarded because the queue was full, as their `overflow` option allows |
//! | `queue.failed` | `requests_failed_total` | requests that the queue rejected, or that were withdrawn, for example because their call was cancelled |
//! | `queue.queued` | `queue_requests` | requests waiting to be sent |
//! | `queue.queued_bytes` | `queue_bytes` | the size of the queued requests; if it is near the limit, the node or the network is too slow |
//! | `missed` | `requests_missed_total` | successful or uncancellable calls that the node did not acknowledge |
//! | `refused` | `calls_refused_total` | calls rejected as overloaded |
//! | `wait` | `wait_seconds` | how long requests wait at the node, for the method or order key with the longest wait. The value is 0 unless the node is overloaded |
//! | `window` | `window_bytes` | the flow-control window that the node grants to a stream. It is known only for a direct connection between Rust nodes |
//! | `pending` | `pending_calls` | calls waiting for a reply from the node |
//! | `late_replies` | `late_replies_total` | replies that arrived after their call had ended. This is normal for nodes that a quorum did not need |
//! | `connections` | `connections_total` | connections made so far; if it keeps rising, the connection is unstable |
//! | `latency` | `latency_seconds` | the time from the start of a call to the node's reply, without any wait for a connection. `stats()` reports a moving average, and the metric is a histogram |
//! | `ping` | `ping_seconds` | the round-trip time of the last keepalive ping |
//! | | `connected` | 1 while the node is connected |
//! | | `lagging` | 1 while the node cannot keep up, so calls wait for it only if they need it |
//!
//! `gorums_node_connected` is also 0 for a removed node, and for one that no call has needed yet. Await
//! `wait_connected()` at startup to rule out the latter.
//!
//! ## Calls and servers
//!
//! | metric | kind | labels, besides `configuration` or `server` | what it measures |
//! |---|---|---|---|
//! | `gorums_client_calls_total` | counter | `method`, `type`, `outcome` | calls that have ended |
//! | `gorums_client_call_duration_seconds` | histogram | `method`, `type` | how long calls took, whatever their outcome |
//! | `gorums_client_retries_total` | counter | `method`, `type` | retries, counted per node |
//! | `gorums_client_pending_calls` | gauge | | calls in flight |
//! | `gorums_server_requests_total` | counter | `method`, `code` | requests that were handled |
//! | `gorums_server_handler_duration_seconds` | histogram | `method` | how long handlers took |
//! | `gorums_server_connections`, `gorums_server_streams` | gauge | | open connections and streams |
//! | `gorums_server_handlers`, `gorums_server_detached` | gauge | | handlers that are waiting for something, and background work from `ctx.detach(..)` |
//! | `gorums_server_grpc_calls` | gauge | | plain gRPC calls in progress |
//! | `gorums_server_refused_connections_total` | counter | | failed handshakes, and streams or gRPC calls that were not admitted; see the log for reasons |
//! | `gorums_server_refused_requests_total` | counter | | requests rejected by the per-peer limits |
//! | `gorums_server_bans_total` | counter | | bans issued |
//! | `gorums_server_banned_peers` | gauge | | currently banned peers |
//! | `gorums_server_named_clients` | gauge | | clients with an open or pending stream whose requests the server keeps in order across reconnects |
//! | `gorums_server_peers`, `gorums_server_clients` | gauge | | the connected members, including this one, and the clients that offer callbacks |
//! | `gorums_server_callback_pending_calls` | gauge | | in-flight callbacks from this server to members and clients |
//!
//! The `type` label is the method's call type: `rpc`, `unicast`, `multicast`, `quorum_call`,
//! `streaming_quorum_call`, `upload` or `quorum_upload`. A streaming rpc counts as `streaming_quorum_call`.
//! The `code` label is the response's status code, spelled as in Rust's `Code`, such as `Ok` or `NotFound`.
//!
//! | `outcome` | the call |
//! |---|---|
//! | `ok` | succeeded. For a one-way call, this means that its message was queued or sent |
//! | `incomplete`, `deadline_exceeded`, `cancelled`, `send_failure` | failed with the `QuorumErrorKind` of that name |
//! | `status`, `unavailable`, `connection_lost`, `queue_full`, `lagging`, `encode`, `decode`, `overrun`, `closed` | was an rpc or an upload to one node, and failed with the `NodeErrorKind` of that name; such calls can also have the outcomes `deadline_exceeded` and `cancelled` |
//! | `overloaded` | was an rpc or quorum call, and was rejected by load shedding |
//! | `ended` | had no quorum to reach (for example, after `send()`), all its nodes answered or failed, and at least one did not fail. If all failed, the outcome is `incomplete`, `deadline_exceeded` or `cancelled` |
//! | `dropped` | was dropped by the caller before it finished |
//! | `left_out` | was an rpc, and a client-side interceptor excluded its node or reply |
//!
//! The series for an outcome appears only when it first occurs, so Prometheus's `rate()` and `increase()`
//! miss an initial burst.
//!
//! # Log events
//!
//! | level | event | how often |
//! |---|---|---|
//! | error | a handler, an interceptor or a connect hook panicked; a reply could not be encoded | each time |
//! | warn | a node cannot keep up | when it starts lagging |
//! | warn | a full queue dropped messages, or a node rejected one-way messages | at most once every 30 s per node and order key |
//! | warn | a handler does not return | once per handler |
//! | warn | a Go caller sent metadata that HTTP does not allow, or a Go member may disagree on the node ids | at most 20 lines in 10 minutes |
//! | warn | a client was rejected | at most 20 lines in 10 s |
//! | warn | a connection could not be accepted | at most 20 lines in 10 s for per-connection errors; every 100 ms while the listener keeps failing |
//! | warn | the certificate in use has expired or is invalid | on each `reload()` |
//! | warn | `ban`, `unban` or `disconnect` was given the id of a client that is gone | at most 20 lines in 10 s |
//! | warn | a member is behind the others, and cannot learn their view | at most once per second |
//! | warn | a member has no `transfer` function, and is not `stateless` | when the server starts |
//! | warn | the server has reached its `max_connections` | at most once every 10 s |
//! | warn | reflection lacks descriptors, or a file has several private keys | when the server starts, or the file is read |
//! | warn | metrics have no recorder, a member's host name resolves to a loopback address, or a staged call or a failover is uncancellable | once per process |
//! | warn | a graceful stop lost work. The level is info if the only loss is what nodes have missed | each time |
//! | info | calls resume waiting for a node that was lagging | each time |
//! | debug | a connection failed or ended, and why | each time |

pub use gorums_core::{
    ConfigurationStats, NodeReport, NodeStats, Propagator, QueueCounts, ServerStats, TraceHandlers,
};

#[cfg(feature = "metrics-0-25")]
#[doc = feature_badge!("metrics-0-25")]
pub use gorums_core::{MeasureHandlers, sample_histograms};
