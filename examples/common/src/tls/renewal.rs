//! Reloads a node's certificates when their files change, and on SIGHUP.
//!
//! A node adopts new files only if:
//!
//! - a peer with the new CA file would accept it, as a server and as a client, under its id, and at both its
//!   address in `--nodes` and the one that the cluster has saved;
//! - a peer with the old CA file would accept the new certificate; and
//! - the new CA file trusts the old certificate, and does not replace its CA with an intermediate of that CA.
//!
//! The last two conditions apply only while the old certificate is valid and trusted. If the node has neither
//! address, or only wildcards, the certificate must keep one of its host names instead. A starting node loads
//! any well-formed files, and is then not ready if its peers would reject them.
//!
//! SIGHUP stops a node only if the node's controlling terminal closes at the same time, and the node was not
//! started with the signal ignored, as it is under `nohup`.

use std::error::Error;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use gorums::{NodeId, ServerTls, TlsError};

use crate::errors::describe;
use crate::terminate::Hangups;
use crate::tls::files::{Contents, Files};
use crate::tls::handshake::{handshake, silently};
use crate::tls::validity::keeps_trust_anchor;
use crate::tls::{Condition, InUse};

/// How often the files are read. A change is loaded once two consecutive reads agree, which gives a renewal
/// tool this long to write all the files.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the certificates in use up to date with their files.
pub(super) struct Watcher {
    files: Files,
    pub(super) in_use: Arc<InUse>,
    id: Option<NodeId>,
    loaded: Contents,
    /// Settings with the loaded certificate, which no connection uses.
    baseline: ServerTls,
    last_read: Contents,
    /// Whether `last_read` is new, and may still be changing.
    is_pending: bool,
}

impl Watcher {
    /// Loads the files for the first time, whether or not peers would accept them.
    pub(super) fn new(files: Files, id: Option<NodeId>) -> Result<Self, TlsError> {
        let loaded = files.read();
        let baseline = files.parse()?;
        let in_use = Arc::new(silently(|| InUse::new(&loaded))?);
        Ok(Self { files, in_use, id, last_read: loaded.clone(), loaded, baseline, is_pending: false })
    }

    /// Watches the files until the Tokio runtime shuts down.
    pub(super) fn spawn(self) {
        let (request_reload, requests) = mpsc::sync_channel(1);
        let mut hangups = Hangups::new();
        tokio::spawn(async move {
            loop {
                hangups.next().await;
                // If the channel is full, a reload is already pending.
                let _ = request_reload.try_send(());
            }
        });

        // Use a dedicated thread, because a hung file system would keep the runtime from shutting down.
        if let Err(error) = thread::Builder::new().name("tls".to_owned()).spawn(move || self.run(&requests)) {
            tracing::warn!("cannot watch the TLS files, so this node will not become ready: {error}");
        }
    }

