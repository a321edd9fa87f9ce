//! Tests replacing certificates while they are in use.

use std::path::PathBuf;

use gorums_core::{ClientTls, ServerTls, TlsError};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};
use test_support::{Ca, Issued};

use crate::common::{ECHO, OnNode, text};
use crate::tls::fixture::{Fixture, failure};

/// A temporary directory for one test's files.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn write_identity(&self, issued: &Issued) {
        self.write("node.pem", &issued.certificate);
        self.write("node.key", &issued.key);
    }
}

#[tokio::test(start_paused = true)]
async fn reload_affects_only_new_connections() {
    let old = Ca::new("old");
    let new = Ca::new("new");
    let files = Files::new();
    files.write_identity(&old.issue(&["node1"]));
    let server = ServerTls::from_files(files.path("node.pem"), files.path("node.key")).unwrap();
    let mut fixture = Fixture::with_tls(server.clone(), old.client()).await;

    files.write_identity(&new.issue(&["node1"]));
    let with_old = fixture.configure(|builder| builder.tls(old.client()));
    with_old.node(1).unwrap().rpc(&ECHO, text("not reloaded yet")).await.unwrap();

    server.reload().unwrap();
    let with_new = fixture.configure(|builder| builder.tls(new.client()));
    fixture.undisturbed(async { with_new.wait_connected().await.unwrap() }).await;
    with_old.node(1).unwrap().rpc(&ECHO, text("the connection stays")).await.unwrap();

    let with_old = fixture.configure(|builder| builder.tls(old.client()));
    let error = failure(with_old.node(1).unwrap()).await;
    assert!(format!("{error:#}").contains("is not from a CA that this client trusts"), "{error}");

    drop((with_new, with_old));
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn failed_reload_keeps_current_certificates() {
    let ca = Ca::new("ca");
    let files = Files::new();
    let good = ca.issue(&["node1"]);
    files.write_identity(&good);
    files.write("ca.pem", &ca.pem);

    let server = ServerTls::from_files(files.path("node.pem"), files.path("node.key")).unwrap();
    let server = server.client_ca_file(files.path("ca.pem")).unwrap();
    let client = ClientTls::from_ca_file(files.path("ca.pem")).unwrap();
    let client = client.identity_files(files.path("node.pem"), files.path("node.key")).unwrap();
    let mut fixture = Fixture::with_tls(server.clone(), client.clone()).await;

    let breaks: [(&str, String); 5] = [
        ("node.pem", "-----BEGIN CERTIFICATE-----\nAAAA".into()),
        ("node.pem", ca.issue(&["node1"]).certificate),
        ("node.key", String::new()),
        ("ca.pem", String::new()),
        ("ca.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".into()),
    ];
    for (file, content) in breaks {
        files.write(file, &content);
        for error in [server.reload().unwrap_err(), client.reload().unwrap_err()] {
            assert!(error.to_string().contains(file), "{error}");
        }

        let another = fixture.configure(|builder| builder.tls(client.clone()));
        another.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap();

        files.write_identity(&good);
        files.write("ca.pem", &ca.pem);
        server.reload().unwrap();
        client.reload().unwrap();
    }

    let other = ca.issue(&["node1"]);
    let error = server.replace_pem(&other.certificate, &good.key).unwrap_err();
    assert!(matches!(error, TlsError::KeyMismatch { .. }), "{error}");
    server.reload().unwrap();
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn client_uses_new_certificates_when_it_redials() {
    let old = Ca::new("old");
    let new = Ca::new("new");
    let server = old.mutual(&["node1"]);
    let client = old.client_named(&["client"]);
    let fixture = Fixture::with_tls(server.clone(), client.clone()).await;

    let server_identity = new.issue(&["node1"]);
    let client_identity = new.issue(&["client"]);
    server.replace_pem(&server_identity.certificate, &server_identity.key).unwrap();
    server.replace_client_ca_pem(&new.pem).unwrap();
    fixture.healthy().rpc(&ECHO, text("over the old connection")).await.unwrap();

    fixture.cluster.faults(1).reset();
    let error = fixture.healthy().rpc(&ECHO, text("with the old certificates")).wait_for_ready(true).await;
    assert!(error.is_err());

    client.replace_ca_pem(&new.pem).unwrap();
    client.replace_identity_pem(&client_identity.certificate, &client_identity.key).unwrap();
    fixture.healthy().rpc(&ECHO, text("with the new ones")).wait_for_ready(true).await.unwrap();
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn reload_rejects_unusable_replacement_for_working_certificate() {
    let root = Ca::new("root");
    let files = Files::new();
    let names = ["node1", "gorums://node/1"];
    let ca = root.intermediate(4000);
    let expired_ca = root.intermediate(2021);
    let good = ca.issue(&names).followed_by(&ca);
    files.write_identity(&good);
    let server = ServerTls::from_files(files.path("node.pem"), files.path("node.key")).unwrap();
    let server = server.client_ca_pem(&root.pem).unwrap();
    let client = root.client().identity_files(files.path("node.pem"), files.path("node.key")).unwrap();
    let mut fixture = Fixture::with_tls(server.clone(), client.clone()).await;

    let with = |change: fn(&mut CertificateParams)| root.issue_with(&names, change);
    for (issued, reason) in [
        (root.issue_expired(&names), "it expired"),
        (with(|new| new.not_before = date_time_ymd(3000, 1, 1)), "not valid yet"),
        (with(|new| new.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)), "is a CA certificate"),
        (with(|new| new.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning]), "key usage"),
        (expired_ca.issue(&names).followed_by(&expired_ca), "intermediate CA expired"),
        (root.intermediate(4000).issue(&names).followed_by(&ca), "did not sign it"),
        (ca.issue(&names), "missing its intermediate CA"),
        (root.issue(&["node1", "gorums://node/2"]), "does not name gorums://node/1"),
        (root.issue(&["node1"]), "does not name gorums://node/1"),
    ] {
        files.write_identity(&issued);
        // Replacing the CA also rereads the other files.
        for result in [server.reload(), client.reload(), client.replace_ca_pem(&root.pem)] {
            let error = result.expect_err(reason).to_string();
            assert!(error.contains("node.pem"), "{reason}: {error}");
            assert!(error.contains(reason), "{reason}: {error}");
        }

        let another = fixture.configure(|builder| builder.tls(client.clone()));
        another.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap();
    }

    // A partially written file is rejected, wherever it is cut off.
    for (file, whole) in [("node.pem", &good.certificate), ("node.key", &good.key)] {
        files.write_identity(&good);
        for written in 0..whole.trim_end().len() {
            files.write(file, &whole[..written]);
            assert!(server.reload().is_err(), "{written} bytes of {file}");
        }
    }

    for usable in [ca.issue(&names).followed_by(&expired_ca).followed_by(&ca), root.issue(&names)] {
        files.write_identity(&usable);
        server.reload().unwrap();
        client.reload().unwrap();
    }
    fixture.cluster.finish().await;
}

#[test]
fn reloaded_server_certificate_must_share_a_hostname_with_the_old_one() {
    let ca = Ca::new("ca");
    let files = Files::new();
    let issue = |names: &str| ca.issue(&names.split(' ').collect::<Vec<_>>());

    for (old, new, is_accepted) in [
        ("a", "b", false),
        ("a gorums://node/1", "b gorums://node/1", false),
        ("10.0.0.1", "10.0.0.2", false),
        ("a b", "b c", true),
        ("a 10.0.0.1", "b 10.0.0.1", true),
        ("a.example.org", "*.example.org", true),
        ("*.example.org", "a.example.org", true),
    ] {
        files.write_identity(&issue(old));
        let server = ServerTls::from_files(files.path("node.pem"), files.path("node.key")).unwrap();

        let issued = issue(new);
        files.write_identity(&issued);
        assert_eq!(server.reload().is_ok(), is_accepted, "{old} to {new}");
        server.replace_pem(&issued.certificate, &issued.key).unwrap();
    }
}

#[test]
fn expired_certificate_is_rejected_only_when_replacing_valid_one() {
    let ca = Ca::new("ca");
    let expired = ca.issue_expired(&["node1"]);
    let good = ca.issue(&["node1"]);
    let files = Files::new();
    files.write_identity(&expired);
    let server = ServerTls::from_files(files.path("node.pem"), files.path("node.key")).unwrap();

    server.replace_client_ca_pem(&ca.pem).unwrap();
    files.write_identity(&good);
    server.reload().unwrap();

    files.write_identity(&expired);
    let error = server.reload().unwrap_err();
    assert!(matches!(error, TlsError::BadCertificate { .. }), "{error}");
}

#[test]
fn reload_fails_if_not_loaded_from_files() {
    let ca = Ca::new("ca");
    assert!(matches!(ca.mutual(&["node1"]).reload(), Err(TlsError::NoFiles)));
    assert!(matches!(ca.client_named(&["client"]).reload(), Err(TlsError::NoFiles)));
}
