//! Tests that a node reports operational problems.

use ::common::testing::diagnostics::{self, SingleNode};

use crate::common::program;

#[test]
fn file_round_trips_byte_for_byte() {
    SingleNode::start(program, &[]).round_trip_files();
}

#[test]
fn node_with_deleted_directory_rejects_writes_but_serves_reads() {
    SingleNode::start(program, &[]).lose_stored_data(&["backup", "-"]);
}

#[test]
fn status_and_metrics_report_certificate_expiry() {
    diagnostics::check_certificates(program, "storage");
}

#[test]
fn status_and_metrics_report_rejected_tls_files() {
    diagnostics::check_rejected_files(program, "storage");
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
fn host_name_that_resolves_to_loopback_is_reported() {
    ::common::testing::loopback::check_warning(program);
}
