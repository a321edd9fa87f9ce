//! Tests a mounted server, whose shutdown must not wait for a silent client.

use std::io::Write;

use axum::Router;
use axum::routing::get;
use gorums::{Configuration, Server};
use protocols::axum_host::serve;
use test_support::{MIB, MINUTE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::register::{Memory, RegisterClient, RegisterServer, value};

#[tokio::test]
async fn serves_both_protocols_and_shuts_down_despite_a_silent_client() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let nodes = Configuration::builder().nodes([address]).connect_lazy().unwrap();
    let mut silent = std::net::TcpStream::connect(address).unwrap();
    silent.write_all(b"GET / HTTP/1.1\r\n").unwrap();

    let mut has_called = false;
    let calls = async {
        assert!(!nodes.write(value(&"x".repeat(5 * MIB), 8)).all().await.unwrap_err().is_transient());
        nodes.write(value(&"x".repeat(3 * MIB), 7)).no_timeout().all().await.unwrap();
        assert_eq!(nodes.read().no_timeout().newest().await.unwrap().version, 7);

        let mut browser = TcpStream::connect(address).await.unwrap();
        browser.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        let mut page = String::new();
        browser.read_to_string(&mut page).await.unwrap();
        assert!(page.ends_with("hello"), "{page}");
        has_called = true;
    };

    let app = Router::new().route("/", get(async || "hello"));
    let server = Server::builder().add_service(RegisterServer::new(Memory::default()));
    timeout(MINUTE, serve(listener, app, server, calls)).await.unwrap().unwrap();

    assert!(has_called);
}
