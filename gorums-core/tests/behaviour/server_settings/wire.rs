//! A connector that records its traffic, and can add TLS for any kind of caller.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use gorums_core::{BoxedIo, Connector};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio_util::io::{InspectReader, InspectWriter};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_LEN: usize = 9;
const DATA_FRAME: u8 = 0;

/// The bytes that each connection has received and sent.
type Recordings = Mutex<Vec<[Vec<u8>; 2]>>;

#[derive(Clone)]
pub struct Wire {
    network: Arc<dyn Connector>,
    uses_tls: bool,
    recordings: Arc<Recordings>,
}

impl Wire {
    pub fn new(network: impl Connector, uses_tls: bool) -> Self {
        Self { network: Arc::new(network), uses_tls, recordings: Arc::default() }
    }

    pub fn connections(&self) -> usize {
        self.recordings.lock().unwrap().len()
    }

    /// Returns whether `text` was sent or received in a standard HTTP/2 DATA frame.
    pub fn has_data_frame_with(&self, text: &str) -> bool {
        self.recordings.lock().unwrap().iter().flatten().any(|bytes| {
            let mut rest = bytes.strip_prefix(PREFACE).unwrap_or(bytes);
            while let Some(&[high, middle, low, kind]) = rest.first_chunk() {
                let len = FRAME_HEADER_LEN + u32::from_be_bytes([0, high, middle, low]) as usize;
                let frame;
                (frame, rest) = rest.split_at(len.min(rest.len()));
                if kind == DATA_FRAME && String::from_utf8_lossy(frame).contains(text) {
                    return true;
                }
            }
            false
        })
    }

    fn record(&self, io: BoxedIo) -> BoxedIo {
        let index = self.connections();
        self.recordings.lock().unwrap().push(Default::default());

        let recorder = |direction: usize| {
            let recordings = self.recordings.clone();
            move |bytes: &[u8]| recordings.lock().unwrap()[index][direction].extend_from_slice(bytes)
        };
        Box::new(InspectWriter::new(InspectReader::new(io, recorder(0)), recorder(1)))
    }
}

impl Connector for Wire {
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        let wire = self.clone();
        Box::pin(async move {
            let mut io = wire.network.connect(address).await?;
            if wire.uses_tls {
                io = Box::new(anonymous_tls().connect("node".try_into().unwrap(), io).await?);
            }
            Ok(wire.record(io))
        })
    }
}

#[allow(deprecated, reason = "ring is the provider that the `tls` feature uses")]
fn anonymous_tls() -> TlsConnector {
    let builder = ClientConfig::builder_with_provider(ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().unwrap().dangerous();
    let mut config = builder.with_custom_certificate_verifier(Arc::new(AnyServer)).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config).into()
}

/// A verifier that accepts any server, because no CA has signed the keys in these tests.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
