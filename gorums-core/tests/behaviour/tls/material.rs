//! Errors about certificates and keys describe the problem and name the input that has it.

use gorums_core::{ClientTls, ServerTls, TlsError};
use test_support::Ca;

fn server_error(certificates: &str, key: &str) -> TlsError {
    ServerTls::from_pem(certificates, key).unwrap_err()
}

#[test]
fn errors_name_problem_and_input() {
    let ca = Ca::new("ca");
    let one = ca.issue(&["one"]);
    let two = ca.issue(&["two"]);
    let damaged = one.certificate.replacen("MII", "!!!", 1);
    let cut = one.certificate.replace("-----END CERTIFICATE-----", "");
    let no_certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let bad_key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
    let encrypted = one.key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");

    for (error, expected) in [
        (server_error("", &one.key), "the PEM given as certificate contains no certificate"),
        (server_error(&one.key, &one.key), "the PEM given as certificate contains no certificate"),
        (server_error(&damaged, &one.key), "the PEM given as certificate is not valid PEM: its base64"),
        (server_error(&cut, &one.key), "the PEM given as certificate is not valid PEM: missing section end"),
        (
            server_error(no_certificate, &one.key),
            "a certificate in the PEM given as certificate cannot be used",
        ),
        (server_error(&one.certificate, ""), "the PEM given as private key contains no private key"),
        (server_error(&one.certificate, &encrypted), "the PEM given as private key contains no private key"),
        (
            server_error(&one.certificate, bad_key),
            "the private key in the PEM given as private key cannot be used",
        ),
        (server_error(&one.certificate, &two.key), "does not belong to the first certificate"),
        (one.server().client_ca_pem("").unwrap_err(), "the PEM given as client CA contains no certificate"),
        (
            one.server().client_ca_pem(no_certificate).unwrap_err(),
            "a certificate in the PEM given as client CA cannot be used",
        ),
        (ClientTls::from_ca_pem("").unwrap_err(), "the PEM given as CA contains no certificate"),
        (ca.client().identity_pem(&one.certificate, &two.key).unwrap_err(), "does not belong"),
        (ca.client().server_name("no name").unwrap_err(), "\"no name\" is not a valid server name"),
        (ServerTls::from_files("/nowhere/a.pem", "b.key").unwrap_err(), "cannot read /nowhere/a.pem"),
        (ClientTls::from_ca_file("/nowhere/ca.pem").unwrap_err(), "cannot read /nowhere/ca.pem"),
    ] {
        assert!(error.to_string().contains(expected), "{error}");
    }
}

/// A certificate for a P-256 key. [`SEC1`] holds that key, as encoded by Go's `x509.MarshalECPrivateKey`.
const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBcTCCARegAwIBAgIUHwjudXxFqtrvWH1XtxQ1mFG3NMMwCgYIKoZIzj0EAwIw
DTELMAkGA1UEAwwCZ28wIBcNMjYxMjE3MDgyMzI1WhgPMjEyNjExMjMwODIzMjVa
MA0xCzAJBgNVBAMMAmdvMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEN29Egbx3
ji7ishuPtKHrVIl8jD5Q3536dsVb95cmd1DUzMcHXxAnn2oE9JKmDt/WF09pNOv7
x/78dSqJQOpY1aNTMFEwHQYDVR0OBBYEFMHNmM6e5HbjFZFM3OLWOQZ22MpvMB8G
A1UdIwQYMBaAFMHNmM6e5HbjFZFM3OLWOQZ22MpvMA8GA1UdEwEB/wQFMAMBAf8w
CgYIKoZIzj0EAwIDSAAwRQIhAIDuT0zLRvjlCEBsTbJ7n7K69N93rHtdyBdu1IgK
sibtAiBMZmc+NcFci27FEQU80LEPABNaCiDyX0IMbOyXr0D2Yg==
-----END CERTIFICATE-----
";
const SEC1: &str = "\
MHcCAQEEIGq75bOLe0teL/aurQyFhSRBiqE24VK/VHbFNA+rwXqmoAoGCCqGSM49
AwEHoUQDQgAEN29Egbx3ji7ishuPtKHrVIl8jD5Q3536dsVb95cmd1DUzMcHXxAn
n2oE9JKmDt/WF09pNOv7x/78dSqJQOpY1Q==";

/// Go's tools use several PEM labels for keys, and Go servers detect the format from the key's contents.
#[test]
fn accepts_key_with_any_pem_label() {
    let issued = Ca::new("ca").issue(&["one"]);
    for label in ["PRIVATE KEY", "EC PRIVATE KEY", "ECDSA PRIVATE KEY"] {
        for end in ["\n", "\r\n"] {
            let key = format!("-----BEGIN {label}-----\n{SEC1}\n-----END {label}-----\n").replace('\n', end);
            assert!(ServerTls::from_pem(CERTIFICATE, &key).is_ok(), "{label}");

            // The same labels also work for a PKCS #8 key.
            let key = issued.key.replace("PRIVATE KEY", label).replace('\n', end);
            assert!(ServerTls::from_pem(&issued.certificate, &key).is_ok(), "{label}");
        }
    }
}

#[test]
fn errors_and_debug_output_do_not_leak_keys() {
    let ca = Ca::new("ca");
    let issued = ca.issue(&["one"]);
    let secret = issued.key.lines().nth(1).unwrap();
    let damaged = issued.key.replacen(&secret[..4], "!!!!", 1);
    // On Windows, rcgen ends lines with CRLF.
    let lf_key = issued.key.replace("\r\n", "\n");
    let spoiled = lf_key.replace("-----BEGIN PRIVATE KEY-----\n", "-----BEGIN PRIVATE KEY");
    for key in [&damaged, &spoiled] {
        let error = server_error(&issued.certificate, key);
        assert!(!format!("{error} {error:?}").contains(&secret[8..24]), "{error:?}");
    }

    let server = issued.server();
    let client = ca.client_as(&issued);
    assert!(!format!("{server:?} {client:?}").contains(&secret[8..24]));
}

#[test]
fn key_given_as_a_path_is_not_quoted() {
    let issued = Ca::new("ca").issue(&["one"]);
    let error = ServerTls::from_files(&issued.key, &issued.key).unwrap_err();

    let output = format!("{error:#} {error:?}");
    assert!(output.contains("the PEM text given as a path"), "{output}");
    assert!(!output.contains(issued.key.lines().nth(1).unwrap()), "{output}");
}
