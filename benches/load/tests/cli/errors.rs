//! Invalid options are rejected with a message that explains how to fix them.

use crate::program::expect_failure;

fn assert_error(args: &[&str], expected: &str) {
    let stderr = expect_failure(args);
    assert!(stderr.contains(expected), "{args:?}: {stderr}");
}

#[test]
#[ignore = "slow: runs benchmarks"]
fn unknown_name_error_lists_valid_names() {
    assert_error(
        &["run", "--calls", "quorums"],
        "no call type matches `quorums`: they are rpc, quorum-first,",
    );
    assert_error(&["run", "--calls", "("], "unclosed group");

    let contenders = "there is no contender `grpc`: they are gorums, tonic, tarpc, raw-tcp, or `all` of them";
    assert_error(&["run", "--contenders", "grpc"], contenders);
    assert_error(&["run", "--contenders", "tonic,tonic"], "--contenders names tonic twice");

    assert_error(
        &["sweep", "--axis", "size"],
        "[possible values: nodes, payload, in-flight, clients, rate, workers]",
    );
}

#[test]
#[ignore = "slow: runs benchmarks"]
fn rejects_invalid_numbers() {
    assert_error(&["run", "--nodes", "0"], "at least 1 is needed");
    assert_error(&["run", "--in-flight", "many"], "a number from 1 up is needed");
    assert_error(&["run", "--payload", "1g"], "a number of bytes, or of KiB as in `16k`");
    assert_error(&["run", "--payload", "5m"], "messages are limited to 4 MiB");
    assert_error(&["run", "--duration", "soon"], "--duration");
    assert_error(&["run", "--duration", "0s"], "--duration has to be longer than 0");
    assert_error(
        &["sweep", "--axis", "nodes", "--values", "3,x"],
        "--values has `x`: a number from 1 up is needed",
    );
}

#[test]
#[ignore = "slow: runs benchmarks"]
fn rejects_conflicting_options() {
    let quorum = "a quorum of 4 needs as many nodes: there are 3, see --nodes";
    assert_error(&["run", "--quorum-size", "4"], quorum);
    assert_error(&["sweep", "--axis", "nodes", "--values", "5,3", "--quorum-size", "4"], "--values has `3`");
    assert_error(
        &["run", "--calls", "multicast$", "--contenders", "tonic,tarpc"],
        "no contender can do this",
    );
    assert_error(&["run", "--local-node", "--contenders", "raw-tcp"], "no contender can do this");
    assert_error(&["black-hole", "--calls", "quorum-all"], "of which one never replies");
    assert_error(&["black-hole", "--nodes", "1"], "give at least 2 --nodes");
    assert_error(&["run", "--json", "--csv"], "cannot be used with");
}

#[test]
#[ignore = "slow: runs benchmarks"]
fn rejects_invalid_remote_setups() {
    let one = ["run", "--remotes", "127.0.0.1:1"];
    let more = "3 nodes need 2 more --remotes: start them with `gorums-bench serve`";

    assert_error(&[&one[..], &["--nodes", "3"]].concat(), more);
    assert_error(&[&one[..], &["--contenders", "all"]].concat(), "servers at --remotes are of one contender");

    assert_error(&["idle", "--remotes", "127.0.0.1:1"], "servers of this process");
    assert_error(&["serve", "nowhere"], "cannot listen on `nowhere`");

    // Nothing listens on port 1.
    assert_error(&[&one[..], &["--rounds", "1"]].concat(), "every measurement has failed");
}
