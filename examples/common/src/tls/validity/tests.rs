use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use super::*;

/// A name and a key, for which several certificates can be issued.
struct Subject {
    name: &'static str,
    key: KeyPair,
}

impl Subject {
    fn new(name: &'static str) -> Self {
        Self { name, key: KeyPair::generate().unwrap() }
    }

    fn params(&self) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, self.name);
        if self.name != "node" {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params
    }

    /// Returns a certificate for `subject` that expires at the start of `year`.
    fn issue(&self, subject: &Self, year: i32) -> String {
        let mut params = subject.params();
        params.not_after = date_time_ymd(year, 1, 1);
        params.signed_by(&subject.key, &Issuer::new(self.params(), &self.key)).unwrap().pem()
    }
}

fn validity(chain: &[&str], trusted: &[&str]) -> Validity {
    of_files(chain.concat().as_bytes(), trusted.concat().as_bytes()).unwrap()
}

fn of_files(certificate: &[u8], ca: &[u8]) -> Option<Validity> {
    Validity::of(&Contents { ca: ca.to_vec(), certificate: certificate.to_vec(), key: Vec::new() })
}

fn expiry_year(chain: &[&str], trusted: &[&str]) -> u16 {
    validity(chain, trusted).not_after.year()
}

#[test]
fn chain_expires_with_its_first_certificate() {
    let [root, middle, node] = ["root", "middle", "node"].map(Subject::new);

    for years in [[2040, 2050, 2060], [2050, 2040, 2060], [2060, 2050, 2040]] {
        let ca = root.issue(&root, years[0]);
        let intermediate = root.issue(&middle, years[1]);
        let leaf = middle.issue(&node, years[2]);

        assert_eq!(expiry_year(&[&leaf, &intermediate], &[&ca]), 2040, "{years:?}");
        assert_eq!(expiry_year(&[&leaf], &[&intermediate, &ca]), 2040, "{years:?}");
    }
}

#[test]
fn peers_accept_chain_whatever_the_dates_in_the_ca_file() {
    let [root, middle, node] = ["root", "middle", "node"].map(Subject::new);
    let ca = root.issue(&root, 2040);
    let intermediate = root.issue(&middle, 2050);
    let leaf = middle.issue(&node, 2060);
    let year = |chain: &[&str], trusted: &[&str]| validity(chain, trusted).accepted_until.year();

    assert_eq!(year(&[&leaf, &intermediate], &[&ca]), 2050);
    assert_eq!(year(&[&leaf, &intermediate, &ca], &[&ca]), 2050);
    assert_eq!(year(&[&leaf, &intermediate], &[&intermediate, &ca]), 2060);
    assert_eq!(year(&[&middle.issue(&node, 2045), &intermediate], &[&ca]), 2045);
}

#[test]
fn ca_dated_before_1970_has_an_expiry() {
    let [ca, node] = ["ca", "node"].map(Subject::new);
    let leaf = ca.issue(&node, 2060);

    // Years before 1950 use a different encoding.
    for (start, end, expected) in [(1, 2040, 2040), (1950, 2040, 2040), (1969, 2040, 2040), (1, 1, 1970)] {
        let mut params = ca.params();
        params.not_before = date_time_ymd(start, 1, 1);
        params.not_after = date_time_ymd(end, 1, 1);
        let validity = validity(&[&leaf], &[&params.self_signed(&ca.key).unwrap().pem()]);

        assert_eq!(validity.not_after.year(), expected, "{start} to {end}");
        assert_eq!(validity.accepted_until.year(), 2060, "{start} to {end}");
    }
}

#[test]
fn unused_ca_with_same_name_is_ignored() {
    let [old, new, node] = ["ca", "ca", "node"].map(Subject::new);
    let old_ca = old.issue(&old, 2040);
    let new_ca = new.issue(&new, 2050);

    for trusted in [[&*old_ca, &new_ca], [&new_ca, &old_ca]] {
        assert_eq!(expiry_year(&[&old.issue(&node, 2060)], &trusted), 2040);
        assert_eq!(expiry_year(&[&new.issue(&node, 2060)], &trusted), 2050);
    }
}

#[test]
fn extended_ca_postpones_expiry_only_if_it_is_in_the_ca_file() {
    let [ca, node] = ["ca", "node"].map(Subject::new);
    let original = ca.issue(&ca, 2040);
    let extended = ca.issue(&ca, 2050);
    let leaf = ca.issue(&node, 2060);

    assert_eq!(expiry_year(&[&leaf, &extended], &[&original]), 2040);
    assert_eq!(expiry_year(&[&leaf, &original], &[&original, &extended]), 2050);
}

