//! Generates the tonic clients and servers for the contenders, and passes the compiler version to the
//! program.

use std::env;
use std::process::Command;

use tonic_build::manual::{Builder, Method, MethodBuilder, Service};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=COMPILER={}", compiler());

    let echo = method("Echo", "crate::message::Request", "crate::message::Reply").build();
    let route = method("Route", "crate::message::NumberedRequest", "crate::message::NumberedReply");
    let store = method("Store", "bytes::Bytes", "u64").client_streaming().build();
    let load = method("Load", "u64", "bytes::Bytes").server_streaming().build();
    let reflect = method("Reflect", "bytes::Bytes", "bytes::Bytes").build();

    let service = |name| Service::builder().name(name).package("bench");
    Builder::new().compile(&[
        service("Peer").method(echo).build(),
        service("Router").method(route.client_streaming().server_streaming().build()).build(),
        service("Bulk").method(store).method(load).build(),
        service("Mirror").method(reflect).build(),
    ]);
}

fn method(name: &str, input: &str, output: &str) -> MethodBuilder {
    let method = Method::builder().name(name.to_lowercase()).route_name(name);
    method.input_type(input).output_type(output).codec_path("tonic_prost::ProstCodec")
}

/// Returns the output of `rustc --version`.
fn compiler() -> String {
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).arg("--version").output().map(|output| output.stdout);
    let version = output.ok().and_then(|version| String::from_utf8(version).ok());
    version.map_or_else(|| "an unknown compiler".to_owned(), |version| version.trim().to_owned())
}
