//! Reads and validates all services in a generator run.

use std::collections::{BTreeMap, HashSet};

use crate::clashes::{self, Draft, Version};
use crate::descriptor;
use crate::error::{Error, ErrorKind};
use crate::model::Service;
use crate::reader::{Context, Report};
use crate::validate::{self, Mistake};

/// The services that get gorums code.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// The validated services, in source order within each package.
    pub(crate) checked: Vec<Service>,
    /// The full names of the services that are also plain gRPC services.
    pub(crate) mixed: HashSet<String>,
    pub(crate) warnings: Vec<String>,
}

impl Services {
    /// Reads and validates the services, and reports all mistakes in a single error. `only_imported` lists
    /// the files that get code only because others import them.
    pub(crate) fn read(
        context: &Context<'_>,
        recorded: &[prost_build::Service],
        only_imported: &HashSet<String>,
    ) -> Result<Self, Error> {
        let mut report = Report::default();
        let mut packages: BTreeMap<&str, Vec<Draft>> = BTreeMap::new();
        for prost in recorded {
            // prost read the same descriptors, so this lookup always succeeds.
            let Some(descriptor) = context.pool.get_service_by_name(&descriptor::full_name(prost)) else {
                continue;
            };
            let is_imported = only_imported.contains(descriptor.parent_file().name());
            let draft = context.read(prost, &descriptor, is_imported, &mut report);
            packages.entry(&prost.package).or_default().extend(draft);
        }

        let mut services = Self::default();
        for (package, drafts) in packages {
            services.add_package(context, package, &drafts, &mut report);
        }

        if !report.mistakes.is_empty() {
            let mut texts: Vec<_> = report.mistakes.iter().map(Mistake::to_string).collect();
            texts.sort();
            return Err(Error::all(ErrorKind::Service, texts));
        }

        Ok(Self { warnings: one_per_place(&report.warnings), ..services })
    }

    fn add_package(&mut self, context: &Context<'_>, package: &str, drafts: &[Draft], report: &mut Report) {
        let types = descriptor::types(context.pool, package);
        let options = context.settings.options;
        let versions = clashes::resolve(drafts, &types, options);

        let mut services = Vec::new();
        for (draft, Version { service, warnings }) in drafts.iter().zip(versions) {
            report.warnings.extend(warnings);
            let Some(service) = service else { continue };

            let full_name = service.full_name();
            if service.methods.len() < draft.declared_methods || context.settings.is_mixed(&full_name) {
                self.mixed.insert(full_name);
            }
            services.push(service);
        }

        let mistakes = validate::package_with_help(&services, &types, options, descriptor::rename_help);
        report.mistakes.extend(mistakes);
        self.checked.extend(services);
    }
}

/// Joins the warnings about the same service or method.
fn one_per_place(warnings: &[Mistake]) -> Vec<String> {
    let mut by_place: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for warning in warnings {
        by_place.entry(&warning.place).or_default().push(warning.message());
    }
    by_place.iter().map(|(place, messages)| format!("{place}: {}", messages.join(". Also, "))).collect()
}