    fn run(mut self, requests: &Receiver<()>) {
        loop {
            // A flaw can disappear by itself, for example when the certificate becomes valid.
            let Condition { needs_check, flaw, .. } = self.in_use.condition.borrow().clone();
            if needs_check || flaw.is_some() {
                self.check_loaded();
            }

            match requests.recv_timeout(POLL_INTERVAL) {
                Ok(()) => self.reload_now(),
                Err(RecvTimeoutError::Timeout) => self.poll(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Records whether peers would reject the files in use, and warns if that is new.
    fn check_loaded(&self) {
        let addresses = self.in_use.dialled_addresses();
        let flaw = self.check_alone(&self.loaded).err();
        let had_flaw = self.in_use.condition.borrow().flaw.is_some();
        if !had_flaw && let Some(flaw) = &flaw {
            tracing::warn!("{flaw}");
        }

        self.in_use.condition.send_modify(|condition| {
            condition.flaw = flaw;
            condition.needs_check = self.in_use.dialled_addresses() != addresses;
        });
    }

    fn reload_now(&mut self) {
        self.last_read = self.files.read();
        self.is_pending = false;
        let result = self.load();
        self.report(result);
    }

    fn poll(&mut self) {
        let contents = self.files.read();
        let was_rejected = self.in_use.condition.borrow().rejection.is_some();

        if contents != self.last_read {
            self.last_read = contents;
            self.is_pending = true;
        } else if self.is_pending {
            self.reload_now();
        } else if was_rejected && silently(|| self.load()).is_ok() {
            // The same files can be accepted later, for example once the certificate becomes valid.
            self.report(Ok(()));
        }
    }

    fn load(&mut self) -> Result<(), Box<dyn Error>> {
        let baseline = self.files.parse()?;
        if self.last_read == self.loaded {
            return Ok(());
        }
        self.check_renewal()
            .map_err(|reason| format!("{reason}; fix the files, or restart the node to load them anyway"))?;

        // Install the bytes that were checked, because the files may have changed again.
        silently(|| self.in_use.replace(&self.last_read))?;
        self.loaded = self.last_read.clone();
        self.baseline = baseline;
        Ok(())
    }

    /// Checks that the node can switch to the new files, whether or not its peers have switched yet.
    fn check_renewal(&self) -> Result<(), String> {
        let old = &self.loaded;
        let new = &self.last_read;
        let trusts = |peer: &Contents, node: &Contents| {
            handshake(&Contents { ca: peer.ca.clone(), ..node.clone() }, None, None).is_ok()
        };
        let ca = self.files.ca.display();
        let certificate = self.files.certificate.display();

        self.check_alone(new)?;

        // If the old certificate has expired, or was never trusted, no peer relies on the old files.
        if !trusts(old, old) {
            return Ok(());
        }
        if !trusts(old, new) {
            return Err(format!("peers with the old {ca} would reject {certificate} (add its CA first)"));
        }
        // The new file may revoke the certificate that is being replaced, so leave out its revocation lists.
        let authorities = ServerTls::parse_certificates(&new.ca).unwrap_or_default();
        let authorities = authorities.iter().flat_map(|der| der.iter().copied()).collect();
        if !trusts(&Contents { ca: authorities, ..new.clone() }, old) {
            return Err(format!("{ca} does not trust the certificate in use (remove the old CA last)"));
        }
        if !keeps_trust_anchor(old, &new.ca) {
            return Err(format!("{ca} has an intermediate in place of its CA, which others may still need"));
        }

        // Without an address, let the library check that the certificate keeps one of its host names.
        if self.in_use.dialled_addresses().is_empty() && self.check_alone(old).is_ok() {
            silently(|| self.baseline.reload()).map_err(|error| describe(&error))?;
        }
        Ok(())
    }

    /// Checks that a peer with the same CA file would accept the node under its id and each of its addresses.
    fn check_alone(&self, contents: &Contents) -> Result<(), String> {
        let addresses = self.in_use.dialled_addresses();
        let result = if addresses.is_empty() {
            handshake(contents, self.id, None)
        } else {
            addresses.iter().try_for_each(|address| handshake(contents, self.id, Some(address)))
        };

        let ca = self.files.ca.display();
        let certificate = self.files.certificate.display();
        result.map_err(|reason| format!("peers that trust {ca} would reject {certificate} ({reason})"))
    }

    fn report(&self, result: Result<(), Box<dyn Error>>) {
        let rejection = result.err().map(|error| {
            format!("cannot reload the TLS files, so the old ones stay in use: {}", describe(&*error))
        });
        self.in_use.condition.send_modify(|condition| condition.rejection.clone_from(&rejection));
        if let Some(rejection) = rejection {
            tracing::warn!("{rejection}");
            return;
        }

        let validity = self.in_use.condition.borrow().validity;
        let expiry =
            validity.map(|validity| format!("; the certificate is valid until {}", validity.accepted_until));
        tracing::info!("reloaded the TLS files{}", expiry.unwrap_or_default());
    }
}

#[cfg(test)]
#[cfg(feature = "testing")]
mod tests;
