//! Finds the settings whose path matches nothing, and which therefore have no effect.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, FileDescriptor};

use crate::error::{Error, ErrorKind};
use crate::settings::{Settings, Subject, path_matches};

/// Rejects settings for services or methods that do not exist. Only a build script can check this, because it
/// sees all files.
pub(crate) fn check_service_settings(pool: &DescriptorPool, settings: &Settings) -> Result<(), Error> {
    let items = items(pool, |_| true);
    let unmatched = service_paths(settings).filter(|path| !path.matches(&items));
    let messages: Vec<_> = unmatched
        .map(|path| match path.setting {
            "codec" => format!("{}; for a whole service, write `.package.Service`", path.problem()),
            _ => path.problem(),
        })
        .collect();
    if messages.is_empty() { Ok(()) } else { Err(Error::all(ErrorKind::Setting, messages)) }
}

/// Warns about each path that matches nothing, but is clearly meant for the `wanted` files.
///
/// Other unmatched paths get no warning, because they may be meant for another run with the same settings.
pub(crate) fn warnings(
    pool: &DescriptorPool,
    settings: &Settings,
    wanted: impl Fn(&str) -> bool,
) -> Vec<String> {
    let all_items = items(pool, |_| true);
    let wanted_items = items(pool, &wanted);
    let files: Vec<_> = pool.files().filter(|file| wanted(file.name())).collect();

    let paths = service_paths(settings).chain(message_paths(settings));
    let mut warnings = Vec::new();
    for path in paths.filter(|path| !path.matches(&all_items)) {
        let advice = match path.correction(&wanted_items) {
            // The path is correct, but names an empty package or message.
            Some(correction) if correction == path.text => continue,
            Some(correction) => format!("write `{correction}`"),
            None if files.iter().any(|file| path.starts_in(file.package_name())) => {
                format!("write the full name of a {} as in the .proto file", noun(path.subject))
            }
            None => continue,
        };
        warnings.push(format!("{}, so the setting has no effect; {advice}", path.problem()));
    }
    warnings
}

/// The path in one setting.
#[derive(Debug)]
struct SettingPath<'a> {
    setting: &'static str,
    subject: Subject,
    text: &'a str,
    /// Whether the path must be the full name of one item, without a leading dot.
    is_exact: bool,
}

/// An item in a `.proto` file that settings can apply to.
#[derive(Debug)]
struct Item {
    subject: Subject,
    full_name: String,
}

impl SettingPath<'_> {
    fn matches(&self, items: &[Item]) -> bool {
        let mut names = items.iter().filter(|item| item.subject == self.subject).map(|item| &item.full_name);
        if self.is_exact {
            names.any(|name| name == self.text)
        } else {
            // `.` matches everything, so it is valid even if there are no items.
            self.text == "." || names.any(|name| path_matches(self.text, name))
        }
    }

    fn problem(&self) -> String {
        let Self { setting, text, .. } = self;
        if self.is_exact {
            format!("{setting}: there is no {} `{text}`", noun(self.subject))
        } else {
            format!("{setting}: no {} matches `{text}`", noun(self.subject))
        }
    }

    /// Suggests a corrected path, if this one differs from a real name only in its prefix, case or
    /// separators.
    fn correction(&self, items: &[Item]) -> Option<String> {
        // The plugin reads a key without a value as `true`, so the user probably left out the path.
        if self.text == "true" && !self.is_exact {
            return Some(".".to_owned());
        }

        let mut names = BTreeSet::new();
        for Item { subject, full_name } in items {
            // A message is a valid path for a field setting, even if it has no fields.
            if *subject == self.subject || (*subject, self.subject) == (Subject::Type, Subject::Field) {
                names.insert(full_name.as_str());
                if !self.is_exact {
                    names.extend(full_name.match_indices('.').map(|(end, _)| &full_name[..end]));
                }
            }
        }

        let written = normalized(self.text);
        let similar = names.into_iter().filter(|name| path_matches(&written, &normalized(name)));
        let name = similar.min_by_key(|name| name.len())?;
        Some(if self.is_exact { name.to_owned() } else { format!(".{name}") })
    }

    /// Returns whether the path starts with `package`, followed by a capitalized name. A lowercase name could
    /// be a nested package.
    fn starts_in(&self, package: &str) -> bool {
        let rest =
            self.text.trim_start_matches('.').strip_prefix(package).and_then(|rest| rest.strip_prefix('.'));
        rest.is_some_and(|rest| rest.starts_with(char::is_uppercase))
    }
}

fn service_paths<'a>(settings: &'a Settings) -> impl Iterator<Item = SettingPath<'a>> {
    let path =
        |setting, subject, is_exact| move |text: &'a String| SettingPath { setting, subject, text, is_exact };
    (settings.method_names.keys().map(path("method_name", Subject::Method, true)))
        .chain(settings.service_names.keys().map(path("service_name", Subject::Service, true)))
        .chain(settings.call_types.iter().map(move |set| path(set.name, Subject::Method, false)(&set.path)))
        .chain(settings.idempotent.iter().map(path("idempotent", Subject::Method, false)))
        .chain(settings.concurrent.iter().map(path("concurrent", Subject::Method, false)))
        .chain(settings.parallel.iter().map(path("parallel", Subject::Method, false)))
        .chain(settings.grpc_services.iter().map(path("grpc_service", Subject::Service, false)))
        .chain(settings.mixed_services.iter().map(path("mixed_service", Subject::Service, false)))
        .chain(settings.codecs.iter().map(|(text, _)| text).map(path("codec", Subject::Method, false)))
}

fn message_paths(settings: &Settings) -> impl Iterator<Item = SettingPath<'_>> {
    let paths = settings.message_paths.iter();
    paths.map(|(setting, subject, text)| SettingPath { setting, subject: *subject, text, is_exact: false })
}

/// Returns the items in the `wanted` files, with the names that prost uses to match them.
fn items(pool: &DescriptorPool, wanted: impl Fn(&str) -> bool) -> Vec<Item> {
    let is_wanted = |file: FileDescriptor| wanted(file.name());
    let mut items = Vec::new();
    let mut add = |subject, full_name: &str| items.push(Item { subject, full_name: full_name.to_owned() });

    for service in pool.services().filter(|service| is_wanted(service.parent_file())) {
        add(Subject::Service, service.full_name());
        service.methods().for_each(|method| add(Subject::Method, method.full_name()));
    }

    for message in pool.all_messages().filter(|message| is_wanted(message.parent_file())) {
        add(Subject::Type, message.full_name());
        message.fields().for_each(|field| add(Subject::Field, field.full_name()));
        for oneof in message.oneofs() {
            add(Subject::Type, oneof.full_name());
            add(Subject::Field, oneof.full_name());
            oneof
                .fields()
                .for_each(|field| add(Subject::Field, &format!("{}.{}", oneof.full_name(), field.name())));
        }
    }

    for item in pool.all_enums().filter(|item| is_wanted(item.parent_file())) {
        add(Subject::Type, item.full_name());
        item.values()
            .for_each(|value| add(Subject::Field, &format!("{}.{}", item.full_name(), value.name())));
    }

    items
}

/// Normalizes the protobuf, Rust and gRPC spellings of a name, so that `/shop.Store/GetAll` equals
/// `shop::Store::get_all`.
fn normalized(path: &str) -> String {
    path.replace("::", ".").replace('/', ".").replace('_', "").trim_matches('.').to_lowercase()
}

fn noun(subject: Subject) -> &'static str {
    match subject {
        Subject::Service => "service",
        Subject::Method => "method",
        Subject::Type => "message or enum",
        Subject::Field => "field",
    }
}
