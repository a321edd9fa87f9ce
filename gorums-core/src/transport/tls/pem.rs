//! Finds the keys and certificates in a PEM (RFC 7468) or DER file, tolerating the changes that editors and
//! shells make to PEM.
//!
//! The rustls parser skips a block whose marker is not at the start of a line, which could silently drop a CA
//! or pin the wrong key. This module therefore finds the blocks itself, including damaged ones, and uses
//! rustls only to decode the base64.

use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use crate::transport::tls::der::{self, Kind};

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const COMMENT_SIGNS: [char; 3] = ['#', ';', '/'];
/// A run of this many base64 characters is treated as data rather than text. The smallest block, an Ed25519
/// public key, has 59.
const MIN_DATA_LEN: usize = 48;
/// The DER prefix of each attribute in a distinguished name. It is used to detect a binary certificate mixed
/// with text.
const NAME_IN_DER: &str = "\x06\x03\x55\x04";

/// One key or certificate.
pub(super) struct Block {
    /// The kind of block, or `None` if the block is too damaged to identify.
    pub(super) kind: Option<Kind>,
    /// The content, or a description of the damage. The description never quotes the file.
    pub(super) der: Result<Vec<u8>, String>,
}

/// Returns all blocks in a file, in order, except those that are commented out.
pub(super) fn blocks(file: &[u8]) -> Vec<Block> {
    if let Some(objects) = der::split_objects(file) {
        return objects.into_iter().map(|(kind, der)| Block { kind: Some(kind), der: Ok(der) }).collect();
    }

    let mut scanner = Scanner::default();
    for line in plain_text(file).split(['\n', '\r']) {
        scanner.read_line(line);
    }
    scanner.abandon_block();
    scanner.blocks
}

/// Removes byte order marks, invisible characters, escaped line endings, and the zero bytes in UTF-16.
///
/// PEM only uses ASCII, so no real decoder is needed. This also handles concatenated files with different
/// encodings.
fn plain_text(file: &[u8]) -> String {
    let bytes: Vec<_> = file.iter().copied().filter(|byte| !matches!(byte, 0 | 0xfe | 0xff)).collect();
    let text = String::from_utf8_lossy(&bytes).replace(['\u{feff}', '\u{200b}', '\x1a'], "");
    text.replace("\r\n", "\n").replace("\\r", " ").replace("\\n", " ").replace('\u{a0}', " ")
}

#[derive(Default)]
struct Scanner {
    blocks: Vec<Block>,
    line: usize,
    open: Option<OpenBlock>,
    gap: Gap,
}

/// A block whose END marker has not been read yet.
struct OpenBlock {
    kind: Kind,
    first_line: usize,
    base64: String,
}

/// The kind of text read since the last block. This determines whether a stray END marker belongs to a
/// damaged block.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    Empty,
    #[default]
    Prose,
    Data,
    CommentedBlock,
}

impl Scanner {
    fn read_line(&mut self, mut rest: &str) {
        self.line += 1;
        loop {
            rest = rest.trim_start_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\''));
            if rest.is_empty() {
                return;
            }

