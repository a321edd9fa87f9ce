//! Every key and certificate in a PEM file is loaded, or the file is rejected with the cause.

use fastrand::Rng;
use gorums::{ClientTls, NodeError, PrivateKey, PublicKey, Server, ServerTls, TlsError};
use rcgen::{BasicConstraints, IsCa};
use test_support::seeds;

use crate::assert_contains;
use crate::proofs::{Certified, certify};
use crate::service::{CallsNodeClient, CallsServer, Journal};
use crate::world::{World, address};

/// Starts node 1 with the `server` settings, and calls it once with the `client` settings.
pub async fn call(client: ClientTls, server: ServerTls) -> Result<(), NodeError> {
    let world = World::default();
    let server = Server::builder().tls(server).add_service(CallsServer::new(Journal::default()));
    tokio::spawn(server.serve_with_incoming(world.network.listen(address(1))));
    let nodes = world.dialler().tls(client).node(1, address(1)).connect_lazy().unwrap();
    nodes.nodes()[0].who(0).await.map(drop)
}

fn authority(number: u32, issuer: Option<&Certified>) -> Certified {
    certify(number, IsCa::Ca(BasicConstraints::Unconstrained), issuer)
}

fn prefixed(prefix: &str, text: &str) -> String {
    text.lines().flat_map(|line| [prefix, line, "\n"]).collect()
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Joins the blocks into a file, and saves it as a random editor might.
fn saved(blocks: &[String], rng: &mut Rng) -> Vec<u8> {
    const TITLES: [&str; 8] = [
        "",
        "Zürich\n======\n",
        "Bag Attributes\n  localKeyID: 01\nsubject=CN=FRONT-END CA\n",
        "# Copy from -----BEGIN CERTIFICATE----- on:\n",
        "----------\n",
        "----- Backup CA -----\n",
        "--- ENDPOINT CA ---\n",
        "--- END of the old CAs ---\n",
    ];

    let mut text = String::new();
    for block in blocks {
        let line_end = rng.choice(["\n", "\r\n", "\r", " \t\n", "\n\n"]).unwrap();
        text += &[rng.choice(TITLES).unwrap(), block].concat().replace('\n', line_end);
    }
    let text = [text.trim_end(), rng.choice(["", "\n", "\r\n\x1a", "\x1a", "\n\0"]).unwrap()].concat();

    let marked = format!("\u{feff}{text}");
    match rng.u8(..4) {
        0 => utf16(&marked, u16::to_le_bytes),
        1 => utf16(&marked, u16::to_be_bytes),
        2 => marked.into_bytes(),
        _ => text.into_bytes(),
    }
}

#[tokio::test(start_paused = true)]
async fn parses_every_pem_block_despite_formatting() {
    let root = authority(7, None);
    let other = authority(8, None);
    let intermediate = authority(9, Some(&root));
    let own = certify(1, IsCa::NoCa, Some(&intermediate));
    let public = PublicKey::from_bytes(own.der()).unwrap();
    let [cas_file, own_file] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());

    for seed in seeds(25) {
        let rng = &mut Rng::with_seed(seed);
        let mut cas = [root.pem(), other.pem(), other.pem()];
        rng.shuffle(&mut cas);
        let mut identity = vec![own.pem(), intermediate.pem()];
        identity.insert(rng.usize(..=2), own.key().serialize_pem());
        let cas = saved(&cas, rng);
        let identity = saved(&identity, rng);
        std::fs::write(&cas_file, &cas).unwrap();
        std::fs::write(&own_file, &identity).unwrap();

        let mut load = || {
            for key in [
                PublicKey::from_bytes(&identity)?,
                PublicKey::from_file(&own_file)?,
                PublicKey::from_bytes(saved(&[own.key().public_key_pem(), other.pem()], rng))?,
                PrivateKey::from_bytes(&identity)?.public_key(),
                PrivateKey::from_file(&own_file)?.public_key(),
            ] {
                assert_eq!(key, public, "seed {seed}");
            }

            let mut client = ClientTls::from_ca_file(&cas_file)?.identity_files(&own_file, &own_file)?;
            let mut server = ServerTls::from_files(&own_file, &own_file)?.client_ca_file(&cas_file)?;
            match rng.u8(..4) {
                0 => client.reload().and(server.reload())?,
                1 => {
                    client.replace_ca_pem(&cas).and(client.replace_identity_pem(&identity, &identity))?;
                    server.replace_client_ca_pem(&cas).and(server.replace_pem(&identity, &identity))?;
                }
                2 => {
                    client = ClientTls::from_ca_pem(&cas)?.identity_pem(&identity, &identity)?;
                    server = ServerTls::from_pem(&identity, &identity)?.client_ca_pem(&cas)?;
                }
                _ => {}
            }
            Ok::<_, TlsError>((client, server))
        };

        let (client, server) = load().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        call(client, server).await.unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
    }
}

