//! Tests nodes that start on empty directories.

use ::common::testing::founding;

use crate::cluster::program;

#[test]
fn nodes_start_a_cluster_only_after_init() {
    for size in [1, 3] {
        founding::check_cluster_needs_init(program, size, &["put", "k", "v"]);
    }
}

#[test]
fn wiped_nodes_are_rejected_with_or_without_init() {
    founding::check_wiped_nodes_are_rejected(program, &["put", "k", "v"]);
}

#[test]
fn serve_rejects_options_that_do_not_name_one_cluster() {
    founding::check_rejected_options(program);
}

#[test]
fn waiting_initial_member_names_the_absent_node_and_the_remedies() {
    founding::check_waiting_is_explained(program);
}

#[test]
fn late_initial_member_restores_the_quorum_after_init() {
    let [_, after] = founding::start_late_member(program, [&["put", "k", "v"], &["get", "k"]]);
    assert!(after.starts_with("v (revision "), "{after}");
}

#[test]
fn local_cluster_of_one_node_needs_no_init() {
    let output = crate::cluster::run(["local", "--size=1", "-e", "put k v"]);
    assert_eq!(output.code, Some(0), "{output:?}");
}
