//! Settings that can be replaced while they are in use.

use std::fmt;
use std::sync::Arc;

use crate::transport::tls::TlsError;
use crate::transport::tls::material::Chain;
use crate::util::sync::Mutex;

/// Builds a configuration, and also returns the certificate chain that it presents.
type Build<M, T> = fn(&M) -> Result<(T, Option<Chain>), TlsError>;

/// Certificates and keys, and the configuration that was built from them for new connections.
pub(super) struct Reloadable<M, T> {
    build: Build<M, T>,
    /// The chain that this end presents. The lock is held while a new configuration is built, so that the
    /// last change wins.
    changing: Mutex<Option<Chain>>,
    /// The certificates in use.
    current: Mutex<(M, Arc<T>)>,
}

impl<M: Clone, T> Reloadable<M, T> {
    pub(super) fn new(material: M, build: Build<M, T>) -> Result<Self, TlsError> {
        let (config, chain) = build(&material)?;
        Ok(Self { build, changing: Mutex::new(chain), current: Mutex::new((material, Arc::new(config))) })
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.current.lock().1.clone()
    }

    pub(super) fn material(&self) -> M {
        self.current.lock().0.clone()
    }

    /// Returns the chain that this end presents.
    pub(super) fn chain(&self) -> Option<Chain> {
        self.changing.lock().clone()
    }

    /// Reads the files again. Whether or not that succeeds, warns if the certificate that ends up in use is
    /// invalid.
    pub(super) fn reload(&self) -> Result<(), TlsError> {
        let result = self.change(|_| ());

        // This clones the chain, so the tracing subscriber does not run under the lock.
        if let Some(chain) = self.chain() {
            chain.warn_if_invalid();
        }
        result
    }

    /// Changes the material and rebuilds the configuration. On failure, nothing is changed.
    pub(super) fn change(&self, change: impl FnOnce(&mut M)) -> Result<(), TlsError> {
        let mut in_use = self.changing.lock();
        let mut material = self.material();
        change(&mut material);

        let (config, chain) = (self.build)(&material)?;
        if let (Some(old), Some(new)) = (&*in_use, &chain) {
            new.check_can_replace(old)?;
        }

        *in_use = chain;
        *self.current.lock() = (material, Arc::new(config));
        Ok(())
    }
}

impl<M: fmt::Debug, T> fmt::Debug for Reloadable<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current.lock().0.fmt(f)
    }
}
