//! Fuzzes DER and PEM key and certificate files: any input must either be rejected, or parse to a key that
//! round-trips.
#![no_main]

use gorums_core::{ClientTls, PrivateKey, PublicKey, ServerTls};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|file: &[u8]| {
    let private = PrivateKey::from_bytes(file).map(|key| key.public_key());
    for key in [private, PublicKey::from_bytes(file)] {
        match key {
            Ok(key) => assert_eq!(PublicKey::from_bytes(key.as_der()).ok(), Some(key)),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }

    // These constructors parse every PEM block in the file, including its certificates.
    let _ = ClientTls::from_ca_pem(file);
    let _ = ServerTls::from_pem(file, file);
});
