//! Deprecated aliases for items that have moved since release 0.1.0.
#![allow(deprecated, reason = "old items name each other")]

use crate::options::Defect;

impl Defect {
    #[doc(hidden)]
    #[deprecated(note = "use `Defect::OneOrder`")]
    #[allow(non_upper_case_globals, reason = "it was a variant")]
    pub const SharedConnection: Self = Self::OneOrder;
}

#[doc(hidden)]
#[deprecated(note = "use the crate `common`, and `raft::pages`")]
pub mod program {
    use std::path::PathBuf;

    pub use common::{output, terminate};
    use gorums::{ConfigurationBuilder, ServerBuilder, TlsError};

    pub mod http {
        pub use common::http::listen;

        pub use crate::pages::Extras;

        pub async fn serve(listener: tokio::net::TcpListener, node: crate::node::Node, more: Extras) {
            common::http::serve(listener, crate::pages::pages(&node, more)).await;
        }
    }

    pub mod parse {
        pub use common::options::{duration_or_zero as duration, node};
    }

    #[derive(Clone, Debug)]
    pub struct Tls {
        pub ca: PathBuf,
        pub identity: Option<(PathBuf, PathBuf)>,
    }

    impl Tls {
        pub fn of(
            ca: Option<&PathBuf>,
            certificate: Option<&PathBuf>,
            key: Option<&PathBuf>,
        ) -> Result<Option<Self>, &'static str> {
            let options = common::TlsOptions {
                tls_ca: ca.cloned(),
                tls_cert: certificate.cloned(),
                tls_key: key.cloned(),
            };

            options.tls()?;
            Ok(options.tls_ca.map(|ca| Self { ca, identity: options.tls_cert.zip(options.tls_key) }))
        }

        pub fn connect(&self, builder: ConfigurationBuilder) -> Result<ConfigurationBuilder, TlsError> {
            self.current().connect(builder)
        }

        pub fn connector(
            &self,
        ) -> Result<impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + use<>, TlsError>
        {
            common::Tls::connector(Some(&self.current()))
        }

        pub fn accept(&self, builder: ServerBuilder) -> Result<ServerBuilder, TlsError> {
            self.current().accept(builder)
        }

        fn current(&self) -> common::Tls {
            common::Tls::new(self.ca.clone(), self.identity.clone())
        }
    }
}
