//! Loading keys from files and bytes.

use gorums::{Committee, PinnedKeys, PrivateKey, PublicKey, Server, ServerTls};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};

use crate::assert_contains;
use crate::service::CallsNodeClient;
use crate::world::{World, address, key, public};

#[tokio::test(start_paused = true)]
async fn keys_loaded_from_pem_or_der_can_connect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for algorithm in [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let pair = KeyPair::generate_for(algorithm).unwrap();
        let certificate = CertificateParams::default().self_signed(&pair).unwrap();
        let own = PrivateKey::from_bytes(pair.serialize_pem()).unwrap();

        for bytes in [pair.serialize_der(), (certificate.pem() + &pair.serialize_pem()).into()] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(PrivateKey::from_file(&file).unwrap().public_key(), own.public_key());
        }

        for bytes in [
            pair.subject_public_key_info(),
            pair.public_key_pem().into(),
            certificate.der().to_vec(),
            certificate.pem().into(),
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(PublicKey::from_file(&file).unwrap(), own.public_key());
        }

        let committee =
            Committee::new([(1, address(1), own.public_key()), (2, address(2), public(2))]).unwrap();
        let world = World::default();
        let first = world.start_with(own, &committee, Server::builder());
        let second = world.start(2, &committee);
        assert_eq!(first.node(2).who(0).await.unwrap(), 1);
        assert_eq!(second.node(1).who(0).await.unwrap(), 2);
    }
}

#[test]
fn raw_ed25519_keys_are_compatible_with_other_libraries() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    // In PKCS #8, the secret key follows a 16-byte header.
    let own = PrivateKey::ed25519(pair.serialize_der()[16..48].try_into().unwrap());

    assert_eq!(own.public_key(), PublicKey::ed25519(pair.public_key_raw().try_into().unwrap()));
    assert_eq!(format!("{own:?}"), format!("PrivateKey {{ public_key: {}, .. }}", own.public_key()));
    assert_eq!(PublicKey::ed25519([10; 32]).to_string(), format!("ed25519:{}", "0a".repeat(32)));
}

#[test]
fn invalid_keys_are_rejected_with_helpful_errors() {
    let pair = KeyPair::generate().unwrap();
    let private_der = pair.serialize_der();
    let public_der = pair.subject_public_key_info();

    assert!((0..private_der.len()).all(|len| PrivateKey::from_bytes(&private_der[..len]).is_err()));
    assert!((0..public_der.len()).all(|len| PublicKey::from_bytes(&public_der[..len]).is_err()));
    assert!(PublicKey::from_bytes([public_der, vec![0]].concat()).is_err(), "a key has only one encoding");

    assert_contains(PrivateKey::from_bytes([7; 32]).unwrap_err(), "`PrivateKey::ed25519`");
    assert_contains(PrivateKey::from_bytes([0; 32]).unwrap_err(), "`PrivateKey::ed25519`");
    assert_contains(PublicKey::from_bytes([0xff; 200]).unwrap_err(), "`PublicKey::ed25519`");
    assert_contains(PrivateKey::from_bytes(pair.public_key_pem()).unwrap_err(), "no private key");
    assert_contains(PublicKey::from_file("missing.pub").unwrap_err(), "cannot read missing.pub");

    let keys = PinnedKeys::new([(1, public(1))]).unwrap();
    for (node, seed, reason) in [(0, 3, "ids start at 1"), (2, 3, "listed twice"), (3, 2, "the same key")] {
        assert_contains(keys.replace([(2, public(2)), (node, public(seed))]).unwrap_err(), reason);
        assert_eq!(keys.key(1), Some(public(1)));
    }

    assert_contains(ServerTls::pinned(&key(1), &keys).reload().unwrap_err(), "pinned keys");
}
