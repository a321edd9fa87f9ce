#!/usr/bin/env python3
"""Measures what gorums, tonic and tarpc cost to compile, and prints a table: `benches/build_cost.py`.

It generates one program for each framework. The program serves three nodes, and calls each method of a service on a majority of
them. Times are CPU seconds of the compiler and the linker. Crates that are already built keep the times of their last build.
"""

import argparse
import json
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
WORK = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "build-cost"
PAGE_MARK, END_MARK = "<!-- figures: build-cost -->\n", "<!-- end -->"
# Set for the compiler's wrapper, which is this script: the folder in which it saves the time of each crate.
TIMES = "BUILD_COST_TIMES"
PROFILES = {"release": "release", "debug": "dev"}
# What a framework adds to the libraries that such programs share: Tokio, h2, prost and serde.
OWN_CRATES = {
    "gorums": "gorums gorums_core gorums_gen gorums_macros",
    "tonic": "axum axum_core hyper hyper_timeout hyper_util tonic tonic_build tonic_prost tower",
    "tarpc": "bincode tarpc tarpc_plugins tokio_serde",
}

MANIFEST = f"""
[package]
name = "programs"
edition = "2024"
[workspace]
[dependencies]
futures-util = "0.3"
gorums = {{ path = {json.dumps(str(ROOT))} }}
prost = "0.14"
serde = {{ version = "1", features = ["derive"] }}
tarpc = {{ version = "0.38", features = ["serde-transport-bincode", "tcp", "tokio1"] }}
tokio = {{ version = "1", features = ["macros", "net", "rt-multi-thread"] }}
tonic = "0.14"
tonic-prost = "0.14"
[build-dependencies]
tonic-build = "0.14"
[profile.dev]
incremental = false
[profile.release]
strip = true
"""

# In these templates, a line with `#N` is repeated for each method, with its number.
BUILD_SCRIPT = """
use tonic_build::manual::{Builder, Method, Service};
fn main() {
    let method = |n: u32| Method::builder().name(format!("put{n}")).route_name(format!("Put{n}"))
        .input_type(format!("crate::Put{n}")).output_type(format!("crate::Stored{n}")).codec_path("tonic_prost::ProstCodec");
    let service = Service::builder().package("cost").name("Table")
        .method(method(#N).build())
        .build();
    Builder::new().compile(&[service]);
}
"""

PROST_FIELDS = (
    '#[prost(string, tag = "1")] key: String, #[prost(bytes, tag = "2")] value: Vec<u8>, '
    '#[prost(uint64, tag = "3")] version: u64'
)
PROST_MESSAGES = f"""
#[derive(Clone, PartialEq, prost::Message)] pub struct Put#N {{ {PROST_FIELDS} }}
#[derive(Clone, PartialEq, prost::Message)] pub struct Stored#N {{ {PROST_FIELDS} }}
"""
SERDE_MESSAGES = """
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)] pub struct Put#N { key: String, value: Vec<u8>, version: u64 }
#[derive(Debug, serde::Serialize, serde::Deserialize)] pub struct Stored#N { key: String, value: Vec<u8>, version: u64 }
"""
REPLY = "Stored#N { key: put.key, value: put.value, version: #N }"

# What gorums does for its users.
MAJORITY = """
use futures_util::StreamExt;
async fn majority<T, E>(calls: impl Iterator<Item = impl Future<Output = Result<T, E>>>) -> T {
    let mut calls: futures_util::stream::FuturesUnordered<_> = calls.collect();
    let mut has_one = false;
    loop {
        match calls.next().await.expect("no majority") {
            Ok(reply) if has_one => return reply,
            result => has_one |= result.is_ok(),
        }
    }
}
"""

GORUMS = f"""{PROST_MESSAGES}
#[gorums::service]
trait Table {{
    #[quorumcall] async fn put#N(&self, put: Put#N) -> Result<Stored#N, gorums::Status>;
}}
impl Table for () {{
    async fn put#N(&self, put: Put#N) -> Result<Stored#N, gorums::Status> {{ Ok({REPLY}) }}
}}
#[tokio::main]
async fn main() {{
    let mut addresses = Vec::new();
    while addresses.len() < 3 {{
        let server = gorums::Server::builder().add_service(TableServer::new(())).bind("127.0.0.1:0").await.unwrap();
        addresses.push(server.local_addr());
        tokio::spawn(server.serve());
    }}
    let nodes = gorums::Configuration::builder().nodes(addresses).connect().await.unwrap();
    assert_eq!(nodes.put#N(Put#N::default()).majority().await.unwrap().version, #N);
}}
"""

TONIC = f"""{PROST_MESSAGES}{MAJORITY}
use tonic::{{Request, Response, Status, transport::{{Server, server::TcpIncoming}}}};
include!(concat!(env!("OUT_DIR"), "/cost.Table.rs"));
#[tonic::async_trait]
impl table_server::Table for () {{
    async fn put#N(&self, put: Request<Put#N>) -> Result<Response<Stored#N>, Status> {{ let put = put.into_inner(); Ok(Response::new({REPLY})) }}
}}
#[tokio::main]
async fn main() {{
    let mut nodes = Vec::new();
    while nodes.len() < 3 {{
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{{}}", incoming.local_addr().unwrap());
        tokio::spawn(Server::builder().add_service(table_server::TableServer::new(())).serve_with_incoming(incoming));
        nodes.push(table_client::TableClient::connect(url).await.unwrap());
    }}
    assert_eq!(majority(nodes.iter_mut().map(|node| node.put#N(Put#N::default()))).await.get_ref().version, #N);
}}
"""

