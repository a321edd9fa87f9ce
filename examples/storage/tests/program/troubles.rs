//! A node in trouble says what is wrong.

use ::common::testing::troubles::{self, LoneNode};

use crate::common::program;

#[test]
fn a_file_comes_back_byte_for_byte() {
    LoneNode::start(program, &[]).round_trip_files();
}

#[test]
fn a_node_without_its_directory_refuses_writes_and_still_serves_its_data() {
    let node = LoneNode::start(program, &[]);
    assert!(node.run(&["put", "k", "saved"]).status.success());
    node.lose_directory();
    for write in [&["put", "k", "lost"][..], &["delete", "k"]] {
        let refused = node.run(write);
        assert!(
            !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("was deleted"),
            "{refused:?}"
        );
    }
    let read = node.run(&["backup", "-"]);
    assert!(read.status.success() && String::from_utf8_lossy(&read.stdout).contains("saved"), "{read:?}");
}

#[test]
fn status_and_metrics_tell_of_certificates() {
    troubles::check_certificates(program, "storage");
}
