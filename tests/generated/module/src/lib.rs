//! Uses an item from each generator. `.ci/prost-plugins` creates this crate, with one feature for each way of
//! generating the code.

pub mod generated {
    include!("generated/mod.rs");
}

use generated::acme::admin::v1::RepairNodeClient;
use generated::acme::ids::v1::Id;
use generated::acme::store::v1::{Item, StoreClient};

pub async fn call(configuration: &gorums::Configuration, node: &gorums::Node) -> Option<Item> {
    drop(node.follow(Id::default()));
    configuration.all().get(Id::default()).await.ok()
}

#[cfg(any(feature = "beside", feature = "instead"))]
pub mod of_other_plugins {
    use crate::generated::acme::admin::v1::Report;
    pub use crate::generated::acme::admin::v1::admin_server::AdminServer;

    pub fn serializable(report: Report) -> impl serde::Serialize {
        report
    }
}

#[cfg(feature = "instead")]
pub mod of_options {
    use std::fmt;

    pub use crate::generated::acme::store::v1::FILE_DESCRIPTOR_SET;
    use crate::generated::acme::store::v1::Item;

    impl fmt::Debug for Item {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(<Self as prost::Name>::NAME)
        }
    }
}
