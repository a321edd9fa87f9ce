//! Tracks the names that share a module: messages, enums, and the items generated for services.

use std::collections::BTreeMap;

use super::Mistake;
use crate::emit::{self, Options};
use crate::model::Service;

/// A function that extends the "rename the service" advice with any alternatives that the front end offers.
pub(super) type RenameHelp = fn(&Service, &str) -> String;

/// The names that are taken in a package's module.
#[derive(Debug)]
pub(crate) struct Namespace {
    /// Maps each name to a description of the item that owns it, for use in error messages.
    owners: BTreeMap<String, String>,
    options: Options,
    rename_help: RenameHelp,
}

impl Namespace {
    /// Creates a namespace that contains `types`, the names and descriptions of the messages and enums.
    pub(crate) fn new(types: &BTreeMap<String, String>, options: Options, rename_help: RenameHelp) -> Self {
        Self { owners: types.clone(), options, rename_help }
    }

    /// Returns the name clashes that inserting the service would cause.
    pub(crate) fn clashes(&self, service: &Service) -> Vec<Mistake> {
        let mistake =
            |problem, help| Mistake::of_service(service, problem, (self.rename_help)(service, help));

        let type_parameter = (service.ident == "T").then(|| {
            mistake("the name `T` is reserved by the generated code".to_owned(), "rename the service")
        });
        let items = self.names(service).into_iter().filter_map(|name| {
            let owner = self.owners.get(&name)?;
            Some(mistake(
                format!("the generated item `{name}` would clash with {owner}"),
                "rename one of the two",
            ))
        });

        type_parameter.into_iter().chain(items).collect()
    }

    /// Reserves the service's names, except those that are already taken.
    pub(crate) fn insert(&mut self, service: &Service) {
        for name in self.names(service) {
            self.owners.entry(name).or_insert_with(|| owner(service));
        }
    }

    /// Releases the names that the service reserved.
    #[cfg(feature = "protobuf")]
    pub(crate) fn remove(&mut self, service: &Service) {
        for name in self.names(service) {
            if self.owners.get(&name) == Some(&owner(service)) {
                self.owners.remove(&name);
            }
        }
    }

    fn names(&self, service: &Service) -> Vec<String> {
        emit::item_names(service, self.options).iter().map(ToString::to_string).collect()
    }
}

fn owner(service: &Service) -> String {
    format!("an item generated for the `{}` service", service.full_name())
}
