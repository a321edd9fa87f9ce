//! Mutual TLS: each node proves its id with a certificate, and clients without one are rejected.
//!
//!     cargo run -p gorums --example mutual_tls
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use gorums::{ClientTls, Configuration, Server, ServerTls, Status};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};

#[gorums::service(package = "example")]
trait Greeter {
    #[quorumcall]
    async fn greet(&self, name: String) -> Result<String, Status>;
}

struct Polite;

impl Greeter for Polite {
    async fn greet(&self, name: String) -> Result<String, Status> {
        Ok(format!("Hello, {name}!"))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let ca = create_ca()?;
    let mut nodes = Vec::new();
    for id in 1..=3 {
        // In production, load these with `ServerTls::from_files` and `client_ca_file`.
        let (certificate, key) = issue(&ca, Some(id))?;
        let tls = ServerTls::from_pem(certificate, key)?.client_ca_pem(ca.pem())?;

        let server = Server::builder().tls(tls).add_service(GreeterServer::new(Polite));
        let server = server.bind("127.0.0.1:0").await?;
        nodes.push((id, server.local_addr().to_string()));
        tokio::spawn(server.serve());
    }

    // This client presents a certificate, and checks each node's id against the node's certificate.
    let (certificate, key) = issue(&ca, None)?;
    let tls = ClientTls::from_ca_pem(ca.pem())?.identity_pem(certificate, key)?.require_node_id();
    let trusted = Configuration::builder().node_map(nodes.clone()).tls(tls).connect_lazy()?;
    println!("{}", trusted.all().greet("Ada".into()).await?);

    // This client trusts the nodes, but has no certificate of its own.
    let tls = ClientTls::from_ca_pem(ca.pem())?;
    let anonymous = Configuration::builder().node_map(nodes).tls(tls).connect_lazy()?;
    let error = anonymous.all().greet("Eve".into()).await.expect_err("the client has no certificate");
    println!("without a certificate: {error:#}");
    Ok(())
}

fn create_ca() -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "example CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate()?)
}

/// Returns a certificate and its private key, in PEM format. A node's certificate carries its id as a URI.
fn issue(ca: &CertifiedIssuer<'_, KeyPair>, node: Option<u32>) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
    if let Some(id) = node {
        params.subject_alt_names.push(SanType::URI(format!("gorums://node/{id}").try_into()?));
    }

    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, ca)?;
    Ok((certificate.pem(), key.serialize_pem()))
}
