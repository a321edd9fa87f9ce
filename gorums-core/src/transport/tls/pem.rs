//! Reads the keys and certificates in a PEM (RFC 7468) or DER file.
//!
//! The rustls parser skips a block whose BEGIN marker is damaged or indented, which could silently drop a CA
//! or pin the wrong key. This module therefore checks that every marker belongs to a parsed block, and
//! otherwise rejects the whole file. It never repairs a file.

use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use crate::transport::tls::der::{self, Kind};

const COMMENT_SIGNS: [&str; 3] = ["#", ";", "//"];
/// Characters that reveal a block in another encoding than the rest of the file. DER and UTF-16 contain zero
/// bytes, and two ASCII hyphens read as UTF-16 are U+2D2D.
const MISDECODED: [char; 2] = ['\0', '\u{2d2d}'];
/// C strings end with a zero byte, and files from `copy` on Windows with Ctrl-Z.
const TERMINATORS: [char; 2] = ['\0', '\x1a'];
/// The length of a raw Ed25519 key, for which the callers have a more helpful error.
const RAW_KEY_LEN: usize = 32;

/// One key or certificate.
pub(super) struct Block {
    pub(super) kind: Kind,
    pub(super) der: Vec<u8>,
}

/// Returns all blocks in a file, in order, except those that are commented out.
///
/// The error describes the first problem, and never quotes the file.
pub(super) fn blocks(file: &[u8]) -> Result<Vec<Block>, String> {
    if let Some(objects) = der::split_objects(file) {
        return Ok(objects.into_iter().map(|(kind, der)| Block { kind, der }).collect());
    }
    if file.len() == RAW_KEY_LEN {
        return Ok(Vec::new());
    }

    let (text, _, _) = encoding_rs::UTF_8.decode(file);
    let text = text.strip_suffix(TERMINATORS).unwrap_or(&text);
    let lines: Vec<_> = text.lines().flat_map(|line| line.split('\r')).map(str::trim_end).collect();
    if let Some(index) = lines.iter().position(|line| line.contains(MISDECODED)) {
        return Err(format!(
            "line {} has binary data, such as DER that is truncated or mixed with text, or text in an \
             unexpected encoding; save the whole file as PEM in UTF-8",
            index + 1
        ));
    }

    let mut blocks = Vec::new();
    let mut markers = (0..lines.len()).filter(|&index| resembles_marker(lines[index]));
    while let Some(begin) = markers.next() {
        let end = markers.next().unwrap_or(begin);
        blocks.push(parse(&lines[begin..=end], begin + 1)?);
    }
    Ok(blocks)
}

/// Returns whether `line` has a BEGIN or END marker, even a damaged one, that is not commented out.
fn resembles_marker(line: &str) -> bool {
    // Word processors turn hyphens into en and em dashes.
    let line = line.trim_start().replace(['–', '—'], "--");
    if COMMENT_SIGNS.iter().any(|sign| line.starts_with(sign)) {
        return false;
    }

    let is_cut_short = line.starts_with("-----B") && "-----BEGIN".starts_with(&line);
    // A marker is in capitals, unlike a banner such as `--- END of the old CAs ---`.
    let has_damaged_dashes = line.split("--").skip(1).any(|text| {
        let first_word = text.trim_start_matches('-').split_whitespace().next();
        matches!(first_word, Some("BEGIN" | "END")) && !text.contains(char::is_lowercase)
    });
    line.contains("-----BEGIN") || line.contains("-----END") || is_cut_short || has_damaged_dashes
}

/// Parses the lines from one marker to the next. `number` is the line number of the first.
fn parse(lines: &[&str], number: usize) -> Result<Block, String> {
    let marker = lines[0].strip_prefix("-----BEGIN ").and_then(|rest| rest.split_once("-----"));
    let Some((label, "")) = marker else {
        return Err(format!(
            "line {number} has a marker, but does not start a block; `-----BEGIN ..-----` must be on a line \
             of its own, with five plain hyphens, and without indentation, quotes or a byte order mark; to \
             ignore a line, start it with `#`"
        ));
    };

    let end = format!("-----END {label}-----");
    let Some(body) = lines[1..].strip_suffix(&[end.as_str()]) else {
        return Err(format!(
            "missing section end for the BEGIN on line {number}; copy the block again, with its END marker \
             on a line of its own"
        ));
    };

    // OpenSSL's traditional format indicates encryption with a header (RFC 1421) rather than in the label.
    let kind = kind_of_label(label);
    if kind == Kind::PrivateKey && body.iter().any(|line| line.starts_with("Proc-Type:")) {
        return Ok(Block { kind: Kind::EncryptedKey, der: Vec::new() });
    }

    // rustls skips labels that it does not know, so give every block the one that it decodes in constant
    // time. Its errors are discarded because they may quote a key.
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----", body.join("\n"));
    match PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()) {
        Ok(decoded) => Ok(Block { kind, der: decoded.secret_pkcs8_der().to_vec() }),
        Err(_) => {
            Err(format!("its base64 is damaged in the block starting on line {number}; copy the block again"))
        }
    }
}

fn kind_of_label(label: &str) -> Kind {
    match label {
        "CERTIFICATE" | "X509 CERTIFICATE" | "X.509 CERTIFICATE" => Kind::Certificate,
        "TRUSTED CERTIFICATE" => Kind::TrustedCertificate,
        "PUBLIC KEY" => Kind::PublicKey,
        "RSA PUBLIC KEY" => Kind::RsaPublicKey,
        "PKCS7" => Kind::Pkcs7,
        "X509 CRL" => Kind::RevocationList,
        label if label.ends_with("ENCRYPTED PRIVATE KEY") => Kind::EncryptedKey,
        // Ignore the algorithm in the label, which varies between tools (Go writes `ECDSA`). The key itself
        // identifies its algorithm.
        label if label.ends_with("PRIVATE KEY") => Kind::PrivateKey,
        _ => Kind::Other,
    }
}