#[test]
fn search_ends_if_cas_have_signed_each_other() {
    let [one, other, node] = ["one", "other", "node"].map(Subject::new);
    let trusted = [one.issue(&other, 2040), other.issue(&one, 2050)].concat();

    assert_eq!(expiry_year(&[&one.issue(&node, 2060)], &[&trusted]), 2040);
}

#[test]
fn reads_ca_files_as_editors_save_them() {
    let [ca, node] = ["ca", "node"].map(Subject::new);
    let text = format!("\u{feff}{}", ca.issue(&ca, 2040).replace('\n', "\r\n"));
    let leaf = ca.issue(&node, 2060);

    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [text.into_bytes(), utf16] {
        assert_eq!(of_files(leaf.as_bytes(), &file).unwrap().not_after.year(), 2040, "{file:?}");
    }
}

#[test]
fn indented_or_escaped_certificate_is_rejected() {
    let ca = Subject::new("ca");
    let pem = ca.issue(&ca, 2040);

    for (line_end, cause) in [("\n  ", "missing section end"), ("\\n", "does not start a block")] {
        let file = pem.replace('\n', line_end);

        let error = ServerTls::parse_certificates(&file).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert!(of_files(file.as_bytes(), pem.as_bytes()).is_none(), "{file:?}");
    }
}

#[test]
fn reads_der_and_every_certificate_label() {
    let [ca, node] = ["ca", "node"].map(Subject::new);
    let trusted = ca.issue(&ca, 2040);
    let leaf = ca.issue(&node, 2060);

    for label in ["TRUSTED CERTIFICATE", "X509 CERTIFICATE", "X.509 CERTIFICATE"] {
        let relabel = |pem: &str| pem.replace("CERTIFICATE", label);
        assert_eq!(expiry_year(&[&relabel(&leaf)], &[&relabel(&trusted)]), 2040, "{label}");
    }

    let [leaf, trusted] = [leaf, trusted].map(|pem| ServerTls::parse_certificates(pem).unwrap().remove(0));
    assert_eq!(of_files(&leaf, &trusted).unwrap().not_after.year(), 2040);
}

#[test]
fn certificate_that_is_commented_out_is_ignored() {
    let [ca, node] = ["ca", "node"].map(Subject::new);
    let previous = format!("# {}\n", ca.issue(&node, 2030).replace('\n', "\n# "));

    assert_eq!(expiry_year(&[&previous, &ca.issue(&node, 2040)], &[&ca.issue(&ca, 2050)]), 2040);
}

#[test]
fn cross_signed_ca_lasts_as_long_as_its_best_path() {
    let [old, new, node] = ["old", "new", "node"].map(Subject::new);
    let old_root = old.issue(&old, 2040);
    let new_root = new.issue(&new, 2060);
    let cross_signed = old.issue(&new, 2045);
    let leaf = new.issue(&node, 2050);

    assert_eq!(expiry_year(&[&leaf, &cross_signed], &[&old_root]), 2040);
    assert_eq!(expiry_year(&[&leaf, &cross_signed], &[&old_root, &new_root]), 2050);
}

#[test]
fn problem_names_the_file_to_renew() {
    let [ca, node] = ["ca", "node"].map(Subject::new);
    let trusted = ca.issue(&ca, 2050);
    let now = DateTime::new(2055, 1, 1, 0, 0, 0).unwrap().unix_duration();
    let problem = |year| validity(&[&ca.issue(&node, year)], &[&trusted]).problem(now).unwrap();

    assert!(problem(2040).ends_with("renew --tls-cert"));
    assert!(problem(2052).ends_with("renew --tls-cert"));
    assert!(problem(2060).ends_with("CA expired at 2050-01-01T00:00:00Z: renew it in --tls-ca"));
}

#[test]
fn reports_chain_that_is_not_yet_valid_expiring_or_expired() {
    // Years from 2050 onwards use a different encoding.
    let chain = [(2030, 2070), (2020, 2060)].map(|(begin, end)| {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(begin, 1, 1);
        params.not_after = date_time_ymd(end, 1, 20);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    });
    let validity = of_files(chain.concat().as_bytes(), b"").unwrap();
    let problem = |year, day| validity.problem(DateTime::new(year, 1, day, 0, 0, 0).unwrap().unix_duration());

    assert!(problem(2029, 1).unwrap().contains("not valid before 2030-01-01"));
    assert_eq!(problem(2060, 5), None);
    assert!(problem(2060, 7).unwrap().contains("expires at 2060-01-20"));
    assert!(problem(2060, 21).unwrap().contains("expired at 2060-01-20"));

    assert!(of_files(b"no certificate", b"").is_none());
}
