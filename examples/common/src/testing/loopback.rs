//! Tests a node whose host name resolves to a loopback address.

use std::fs;
use std::process::{Command, Stdio};

use super::Process;
use crate::Directory;
use crate::processes::free_addresses;

/// The resolver expands this to 127.0.0.1, but Rust does not parse it as an IP address. It therefore acts as
/// a host name, and needs no entry in `/etc/hosts`.
const HOST_NAME: &str = "127.1";

/// Checks that a node whose host name resolves to a loopback address logs a warning, unless it is started
/// with `--listen`.
pub fn check_warning(program: impl Fn() -> Command) {
    for has_listen in [false, true] {
        let address = free_addresses(1).unwrap().remove(0);
        let name = address.replace("127.0.0.1", HOST_NAME);
        let directory = Directory::new(None, "loopback");
        let log = directory.path().join("log");
        super::founding::init(program(), directory.path().join("data"));

        let mut serve = program();
        serve.args([&format!("--nodes=1={name}"), "serve", "--until-stdin-closes", "--id=1"]);
        serve.arg("--data").arg(directory.path().join("data"));
        serve.args(has_listen.then(|| format!("--listen={name}")));
        serve.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(fs::File::create(&log).unwrap());
        let _node = Process::spawn(&mut serve).expect_line(&format!("listening on {address}"));

        let log = fs::read_to_string(log).unwrap();
        let warns = log.lines().any(|line| line.contains("loopback address") && line.contains("--listen"));
        assert_eq!(warns, !has_listen, "{log}");
    }
}
