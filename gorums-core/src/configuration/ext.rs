//! Configuration methods that a service's methods can shadow.

use std::ops::Deref;
use std::sync::Arc;

use crate::configuration::Configuration;
use crate::link::node::members::Members;
use crate::peer::identity::ClusterId;

/// Additional methods for [`Configuration`], which dereferences to this type.
///
/// Service methods with the same names take precedence. If your service has an `all` method, write
/// `ConfigurationExt::all(&configuration)` to call this type's version.
pub struct ConfigurationExt {
    pub(crate) members: Arc<Members>,
}

impl ConfigurationExt {
    /// Returns the [cluster](crate::ConfigurationBuilder::cluster_id) whose servers this configuration uses,
    /// if one was set.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.members.directory()?.claims.cluster()
    }

    /// Sets the [cluster](crate::ConfigurationBuilder::cluster_id) of this configuration and all related
    /// ones. Use it if you learn the id at runtime. Open streams are rechecked. Does nothing for a server's
    /// peers and clients.
    pub fn set_cluster_id(&self, id: ClusterId) {
        if let Some(directory) = self.members.directory() {
            directory.set_cluster(id);
        }
    }

    pub(crate) fn to_configuration(&self) -> Configuration {
        Configuration { ext: Self { members: self.members.clone() } }
    }
}

impl Deref for Configuration {
    type Target = ConfigurationExt;

    fn deref(&self) -> &ConfigurationExt {
        &self.ext
    }
}

impl Clone for Configuration {
    fn clone(&self) -> Self {
        self.to_configuration()
    }
}

impl_debug! { ConfigurationExt, |ext| members = ext.members }
