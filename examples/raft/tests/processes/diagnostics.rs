//! Tests that a node reports its problems.

use ::common::testing::diagnostics::{self, SingleNode};

use crate::cluster::program;

#[test]
fn file_round_trips_byte_for_byte() {
    SingleNode::start(program, &[]).round_trip_files();
}

#[test]
fn node_with_deleted_directory_rejects_writes_but_serves_reads() {
    SingleNode::start(program, &[]).lose_stored_data(&["get", "k"]);
}

#[test]
fn status_reports_frozen_node() {
    SingleNode::start(program, &[]).freeze();
}

#[test]
fn status_and_metrics_report_certificate_expiry() {
    diagnostics::check_certificates(program, "raft");
}

#[test]
fn status_and_metrics_report_rejected_tls_files() {
    diagnostics::check_rejected_files(program, "raft");
}

mod needs_root {
    use super::*;

    #[test]
    #[ignore = "needs strace"]
    fn node_answers_while_stat_hangs_on_a_real_disk() {
        SingleNode::start(program, &[]).hang_file_system();
    }
}

#[test]
#[cfg(target_os = "linux")]
fn warns_if_host_name_resolves_to_loopback() {
    ::common::testing::loopback::check_warning(program);
}
