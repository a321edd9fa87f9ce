//! The deprecated flags from release 0.1.0: `--listen`, `--peers`, `--advertise` and `--cluster`.
//!
//! As in that release, these flags start servers that offer only the demo service. Unlike a storage node,
//! such a server may restart with no data, and its peers may be running Gorums for Go.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::ExitCode;

use common::terminate;
use gorums::{Configuration, Server, System};

use crate::cli::args::Args;
use crate::cli::cluster::{self, Wording};
use crate::cli::demo::Replica;
use crate::cli::demo::proto::StorageServer;
use crate::cli::failure::Failure;
use crate::cli::local::listen;
use crate::cli::serve::report_peers;
use crate::cli::{interceptors, output};

// Hidden flags are not read from the environment, so `STORAGE_LISTEN` applies only to `serve`.
#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    #[arg(long, short, hide = true, conflicts_with_all = ["cluster", "execute"])]
    pub(crate) listen: Option<String>,
    #[arg(long, short, hide = true, value_delimiter = ',', requires = "listen")]
    peers: Vec<String>,
    #[arg(long, hide = true, requires = "listen")]
    advertise: Option<String>,
    #[arg(long, hide = true, value_delimiter = ',', conflicts_with = "execute")]
    cluster: Vec<String>,
    #[arg(long, hide = true, requires = "listen")]
    until_stdin_closes: bool,
}

impl Flags {
    pub(crate) fn are_used(&self) -> bool {
        self.listen.is_some() || !self.cluster.is_empty()
    }

    /// Returns this server's id, and the addresses of all servers in id order.
    fn members(&self, listen: &str, bound: SocketAddr) -> Result<(u32, Vec<String>), Failure> {
        let mut peers = trimmed(&self.peers);
        let own = match &self.advertise {
            Some(address) => address.trim().to_owned(),
            None if listen.ends_with(":0") => bound.to_string(),
            None => listen.to_owned(),
        };

        if !peers.contains(&own) {
            if self.advertise.is_none() && bound.ip().is_unspecified() && !peers.is_empty() {
                return Err(Failure::Usage(format!(
                    "peers cannot reach this server at {own}: set --advertise to the address that they use"
                )));
            }

            // Sort the list so that every server assigns the same ids.
            peers.push(own.clone());
            peers.sort();
        }

        let index = peers.iter().take_while(|peer| **peer != own).count();
        Ok((1 + index as u32, peers))
    }
}

fn trimmed(addresses: &[String]) -> Vec<String> {
    addresses.iter().map(|address| address.trim().to_owned()).collect()
}

pub(crate) async fn run(args: &Args) -> Result<ExitCode, Failure> {
    if args.prompt.data.is_some() && std::env::var_os("STORAGE_DATA").is_none() {
        return Err(Failure::usage(
            "--listen and --cluster do not store data: use `storage serve` or `storage cluster`",
        ));
    }
    if let Some(address) = &args.compat.listen {
        return serve(address.trim(), args).await;
    }

    args.connection.tls.of_node().map_err(Failure::usage)?;
    let addresses = trimmed(&args.compat.cluster);
    let peers = addresses.join(",");
    let connect = format!("--connect {peers}");
    let wording = Wording { noun: "server", ended: "ended", invitation: "Talk", connect };
    let arguments = |_, address: &str| ["--listen", address, "--peers", &peers].map(OsString::from).into();
    cluster::supervise(args, (1..).zip(addresses).collect(), wording, &arguments).await
}

async fn serve(address: &str, args: &Args) -> Result<ExitCode, Failure> {
    let requested = terminate::requested_of_node()?;

    let tls = args.connection.tls.of_node().map_err(Failure::usage)?;
    let listener = listen(address).await?;
    let local = listener.local_addr()?;
    let (own, members) = args.compat.members(address, local)?;

    let mut server = interceptors::add(Server::builder(), &args.interceptors);
    let mut configuration = Configuration::builder().timeout(args.connection.timeout);
    if let Some(tls) = tls {
        // A server without peers needs no id in its certificate, and only its clients know its address.
        let own_address = members.get(own as usize - 1).map(String::as_str);
        let tls = if members.len() > 1 { tls.watch_as(own, own_address)? } else { tls.watch()? };
        server = tls.accept(server)?;
        configuration = tls.connect(configuration)?;
    }

    let system = System::builder().own(own).nodes(members).server(server).configuration(configuration);
    let bound = system.with_listener(listener)?;
    let service = StorageServer::new(Replica::new(bound.id(), bound.configuration().clone()));
    let system = bound.add_service(service).serve();

    output::result(&format!("listening on {local}"));
    tracing::info!(
        "--listen is deprecated, and serves only the demo calls: use `storage serve` to run the store"
    );

    tokio::select! {
        () = requested => {}
        () = terminate::stdin_closed(), if args.compat.until_stdin_closes => {}
        () = report_peers(&system, futures_util::stream::pending()) => {}
    }
    tracing::info!("stopping");
    system.stop().await?;
    Ok(ExitCode::SUCCESS)
}
