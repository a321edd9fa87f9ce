//! Common OpenSSL files either load, or fail with an error that names the cause and a fix. The tests run each
//! fix exactly as the error prints it.

use std::error::Error;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use gorums::{ClientTls, PrivateKey, PublicKey, ServerTls};

use crate::assert_contains;
use crate::pem::call;

/// Shell functions for the test scripts. `issue` signs the node's key with the CA; its arguments are the
/// extensions, followed by any extra options.
const FUNCTIONS: &str = r#"
    set -eo pipefail
    SAN=subjectAltName=DNS:node1
    curve() { openssl ecparam -genkey -name "$@"; }
    request() { openssl req -new -key node.key -subj /CN=node1 "$@"; }
    sign() { request | openssl x509 -req -CA ca.pem -CAkey ca.key -out node.pem "$@"; }
    issue() { sign -extfile <(printf '%s\n' $1) "${@:2}"; }
    authority() { openssl req -x509 -key ca.key -subj /CN=ca -out ca.pem "$@"; }
"#;

const NAMES: [&str; 4] = ["ca.key", "ca.pem", "node.key", "node.pem"];

/// The contents of the files listed in [`NAMES`]. They are generated only once, because OpenSSL is slow to
/// start.
static WORKING: LazyLock<[Vec<u8>; 4]> = LazyLock::new(|| {
    let version = Command::new("openssl").arg("version").output();
    assert!(version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL 3")), "install OpenSSL 3");

    let files = Files(tempfile::tempdir().unwrap());
    files.run("curve P-256 >ca.key; curve P-256 >node.key; authority; issue $SAN");
    NAMES.map(|name| std::fs::read(files.path(name)).unwrap())
});

/// A temporary directory that initially contains a working CA, certificate and key.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        for (name, contents) in NAMES.into_iter().zip(&*WORKING) {
            std::fs::write(files.path(name), contents).unwrap();
        }
        files
    }

    fn run(&self, script: &str) {
        let output =
            Command::new("bash").args(["-c", &[FUNCTIONS, script].concat()]).current_dir(&self.0).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    async fn call(&self) -> Result<(), Box<dyn Error>> {
        let [ca, certificate, key] = ["ca.pem", "node.pem", "node.key"].map(|name| self.path(name));
        let server = ServerTls::from_files(&certificate, &key)?.client_ca_file(&ca)?;
        Ok(call(ClientTls::from_ca_file(ca)?.identity_files(certificate, key)?, server).await?)
    }
}

