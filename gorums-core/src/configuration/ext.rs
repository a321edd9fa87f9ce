//! The methods of a configuration that give way to those of a service.

use std::ops::Deref;
use std::sync::Arc;

use crate::configuration::Configuration;
use crate::link::members::Members;

/// More methods of [`Configuration`], which dereferences to this type.
///
/// A service may have methods of the same names, and they take precedence. If yours has a method `all`, write
/// `ConfigurationExt::all(&configuration)` for the one of gorums.
pub struct ConfigurationExt {
    pub(crate) members: Arc<Members>,
}

impl ConfigurationExt {
    #[inline]
    pub(crate) fn to_configuration(&self) -> Configuration {
        Configuration { ext: Self { members: self.members.clone() } }
    }
}

impl Deref for Configuration {
    type Target = ConfigurationExt;

    #[inline]
    fn deref(&self) -> &ConfigurationExt {
        &self.ext
    }
}

impl Clone for Configuration {
    #[inline]
    fn clone(&self) -> Self {
        self.to_configuration()
    }
}

impl_debug! { ConfigurationExt, |ext| members = ext.members }