            if let Some(open) = &mut self.open {
                let (base64, marker) = rest.split_at(rest.find(DASHES).unwrap_or(rest.len()));
                open.base64.push_str(base64);
                rest = if marker.is_empty() { marker } else { self.end_block(marker) };
            } else if let Some((kind, after)) = split_marker(rest, BEGIN) {
                self.open = Some(OpenBlock { kind, first_line: self.line, base64: String::new() });
                self.gap = Gap::Empty;
                rest = after;
            } else if rest.starts_with(COMMENT_SIGNS) {
                return self.skip_comment(rest);
            } else {
                return self.skip_text(rest);
            }
        }
    }

    /// Ends the open block at a marker, and returns the remaining text.
    fn end_block<'a>(&mut self, text: &'a str) -> &'a str {
        if let Some((kind, after)) = split_marker(text, END)
            && let Some(open) = self.open.take_if(|open| open.kind == kind)
        {
            self.blocks.push(open.decode());
            return after;
        }

        self.abandon_block();
        text
    }

    fn abandon_block(&mut self) {
        if let Some(OpenBlock { kind, first_line, .. }) = self.open.take() {
            let damage = format!(
                "missing section end for the BEGIN on line {first_line}; copy the block again, including its \
                 END line"
            );
            self.blocks.push(Block { kind: Some(kind), der: Err(damage) });
            self.gap = Gap::Data;
        }
    }

    fn skip_comment(&mut self, comment: &str) {
        self.gap = if comment.contains(END) {
            Gap::Prose
        } else if comment.trim_start_matches(COMMENT_SIGNS).trim_start().starts_with(BEGIN) {
            Gap::CommentedBlock
        } else {
            self.gap.max(Gap::Prose)
        };
    }

    /// Skips text between blocks, and records any fragments of damaged blocks in it.
    fn skip_text(&mut self, text: &str) {
        if text.starts_with(BEGIN) || (text.len() > DASHES.len() && BEGIN.starts_with(text)) {
            self.record_damage(None, "has an incomplete BEGIN marker; copy the block again");
        } else if text.contains(NAME_IN_DER) {
            let damage = "has DER data that is truncated or mixed with text; convert the original with \
                          `openssl x509 -in OLD -out NEW`";
            self.record_damage(Some(Kind::Certificate), damage);
        }

        let mut runs = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '+' | '/'));
        if runs.any(|run| run.len() >= MIN_DATA_LEN) {
            self.gap = self.gap.max(Gap::Data);
        }

        if self.gap == Gap::Data || (self.gap == Gap::Prose && text.starts_with(END)) {
            // The dashes may be damaged too, for example by a word processor.
            for after in text.split("END ").skip(1) {
                let label = after.split(|c: char| !c.is_ascii_alphanumeric() && c != ' ').next();
                let damage = "ends a block whose start is missing; its first line must be \
                              `-----BEGIN ..-----`, with five plain hyphens and no text before them";
                self.record_damage(label.map(kind_of_label), damage);
            }
        }

        self.gap = if text.contains(END) { Gap::Prose } else { self.gap.max(Gap::Prose) };
    }

    fn record_damage(&mut self, kind: Option<Kind>, damage: &str) {
        self.blocks.push(Block { kind, der: Err(format!("line {} {damage}", self.line)) });
    }
}

impl OpenBlock {
    fn decode(self) -> Block {
        let Self { kind, first_line, base64 } = self;
        // OpenSSL's traditional format indicates encryption with a header (RFC 1421) rather than in the
        // label.
        if kind == Kind::PrivateKey && base64.starts_with("Proc-Type:") {
            return Block { kind: Some(Kind::EncryptedKey), der: Ok(Vec::new()) };
        }

        // rustls decodes private keys in constant time, so use that label for every block. Its errors are
        // discarded because they may quote a key.
        let normalized = format!("{BEGIN}PRIVATE KEY{DASHES}\n{base64}\n{END}PRIVATE KEY{DASHES}");
        let der = PrivatePkcs8KeyDer::from_pem_slice(normalized.as_bytes())
            .map(|decoded| decoded.secret_pkcs8_der().to_vec())
            .map_err(|_| {
                format!(
                    "its base64 is damaged in the block starting on line {first_line}; copy the block again"
                )
            });
        Block { kind: Some(kind), der }
    }
}

/// If `text` starts with a complete marker, returns the kind of block and the text after the marker.
fn split_marker<'a>(text: &'a str, start: &str) -> Option<(Kind, &'a str)> {
    let (label, after) = text.strip_prefix(start)?.split_once(DASHES)?;
    Some((kind_of_label(label), after))
}

fn kind_of_label(label: &str) -> Kind {
    match label.trim() {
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
