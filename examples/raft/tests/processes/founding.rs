//! Tests nodes that start on empty directories.

use ::common::testing::founding;

use crate::cluster::program;

#[test]
fn lone_node_starts_a_cluster_only_after_init() {
    founding::check_lone_node_needs_init(program, &["put", "k", "v"]);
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
fn following_logged_advice_lets_late_initial_member_restore_quorum() {
    let [_, after] = founding::follow_advice_for_late_member(program, [&["put", "k", "v"], &["get", "k"]]);
    assert!(after.starts_with("v (revision "), "{after}");
}

#[test]
fn local_cluster_of_one_node_needs_no_init() {
    let output = crate::cluster::run(["local", "--size=1", "-e", "put k v"]);
    assert_eq!(output.code, Some(0), "{output:?}");
}
