//! Tests that a node reports its problems.

use ::common::testing::troubles::{self, LoneNode};

use crate::cluster::program;

#[test]
fn a_file_comes_back_byte_for_byte() {
    LoneNode::start(program, &[]).round_trip_files();
}

#[test]
fn a_node_without_its_directory_refuses_writes_and_still_serves_its_data() {
    LoneNode::start(program, &[]).lose_stored_data(&["get", "k"]);
}

#[test]
fn status_and_metrics_tell_of_certificates() {
    troubles::check_certificates(program, "raft");
}

#[test]
#[cfg(target_os = "linux")]
fn a_host_name_that_resolves_to_loopback_is_reported() {
    ::common::testing::loopback::check_warning(program);
}
