//! Clients, servers and systems accept gRPC's `unix:` addresses.
#![cfg(unix)]

use std::error::Error;
use std::io;

use gorums_core::{ConfigError, Configuration, Server, ServerError, ServerHandle, System};
use tempfile::{TempDir, tempdir};

use crate::common::{OnConfiguration, SAFE, Test, spawn, text, within};

/// Returns an address of the form `unix:///absolute/path`.
fn address(directory: &TempDir, name: &str) -> String {
    format!("unix://{}", directory.path().join(name).display())
}

async fn serve(address: &str) -> Result<ServerHandle, ServerError> {
    let server = Server::builder().add_service(Test::new(1)).bind_address(address).await?;
    let handle = server.handle();
    spawn(server.serve());
    Ok(handle)
}

async fn assert_answers(nodes: &Configuration) {
    let reply = nodes.quorum_call(&SAFE, text("a")).wait_for_ready(true).all();
    assert_eq!(within("a reply", reply).await.unwrap().text, "a");
}

#[track_caller]
fn assert_in_use(error: &ServerError) {
    let ServerError::Bind { source, .. } = error else { panic!("{error:#}") };
    assert_eq!(source.kind(), io::ErrorKind::AddrInUse, "{error:#}");
}

#[tokio::test]
async fn both_spellings_reach_the_socket() {
    let directory = tempdir().unwrap();
    let long = address(&directory, "node.sock");
    let short = long.replacen("//", "", 1);
    let _server = serve(&long).await.unwrap();

    for address in [long, short] {
        assert_answers(&Configuration::builder().nodes([address]).connect().await.unwrap()).await;
    }
}

#[tokio::test]
async fn restarted_server_replaces_its_old_socket() {
    let directory = tempdir().unwrap();
    let address = address(&directory, "node.sock");
    let first = Server::builder().bind_address(&address).await.unwrap();
    let nodes = Configuration::builder().nodes([&address]).connect_lazy().unwrap();

    drop(first);
    let _second = serve(&address).await.unwrap();

    assert_answers(&nodes).await;
}

#[tokio::test]
async fn socket_of_running_server_is_left_alone() {
    let directory = tempdir().unwrap();
    let address = address(&directory, "node.sock");
    let _first = serve(&address).await.unwrap();

    assert_in_use(&serve(&address).await.unwrap_err());

    assert_answers(&Configuration::builder().nodes([address]).connect().await.unwrap()).await;
}

#[tokio::test]
async fn regular_file_is_left_alone() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("data");
    std::fs::write(&path, "precious").unwrap();

    assert_in_use(&serve(&address(&directory, "data")).await.unwrap_err());

    assert_eq!(std::fs::read_to_string(path).unwrap(), "precious");
}

#[tokio::test]
async fn members_listen_on_their_addresses() {
    let directory = tempdir().unwrap();
    let addresses = ["1.sock", "2.sock"].map(|name| address(&directory, name));

    let mut systems = Vec::new();
    for id in [1_u32, 2] {
        let bound = System::builder().own(id).nodes(&addresses).bind().await.unwrap();
        systems.push(bound.add_service(Test::new(id.into())).serve());
    }

    for system in &systems {
        let peers = within("both members", system.wait_for_peers(|peers| peers.len() == 2)).await.unwrap();
        assert_answers(&peers).await;
        assert_eq!(system.local_addr(), None);
    }
}

#[tokio::test]
async fn clients_and_servers_explain_a_bad_address() {
    let too_long = format!("unix:/{}", "x".repeat(200));

    for (address, expected) in
        [("unix:", "no path"), ("unix://run/node.sock", "needs an absolute path"), (&*too_long, "too long")]
    {
        let error = Configuration::builder().nodes([address]).connect_lazy().unwrap_err();
        assert!(
            matches!(error, ConfigError::BadAddress { reason, .. } if reason.contains(expected)),
            "{error}"
        );

        let error = serve(address).await.unwrap_err();
        assert!(error.source().unwrap().to_string().contains(expected), "{error:#}");
    }
}