TARPC = f"""{SERDE_MESSAGES}{MAJORITY}
use tarpc::{{context, serde_transport::tcp, server::{{BaseChannel, Channel}}, tokio_serde::formats::Bincode}};
#[tarpc::service]
trait Table {{
    async fn put#N(put: Put#N) -> Stored#N;
}}
impl Table for () {{
    async fn put#N(self, _: context::Context, put: Put#N) -> Stored#N {{ {REPLY} }}
}}
#[tokio::main]
async fn main() {{
    let mut nodes = Vec::new();
    while nodes.len() < 3 {{
        let mut incoming = tcp::listen("127.0.0.1:0", Bincode::default).await.unwrap();
        let connection = tcp::connect(incoming.local_addr(), Bincode::default).await.unwrap();
        nodes.push(TableClient::new(Default::default(), connection).spawn());
        let channel = BaseChannel::with_defaults(incoming.next().await.unwrap().unwrap());
        tokio::spawn(channel.execute(().serve()).for_each(|call| async {{ tokio::spawn(call); }}));
    }}
    assert_eq!(majority(nodes.iter().map(|node| node.put#N(context::current(), Put#N::default()))).await.version, #N);
}}
"""
PROGRAMS = {"gorums": GORUMS, "tonic": TONIC, "tarpc": TARPC}


def time_compiler(times: Path) -> int:
    """Runs the compiler for cargo, and saves its CPU time under the name of the crate."""
    status = subprocess.run(sys.argv[1:], close_fds=False, check=False).returncode
    if crate := os.environ.get("CARGO_CRATE_NAME"):
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        (times / crate).write_text(str(usage.ru_utime + usage.ru_stime))
    return status


def expand(template: str, methods: int) -> str:
    def copies(line: str) -> list[str]:
        return [line.replace("#N", str(number)) for number in range(methods)] if "#N" in line else [line]

    return "\n".join(copy for line in template.splitlines() for copy in copies(line))


def build(profile: str, methods: int) -> dict[str, float]:
    """Builds and runs the programs. Returns the time of each crate."""
    times = WORK / f"{profile}-times"
    for folder in times, WORK / "src/bin":
        folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / "Cargo.lock", WORK)
    (WORK / "Cargo.toml").write_text(MANIFEST)
    (WORK / "build.rs").write_text(expand(BUILD_SCRIPT, methods))
    for framework, template in PROGRAMS.items():
        (WORK / f"src/bin/with_{framework}.rs").write_text(expand(template, methods))
    environment = {**os.environ, TIMES: str(times), "RUSTC_WRAPPER": str(Path(__file__).resolve())}
    options = ["--quiet", f"--profile={PROFILES[profile]}", f"--target-dir={WORK}/target"]
    if methods == 1:
        # Otherwise, an unchanged crate would keep its time from an earlier run, when the machine had another speed.
        packages = [f"--package={crate.replace('_', '-')}" for own in OWN_CRATES.values() for crate in own.split()]
        subprocess.run(["cargo", "clean", *options, *packages], cwd=WORK, env=environment, check=True)
    subprocess.run(["cargo", "build", *options], cwd=WORK, env=environment, check=True)
    for framework in PROGRAMS:
        subprocess.run([program_of(framework, profile)], timeout=60, check=True)
    return {file.name: float(file.read_text()) for file in times.iterdir()}


def program_of(framework: str, profile: str) -> Path:
    return WORK / "target" / profile / f"with_{framework}"


def rows(profile: str, methods: int) -> list[str]:
    costs: dict[str, list[tuple[float, int]]] = {framework: [] for framework in PROGRAMS}
    for count in 1, methods:
        seconds = build(profile, count)
        for framework, of_framework in costs.items():
            of_framework.append((seconds[f"with_{framework}"], program_of(framework, profile).stat().st_size))
    lines = []
    for framework, ((one, one_size), (many, size)) in costs.items():
        own = sum(seconds[crate] for crate in OWN_CRATES[framework].split())
        further = f"{(many - one) / (methods - 1):.2f} s, {(size - one_size) / (methods - 1) / 1e3:.0f} kB"
        lines.append(
            f"| {profile} | {framework} | {own:.0f} s | {one:.1f} s | {many:.1f} s | {further} | {size / 1e6:.1f} MB |"
        )
    return lines


def main() -> int:
    if TIMES in os.environ:
        return time_compiler(Path(os.environ[TIMES]))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--methods", type=int, default=30, help="of the larger program (default: 30)")
    parser.add_argument("--profile", choices=PROFILES, help="measure only this build")
    parser.add_argument("--page", type=Path, help="also replace the table between its markers in this file")
    options = parser.parse_args()
    if options.methods < 2:
        parser.error("--methods must be at least 2")
    if options.page and PAGE_MARK not in options.page.read_text(encoding="utf-8"):
        parser.error(f"{options.page} needs the lines `{PAGE_MARK.strip()}` and `{END_MARK}`")

    many = options.methods
    lines = [
        f"| build | framework | framework crates | 1 method | {many} methods | per extra method | size with {many} |",
        "|---|---|--:|--:|--:|--:|--:|",
    ]
    for profile in [options.profile] if options.profile else PROFILES:
        lines += rows(profile, many)
    table = "\n".join(lines)
    print(table)
    if options.page:
        before, _, rest = options.page.read_text(encoding="utf-8").partition(PAGE_MARK)
        options.page.write_text(f"{before}{PAGE_MARK}{table}\n{rest[rest.index(END_MARK) :]}", encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
