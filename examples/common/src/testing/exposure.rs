//! Tests that a node without TLS serves other machines only if it is asked to.

use std::fs;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

use super::Certificates;
use crate::processes::free_addresses;

/// Checks each way to permit a wildcard address, and that a node without one exits before it creates its
/// directory. `prefix` is that of the program's environment variables.
pub fn check_wildcard_needs_tls_or_insecure(program: fn() -> Command, prefix: &str) {
    let directory = TempDir::new().unwrap();
    let data = directory.path().join("data");
    let variable = format!("{prefix}_INSECURE");
    let config = directory.path().join("config");
    fs::write(&config, "serve.insecure = true").unwrap();

    let peer = free_addresses(1).unwrap().remove(0);
    let nodes = format!("--nodes=1=127.0.0.1:1,2={peer}");

    // A node that starts stops again immediately, because its stdin is closed.
    let serve = |listen: &str| {
        let _ = fs::remove_dir_all(&data);
        let mut command = program();
        command.args([&nodes, "serve", "--id=1", "--until-stdin-closes", "--listen", listen]);
        command.arg("--data").arg(&data).stdin(Stdio::null());
        command
    };
    let assert_rejected = |command: &mut Command| {
        let Output { status, stderr, .. } = command.output().unwrap();
        let message = String::from_utf8_lossy(&stderr);

        assert_eq!(status.code(), Some(2), "{command:?}: {message}");
        for remedy in ["--tls-ca", "--insecure", &variable] {
            assert!(message.contains(remedy), "{command:?}: {message}");
        }
        assert!(!data.exists(), "{command:?}");
    };
    let assert_listens = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.stdout.starts_with(b"listening on 0.0.0.0:"), "{command:?}: {output:?}");
    };

    for wildcard in ["0.0.0.0:0", "[::]:0", "[::ffff:0.0.0.0]:0"] {
        assert_rejected(&mut serve(wildcard));
    }
    if cfg!(target_os = "linux") {
        // The resolver expands this host name to 0.0.0.0.
        assert_rejected(&mut serve("0:0"));
    }
    assert_rejected(serve("0.0.0.0:0").env(&variable, "false"));

    assert_listens(serve("0.0.0.0:0").arg("--insecure"));
    assert_listens(serve("0.0.0.0:0").env(&variable, "true"));
    assert_listens(serve("0.0.0.0:0").env(&variable, "1"));
    assert_listens(serve("0.0.0.0:0").arg("--config").arg(&config));
    assert_listens(serve("0.0.0.0:0").args(Certificates::new(directory.path()).options("node", Some(1))));
}
