//! Options for connecting to a cluster.

use std::time::Duration;

use gorums::{ClusterId, Configuration, ConfigurationBuilder};

use crate::TlsOptions;
use crate::cli::error::SetupError;
use crate::options::{duration, node};

/// Options for connecting to a cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct Connection {
    /// The nodes, as `1=host:port,2=host:port`. For `serve`, all members of the cluster.
    #[arg(long, global = true, value_delimiter = ',', value_parser = node, value_name = "NODES")]
    pub nodes: Vec<(u32, String)>,

    /// How long a call may take, including all its attempts, such as `2s` or `500ms`.
    #[arg(long, global = true, value_parser = duration, value_name = "TIME", default_value = "5s")]
    pub timeout: Duration,

    /// For clients and `serve --join`: accept only the cluster with this id. By default, all nodes in --nodes
    /// must report the same id.
    #[arg(long, global = true, value_name = "ID")]
    pub cluster_id: Option<ClusterId>,

    /// The TLS certificate files.
    #[command(flatten)]
    pub tls: TlsOptions,
}

impl Connection {
    /// Creates options for connecting to `nodes` without TLS or a cluster id.
    pub fn new(nodes: Vec<(u32, String)>, timeout: Duration) -> Self {
        Self { nodes, timeout, cluster_id: None, tls: TlsOptions::default() }
    }

    /// Returns a configuration builder with the cluster id and TLS certificates set.
    ///
    /// # Errors
    ///
    /// Fails if a TLS option is missing, or if a certificate or key file is unreadable or invalid.
    pub fn options(&self) -> Result<ConfigurationBuilder, SetupError> {
        let mut builder = Configuration::builder();
        if let Some(id) = self.cluster_id {
            builder = builder.cluster_id(id);
        }
        if let Some(tls) = self.tls.tls().map_err(SetupError::Usage)? {
            builder = tls.connect(builder)?;
        }
        Ok(builder)
    }

    /// Returns the address that peers use to reach node `id`: `join` if it is set, and otherwise the node's
    /// entry in `--nodes`.
    ///
    /// # Errors
    ///
    /// Fails if `join` is `None` and the node is not in `--nodes`, or if `--nodes` repeats an id or an
    /// address.
    pub fn node_address<'a>(&'a self, id: u32, join: Option<&'a str>) -> Result<&'a str, SetupError> {
        self.check_distinct()?;

        let member = self.nodes.iter().find(|(member_id, _)| *member_id == id);
        let listed_address = member.map(|(_, address)| address.as_str());

        join.or(listed_address).ok_or(SetupError::Usage(
            "this node is not listed in --nodes; to join an existing cluster, pass --join",
        ))
    }

    fn check_distinct(&self) -> Result<(), SetupError> {
        for (index, (id, address)) in self.nodes.iter().enumerate() {
            for (earlier_id, earlier_address) in &self.nodes[..index] {
                if earlier_id == id {
                    return Err(SetupError::Repeated(format!("node {id} twice")));
                }
                if earlier_address.eq_ignore_ascii_case(address) {
                    return Err(SetupError::Repeated(format!(
                        "{address} for both node {earlier_id} and node {id}"
                    )));
                }
            }
        }
        Ok(())
    }
}