/// Returns copies of `block` with the start, the end or one line missing, or with corrupted markers.
fn damaged(block: &str) -> Vec<String> {
    // A run of dashes could be just a separator, so keep at least one letter of the marker.
    let starts = ("-----B".len()..block.trim_end().len()).map(|len| block[..len].to_owned());
    let ends = (1..block.find("\n-----END").unwrap()).map(|len| block[len..].to_owned());
    let gaps = block.lines().map(|line| block.replace(&format!("{line}\n"), ""));
    let edited = [block.replace("--", "–"), block.replace("-----", "----"), prefixed("> ", block)];
    starts.chain(ends).chain(gaps).chain(edited).collect()
}

#[test]
fn damaged_block_is_never_silently_skipped() {
    let own = certify(1, IsCa::NoCa, None);
    let other = authority(2, None);
    let key = own.key().serialize_pem();
    let intact = other.pem();
    for block in damaged(&own.pem()) {
        let first = format!("{block}\n{intact}");
        let last = own.pem() + &block;
        assert_contains(PublicKey::from_bytes(&first).expect_err(&first), "line");
        assert_contains(ServerTls::from_pem(&last, &key).expect_err(&last), "line");
        for file in [first, last, block + &intact] {
            assert_contains(ClientTls::from_ca_pem(&file).expect_err(&file), "line");
        }
    }

    for block in damaged(&own.key().public_key_pem()) {
        PublicKey::from_bytes(format!("{block}\n{intact}")).expect_err(&block);
    }

    for block in damaged(&key) {
        let file = format!("{block}\n{}", other.key().serialize_pem());
        let error = PrivateKey::from_bytes(file).expect_err(&block).to_string();
        assert!(error.contains("line"), "{error}");

        // The error must not leak any key material.
        let key_material = &key.lines().nth(1).unwrap()[..8];
        assert!(!error.contains(key_material), "{error}");
    }
}

#[test]
fn reformatted_block_is_rejected_with_line_and_cause() {
    let intact = authority(1, None).pem();
    let pem = authority(2, None).pem();
    let bad_marker = format!("line {} has a marker, but does not start a block", intact.lines().count() + 1);

    for block in [
        prefixed("  ", &pem),
        prefixed("\t", &pem),
        format!("\"{}\"", pem.trim_end()),
        format!("\u{feff}{pem}"),
        pem.replace('\n', " "),
        pem.replace('\n', ""),
        pem.replace('\n', "\\n"),
        pem.replace("-----", "—–"),
        pem.replace("-----", "----- "),
        "-----END CERTIFICATE-----".to_owned(),
        "Paste all from -----BEGIN CERTIFICATE----- to -----END CERTIFICATE----- here.".to_owned(),
    ] {
        assert_contains(ClientTls::from_ca_pem(intact.clone() + &block).expect_err(&block), &bad_marker);
    }

    let joined = [intact.trim_end(), &pem].concat();
    assert_contains(ClientTls::from_ca_pem(joined).unwrap_err(), "END marker on a line of its own");

    let partly_commented = format!("#{pem}{intact}");
    assert_contains(ClientTls::from_ca_pem(partly_commented).unwrap_err(), "does not start a block");
}

#[test]
fn mixed_encodings_are_rejected() {
    let ca = authority(1, None);
    let pem = ca.pem();
    let wide = utf16(&format!("\u{feff}{pem}"), u16::to_le_bytes);

    for file in [
        [pem.as_bytes(), ca.der()].concat(),
        [ca.der(), pem.as_bytes()].concat(),
        [pem.as_bytes(), &wide].concat(),
        [&wide, pem.as_bytes()].concat(),
        utf16(&pem, u16::to_le_bytes),
    ] {
        assert_contains(ClientTls::from_ca_pem(file).unwrap_err(), "has binary data, such as DER");
    }
}

#[test]
fn damage_to_unused_block_rejects_whole_file() {
    let own = certify(1, IsCa::NoCa, None);
    let pem = own.pem();
    let key = own.key().serialize_pem();

    assert_contains(ClientTls::from_ca_pem(pem.clone() + &key[40..]).unwrap_err(), "does not start a block");
    assert_contains(PrivateKey::from_bytes(key + &pem[..100]).unwrap_err(), "missing section end");
    assert_contains(PublicKey::from_bytes(pem.clone() + &pem[..100]).unwrap_err(), "missing section end");
}

#[tokio::test(start_paused = true)]
async fn commented_out_block_is_not_trusted() {
    let [old, new] = [(); 2].map(|()| certify(1, IsCa::NoCa, None));
    let pem = old.pem();
    for comment in [prefixed("# ", &pem), prefixed("// ", &pem), prefixed(";", &pem)] {
        let client = ClientTls::from_ca_pem(comment + &new.pem()).unwrap();
        for (own, is_trusted) in [(&old, false), (&new, true)] {
            let server = ServerTls::from_pem(own.pem(), own.key().serialize_pem()).unwrap();
            assert_eq!(call(client.clone(), server).await.is_ok(), is_trusted);
        }
    }
}

#[test]
fn harmless_trailing_text_is_ignored() {
    let pem = certify(1, IsCa::NoCa, None).pem();

    for rest in [&b"-----"[..], b"END CERTIFICATE LIST", b"Z\xfcrich, in Latin-1"] {
        ClientTls::from_ca_pem([pem.as_bytes(), rest].concat()).unwrap();
    }
}
