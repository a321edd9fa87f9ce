//! Tests for the server interceptors that `--interceptors` selects.

use std::time::{Duration, Instant};

use crate::common::{assert_failed, run, run_temporary};

#[test]
fn nofoo_interceptor_rejects_requests_for_foo() {
    for command in ["qc write foo x", "rpc 2 read foo"] {
        let run =
            run_temporary(&["--interceptors", "nofoo", "-e", "qc write bar x; qc read bar", "-e", command]);

        assert_eq!(run.out, "Write OK\nbar = x\n");
        assert_failed(&run, "the `nofoo` interceptor rejects requests for the key `foo`");
    }
}

/// The first interceptor is the outermost, so it does not see the metadata that inner interceptors add to a
/// request.
#[test]
fn logging_interceptor_sees_metadata_added_by_outer_interceptor() {
    for (interceptors, logged) in [
        ("metadata,logging,nofoo", "proto.Storage.WriteRPC from 127.0.0.1:"),
        ("metadata,logging,nofoo", " [metadata]: PermissionDenied: the `nofoo` interceptor"),
        ("logging,metadata,nofoo", ": PermissionDenied: the `nofoo` interceptor"),
    ] {
        let run = run_temporary(&["--interceptors", interceptors, "-v", "-e", "rpc 1 write foo x"]);
        assert!(run.err.contains(logged), "{run:?}");
        assert_eq!(run.err.contains("[metadata]"), interceptors.starts_with("metadata"), "{run:?}");
    }
}

#[test]
fn delayed_interceptor_delays_requests() {
    let started = Instant::now();
    let run = run_temporary(&["--interceptors", "delayed", "-e", "qc write k v; qc read k"]);

    assert_eq!(run.out, "Write OK\nk = v\n");
    assert_eq!(run.code, Some(0));
    assert!(started.elapsed() >= Duration::from_millis(200), "{:?}", started.elapsed());
}

#[test]
fn invalid_interceptor_and_tls_options_are_reported() {
    let unknown = run_temporary(&["--interceptors", "nobar", "-e", "nodes"]);
    assert_eq!(unknown.code, Some(2));
    assert!(unknown.err.contains("[possible values: logging, nofoo, metadata, delayed]"), "{unknown:?}");

    let remote = run(&["--nodes", "127.0.0.1:1", "--interceptors", "nofoo"]);
    assert_eq!(remote.code, Some(2));

    let incomplete = run(&["serve", "--id", "1", "--nodes", "127.0.0.1:0", "--tls-ca", "ca.pem"]);
    assert!(incomplete.err.contains("also requires --tls-cert and --tls-key"), "{incomplete:?}");
    assert_eq!(incomplete.code, Some(2));

    let local = run_temporary(&["--tls-ca", "ca.pem", "-e", "nodes"]);
    assert!(local.err.contains("in-process nodes do not use TLS"), "{local:?}");
}