/// Asserts that `error` mentions `cause`, and returns the suggested fix, which is the last text in backticks.
#[track_caller]
fn suggested_fix(error: impl std::fmt::Display, cause: &str) -> String {
    assert_contains(&error, cause);
    format!("{error:#}").rsplit('`').nth(1).unwrap_or_default().to_owned()
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn unsupported_private_key_error_suggests_working_fix() {
    let files = Files::new();
    for (script, cause) in [
        ("openssl ec -in node.key -aes256 -passout pass:test", "encrypted"),
        ("openssl pkey -in node.key -aes256 -passout pass:test", "encrypted"),
        ("openssl pkcs8 -topk8 -in node.key -outform der -passout pass:test", "encrypted"),
        ("openssl pkcs12 -export -in node.pem -inkey node.key -passout pass:test", "PKCS #12"),
        ("openssl ec -in node.key -conv_form compressed", "compressed"),
        ("openssl ec -in node.key -no_public", "lacks its public key"),
        ("curve P-256 -param_enc explicit", "explicit parameters"),
        ("curve secp256k1", "secp256k1"),
        ("curve P-521 | openssl pkey", "P-521"),
        ("curve brainpoolP256r1", "P-256"),
        ("openssl genpkey -algorithm ed448", "Ed448"),
        ("openssl genpkey -algorithm x25519", "X25519"),
        ("openssl genrsa 1024", "an RSA key needs 2048"),
        ("openssl genrsa -traditional 1024", "an RSA key needs 2048"),
        ("openssl genpkey -algorithm rsa-pss -pkeyopt rsa_keygen_bits:1024", "RSA-PSS"),
    ] {
        files.run(&format!("rm -f NEW; {script} >OLD"));
        assert_contains(ServerTls::from_files(files.path("node.pem"), files.path("OLD")).unwrap_err(), cause);

        let fix = suggested_fix(PrivateKey::from_file(files.path("OLD")).expect_err(script), cause);
        files.run(&fix.replace("-in OLD", "-in OLD -passin pass:test"));

        PrivateKey::from_file(files.path("NEW")).expect(script);
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn public_key_loads_or_error_suggests_working_fix() {
    let files = Files::new();
    let expected = PrivateKey::from_file(files.path("node.key")).unwrap().public_key();

    for (script, cause) in
        [("cat node.key", "private"), ("openssl ec -in node.key -pubout -conv_form compressed", "compressed")]
    {
        files.run(&format!("rm -f NEW; {script} >OLD"));
        let error = PublicKey::from_file(files.path("OLD")).unwrap_err().to_string();
        let (_, advice) = error.split_once(&format!("for a {cause} key")).expect(&error);
        files.run(advice.split('`').nth(1).unwrap());
        assert_eq!(PublicKey::from_file(files.path("NEW")).unwrap(), expected);
    }

    files.run("sign; openssl genrsa 2048 >rsa.key; openssl rsa -in rsa.key -RSAPublicKey_out >rsa.pub");
    assert_eq!(PublicKey::from_file(files.path("node.pem")).unwrap(), expected, "version 1");
    let rsa = PrivateKey::from_file(files.path("rsa.key")).unwrap();
    assert_eq!(PublicKey::from_file(files.path("rsa.pub")).unwrap(), rsa.public_key());
}

#[tokio::test(start_paused = true)]
#[ignore = "needs OpenSSL 3"]
async fn der_and_trusted_certificate_encodings_work() {
    for script in [
        "openssl x509 -in ca.pem -trustout -text >NEW; mv NEW ca.pem",
        "openssl x509 -in ca.pem -outform der >NEW; mv NEW ca.pem",
        "issue $SAN -outform der; openssl pkey -in node.key -outform der >NEW; mv NEW node.key",
    ] {
        let files = Files::new();
        files.run(script);
        files.call().await.expect(script);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs OpenSSL 3"]
async fn unusable_certificate_error_suggests_working_fix() {
    const CONVERT_CA: &str = "mv ca.pem OLD; cp ca.key KEY; REMEDY; mv NEW ca.pem";
    const SELF_SIGNED: &str = "request -x509 -addext $SAN REMEDY | tee ca.pem >node.pem";

    for (script, cause, repair) in [
        (&*SELF_SIGNED.replace("REMEDY", ""), "is a CA certificate", SELF_SIGNED),
        ("authority -addext basicConstraints=CA:FALSE", "does not have CA:TRUE", CONVERT_CA),
        ("authority -config /dev/null -addext keyUsage=keyCertSign", "does not have CA:TRUE", CONVERT_CA),
        ("openssl crl2pkcs7 -nocrl -certfile ca.pem >P7; mv P7 ca.pem", "PKCS #7", CONVERT_CA),
        ("openssl crl2pkcs7 -nocrl -certfile ca.pem -outform der >P7; mv P7 ca.pem", "PKCS #7", CONVERT_CA),
        ("openssl x509 -in ca.pem -addtrust serverAuth >T; mv T ca.pem", "trust settings", CONVERT_CA),
        ("request >node.pem", "REQUEST", "issue $SAN"),
        ("sign", "subjectAltName", "HOST=node1; issue REMEDY"),
        ("issue basicConstraints=CA:FALSE", "common name", "HOST=node1; issue REMEDY"),
        ("issue $SAN -sha1", "SHA-1", "issue $SAN REMEDY"),
        ("issue $SAN -sha512", "SHA-512", "issue $SAN REMEDY"),
        ("issue $SAN' extendedKeyUsage=clientAuth'", "key usage", "issue $SAN' REMEDY'"),
        ("issue $SAN' extendedKeyUsage=serverAuth'", "key usage", "issue $SAN' REMEDY'"),
        ("issue $SAN' 1.2.3=critical,ASN1:NULL'", "critical extension", "issue $SAN' 1.2.3=ASN1:NULL'"),
        ("curve P-256 >ca.key; authority", "same name", "issue $SAN"),
        (
            "mv node.key KEY; openssl ec -in KEY -conv_form compressed >node.key; issue $SAN; mv KEY node.key",
            "compressed",
            "issue $SAN",
        ),
    ] {
        let files = Files::new();
        files.run(script);

        let fix = suggested_fix(files.call().await.expect_err(script), cause);
        files.run(&repair.replace("REMEDY", &fix));
        files.call().await.expect(script);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs OpenSSL 3"]
async fn revocation_list_from_openssl_is_enforced() {
    for key in ["curve P-256", "openssl genrsa 2048"] {
        let files = Files::new();
        files.run(&format!("{key} >ca.key; authority; issue $SAN; cp ca.pem only-ca.pem; touch index"));
        files.run(r"printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n' >config");
        let ca = "openssl ca -config config -cert only-ca.pem -keyfile ca.key";
        let publish = format!("{ca} -gencrl -crldays 1 | cat only-ca.pem - >ca.pem");

        files.run(&publish);
        assert_contains(files.call().await.unwrap_err(), "`crlnumber`");

        files.run(&format!("echo crlnumber=number >>config; echo 01 >number; {publish}"));
        files.call().await.unwrap();

        files.run(&format!("{ca} -revoke node.pem; {publish}"));
        assert_contains(files.call().await.unwrap_err(), "has been revoked");
    }
}
