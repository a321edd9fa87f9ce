//! Tests the behaviour that users can rely on, through the public API. To run the tests in one file, pass its
//! name as a filter: `cargo test --test behaviour fifo`.
#![allow(
    clippy::cast_precision_loss,
    clippy::float_cmp,
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::wildcard_imports,
    missing_docs,
    unreachable_pub
)]

#[path = "../common/mod.rs"]
mod common;
mod vectors;

mod abandoned_handlers;
mod accept_errors;
mod address_changes;
mod arrival;
mod attempts;
mod blocking_callers;
mod call_cleanup;
mod callbacks;
mod calls;
mod client_interceptors;
mod cluster_ids;
mod connections;
mod cooperation;
mod correctable;
mod deadlines;
mod debug_output;
mod decide;
mod drain;
mod duplicates;
mod each;
mod effects;
mod errors;
mod extend;
mod failover_order;
mod faults;
mod fence;
mod fenced_calls;
mod fifo;
mod from_drpc;
mod from_gorums;
mod go_peer;
mod grpc;
mod identity;
mod interceptors;
mod lagging;
mod lean;
mod limit_memory;
mod listening;
mod load_header;
mod local;
mod many_replies;
mod membership;
mod minimal_stages;
mod mocks;
mod mounted;
mod nested;
mod node_state;
mod observability;
mod oversized;
mod parallel;
mod policies;
mod postcard;
mod ready_loops;
mod reasons;
mod recovery;
mod retry_budget;
mod server_settings;
mod shutdown;
mod spawned_updates;
mod staged;
mod streaming_calls;
mod system;
mod tls;
mod unanswered_dials;
mod uncancellable;
mod unix;
mod unix_addresses;
mod unsendable_replies;
mod waiting_handlers;
mod wire;
