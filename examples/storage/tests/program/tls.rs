//! Tests for nodes that authenticate each other with certificates.

use std::path::Path;

use ::common::testing::{Certificates, http, renewal};
use rcgen::SanType;
use test_support::blocking::eventually;

use crate::common::{Cluster, Run, Server, free_addresses, program, run, spawn_program};

fn issuer(name: &str) -> Certificates {
    Certificates::new(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name))
}

fn run_with_tls(addresses: &str, tls: &[String], commands: &str) -> Run {
    let mut arguments = vec!["--nodes", addresses, "--timeout", "20s", "-e", commands];
    arguments.extend(tls.iter().map(String::as_str));
    run(&arguments)
}

#[test]
fn mutual_tls_accepts_only_trusted_peers() {
    let certificates = issuer("mutual");
    let addresses = free_addresses(3);
    let list = addresses.join(",");
    let servers: Vec<_> = (1..=3)
        .map(|id| {
            let tls = certificates.options(&format!("node{id}"), Some(id));
            let id = id.to_string();
            let mut options = vec!["--id", &id, "--nodes", &list, "--in-memory"];
            options.extend(tls.iter().map(String::as_str));
            Server::start(&options)
        })
        .collect();

    let client = certificates.options("client", None);
    let run =
        run_with_tls(&list, &client, "qc write k v; qc read k; qc nwrite k w; qc nread k; put k x; get k");
    assert_eq!(run.out, "Write OK\nk = v\nNested write OK\nk = w\nOK\nx\n", "{run:?}");
    assert_eq!(run.code, Some(0), "{run:?}");

    let stranger = issuer("stranger").options("client", None);
    let run = run_with_tls(&list, &stranger, "qc read k");
    assert_eq!(run.code, Some(1));
    assert!(run.err.contains("certificate"), "{run:?}");

    let run = run_with_tls(&list, &[], "qc read k");
    assert_eq!(run.code, Some(1));
    assert!(run.err.contains("TLS"), "{run:?}");

    drop(servers);
}

#[test]
fn certificates_are_renewed_and_ca_is_rotated_under_load() {
    renewal::renew_under_load(program, &["put", "k", "v"]);
}

#[test]
fn joined_node_checks_renewals_against_its_address_in_the_store() {
    let certificates = issuer("joined");
    let [first] = free_addresses(1).try_into().unwrap();
    let start = |id: usize, listen: &str, tls: &[String]| {
        let id = format!("--id={id}");
        let mut options = vec![id.as_str(), "--nodes", &first, "--listen", listen, "--in-memory"];
        options.extend(tls.iter().map(String::as_str));
        Server::start(&options)
    };
    let localhost = || SanType::DnsName("localhost".try_into().unwrap());
    let tls =
        certificates.options_with("node2", Some(2), |params| params.subject_alt_names.push(localhost()));
    let _first = start(1, &first, &certificates.options("node1", Some(1)));
    let mut second = start(2, "127.0.0.1:0", &tls);

    let client = certificates.options("client", None);
    let member = format!("2={}", second.address);
    let mut join = vec!["--nodes", &first, "--timeout=60s", "join", &member];
    join.extend(client.iter().map(String::as_str));
    let joined = run(&join);
    assert_eq!(joined.code, Some(0), "{joined:?}");

    // The new certificate shares a host name with the old one, but peers do not use that name.
    certificates.options_with("node2", Some(2), |params| params.subject_alt_names[0] = localhost());
    second.process.wait_for_log("would reject");
}

#[test]
fn wildcard_address_needs_tls_or_insecure() {
    ::common::testing::exposure::check_wildcard_needs_tls_or_insecure(program, "STORAGE");
}

#[test]
fn node_with_rejected_files_is_not_ready_but_its_peers_are() {
    renewal::restart_with_rejected_files(program);
}

#[test]
fn renewal_must_cover_the_listed_and_the_saved_address() {
    renewal::renew_for_one_of_two_addresses(program);
}

#[test]
fn cluster_on_wildcard_address_needs_insecure() {
    let nodes = free_addresses(1)[0].replace("127.0.0.1", "0.0.0.0");

    let rejected = run(&["cluster", "--nodes", &nodes]);
    assert_eq!(rejected.code, Some(2), "{rejected:?}");
    assert!(rejected.err.contains("--insecure"), "{rejected:?}");

    let mut cluster = spawn_program(&["cluster", "--insecure", "--nodes", &nodes]);
    assert_eq!(cluster.line(), "1 nodes are up:");
}

#[test]
fn node_is_ready_while_its_peers_are_down() {
    let certificates = issuer("alone");
    let cluster = Cluster::new("tls-alone");
    let http_addresses = free_addresses(3);
    let start = |id: usize| {
        ::common::testing::founding::init_if_new(crate::common::program(), cluster.data.join(id.to_string()));
        let mut options = certificates.options(&format!("node{id}"), Some(id));
        options.push(format!("--id={id}"));
        options.push(format!("--nodes={}", cluster.addresses.join(",")));
        options.push(format!("--data={}", cluster.data.join(id.to_string()).display()));
        options.push(format!("--http={}", http_addresses[id - 1]));
        Server::start(&options.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let is_ready = || http(&http_addresses[0], "/ready").is_some_and(|(code, _)| code == 200);

    let servers = [1, 2, 3].map(start);
    eventually("node 1 is ready", is_ready);
    drop(servers);

    let _first = start(1);
    eventually("node 1 is ready without its peers", is_ready);
}
