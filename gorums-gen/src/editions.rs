//! Lowers edition 2023 and 2024 files to proto2 or proto3, the only syntaxes that prost supports.
//!
//! A file becomes proto3 if any field has implicit presence (`features.field_presence = IMPLICIT`), and
//! proto2 otherwise. Fields that differ from that syntax's defaults are marked explicitly. prost accepts
//! required fields and default values in both syntaxes.

pub(crate) mod source;

use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use crate::error::{Error, ErrorKind};
use crate::settings::path_matches;

pub(crate) fn is_edition(file: &DynamicMessage) -> bool {
    text(file, "syntax") == "editions"
}

/// Lowers a `FileDescriptorProto` in place. Files that do not use editions are left unchanged.
pub(crate) fn lower(file: &mut DynamicMessage) -> Result<(), Error> {
    if !is_edition(file) {
        return Ok(());
    }

    let features = Features::DEFAULT.refined_by(file)?;
    let proto3 = features.presence == Presence::Implicit || has_implicit_field(&mut file.clone())?;
    let lowering = Lowering { file: text(file, "name"), proto3 };

    let syntax = if lowering.proto3 { "proto3" } else { "proto2" };
    file.set_field_by_name("syntax", Value::String(syntax.to_owned()));
    file.clear_field_by_name("edition");

    for message in messages(file, "message_type") {
        lowering.message(message, features)?;
    }
    lowering.other_items(file, features)
}

/// Returns whether any field in this file or message declares implicit presence. Removes uninterpreted
/// features as it searches.
fn has_implicit_field(parent: &mut DynamicMessage) -> Result<bool, Error> {
    for list in ["message_type", "nested_type", "field"] {
        for item in messages(parent, list) {
            let features = Features::DEFAULT.refined_by(item)?;
            if features.presence == Presence::Implicit || has_implicit_field(item)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The edition features that affect prost's output.
#[derive(Debug, Clone, Copy)]
struct Features {
    presence: Presence,
    packed: bool,
    delimited: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Explicit,
    Implicit,
    Required,
}

impl Features {
    /// The defaults for editions 2023 and 2024.
    const DEFAULT: Self = Self { presence: Presence::Explicit, packed: true, delimited: false };

    /// Returns these features with the overrides from `item`'s options applied.
    fn refined_by(mut self, item: &mut DynamicMessage) -> Result<Self, Error> {
        if !item.has_field_by_name("options") {
            return Ok(self);
        }
        let name = text(item, "name");
        let Some(Value::Message(options)) = item.get_field_by_name_mut("options") else {
            return Ok(self);
        };

        for (feature, value) in compiled(options).into_iter().chain(uninterpreted(options)) {
            self.set(&feature, &value).ok_or_else(|| {
                Error::new(
                    ErrorKind::Proto,
                    format!("{name}: the `{feature} = {value}` feature is not supported"),
                )
            })?;
        }

        Ok(self)
    }

    /// Sets a feature, or returns `None` if its value is unknown. Ignores features that do not affect prost.
    fn set(&mut self, feature: &str, value: &str) -> Option<()> {
        match (feature, value) {
            ("field_presence", "EXPLICIT") => self.presence = Presence::Explicit,
            ("field_presence", "IMPLICIT") => self.presence = Presence::Implicit,
            ("field_presence", "LEGACY_REQUIRED") => self.presence = Presence::Required,
            ("repeated_field_encoding", "PACKED") => self.packed = true,
            ("repeated_field_encoding", "EXPANDED") => self.packed = false,
            ("message_encoding", "LENGTH_PREFIXED") => self.delimited = false,
            ("message_encoding", "DELIMITED") => self.delimited = true,
            ("field_presence" | "repeated_field_encoding" | "message_encoding", _) => return None,
            _ => {}
        }
        Some(())
    }
}

/// Returns the features that a compiler has already interpreted, as in `protoc`'s descriptors.
fn compiled(options: &mut DynamicMessage) -> Vec<(String, String)> {
    let Some(features) = options.get_field_by_name("features") else { return Vec::new() };
    let Value::Message(features) = features.as_ref() else { return Vec::new() };
    let named = features.fields().filter_map(|(field, value)| {
        let kind = field.kind();
        let value = kind.as_enum()?.get_value(value.as_enum_number()?)?;
        Some((field.name().to_owned(), value.name().to_owned()))
    });
    named.collect()
}

/// Removes and returns the features that the parser left uninterpreted, such as `option features.x = Y`.
fn uninterpreted(options: &mut DynamicMessage) -> Vec<(String, String)> {
    let mut found = Vec::new();
    if let Some(Value::List(list)) = options.get_field_by_name_mut("uninterpreted_option") {
        list.retain_mut(|option| {
            let Value::Message(option) = option else { return true };
            let parts = messages(option, "name").map(|part| text(part, "name_part"));
            let parts: Vec<_> = parts.collect();
            if parts.first().is_none_or(|first| first != "features") {
                return true;
            }

            found.push((parts[1..].join("."), text(option, "identifier_value")));

            // Handle the aggregate form, `option features = { x: Y }`, whose tokens are separated by spaces.
            let aggregate = text(option, "aggregate_value");
            let words: Vec<_> = aggregate.split_whitespace().collect();
            let pairs = words.windows(3).filter(|words| words[1] == ":");
            found.extend(pairs.map(|words| (words[0].to_owned(), words[2].to_owned())));
            false
        });
    }
    found
}

struct Lowering {
    file: String,
    proto3: bool,
}

impl Lowering {
    fn message(&self, message: &mut DynamicMessage, features: Features) -> Result<(), Error> {
        let features = features.refined_by(message)?;

        let mut oneofs = Vec::new();
        for oneof in messages(message, "oneof_decl") {
            oneofs.push(features.refined_by(oneof)?);
        }
        // Neither maps nor their values can be groups.
        let mut maps = Vec::new();

        for nested in messages(message, "nested_type") {
            let mut features = features;
            if is_map_entry(nested) {
                maps.push(text(nested, "name"));
                features.delimited = false;
                features.presence = Presence::Implicit;
            }
            self.message(nested, features)?;
        }

        let real_oneofs = oneofs.len();
        let mut synthetic = Vec::new();
        for field in messages(message, "field") {
            let oneof = number(field, "oneof_index").and_then(|n| usize::try_from(n).ok());
            let mut features = oneof.and_then(|n| oneofs.get(n)).copied().unwrap_or(features);
            let type_name = text(field, "type_name");
            features.delimited &= !maps.iter().any(|map| path_matches(map, &type_name));

            let next_oneof = real_oneofs + synthetic.len();
            if self.field(field, features, Some(next_oneof))? {
                synthetic.push(format!("_{}", text(field, "name")));
            }
        }

        for name in synthetic {
            add_oneof(message, name);
        }

        self.other_items(message, features)
    }

    /// Lowers the extensions, enums and services in a file or message.
    fn other_items(&self, parent: &mut DynamicMessage, features: Features) -> Result<(), Error> {
        for extension in messages(parent, "extension") {
            self.field(extension, features, None)?;
        }
        // Enums and services need no lowering, but `refined_by` must still strip the feature options from
        // them.
        for (list, members) in [("enum_type", "value"), ("service", "method")] {
            for item in messages(parent, list) {
                features.refined_by(item)?;
                for member in messages(item, members) {
                    features.refined_by(member)?;
                }
            }
        }
        Ok(())
    }

    /// Lowers a field. Returns whether it became a proto3 `optional` field, which needs a synthetic oneof at
    /// index `oneof`.
    fn field(
        &self,
        field: &mut DynamicMessage,
        features: Features,
        oneof: Option<usize>,
    ) -> Result<bool, Error> {
        let features = features.refined_by(field)?;

        let is_message = matches!(number(field, "type"), Some(TYPE_MESSAGE));
        if is_message && features.delimited {
            field.set_field_by_name("type", Value::EnumNumber(TYPE_GROUP));
        } else if features.delimited && number(field, "type").is_none() {
            // The parser has not yet resolved whether the field's type is a message or an enum.
            return Err(self.error(
                field,
                "message_encoding = DELIMITED",
                "is only supported in descriptors written by protoc; use `compile_fds` or the plugin",
            ));
        }

        if number(field, "label") == Some(LABEL_REPEATED) {
            if number(field, "type").is_some_and(is_packable) {
                set_packed(field, features.packed);
            }
            return Ok(false);
        }

        if field.has_field_by_name("oneof_index") {
            return Ok(false);
        }

        let is_optional =
            if is_message { features.delimited } else { features.presence == Presence::Explicit };
        match (features.presence, self.proto3) {
            // A group always has presence, but prost needs it to be marked `optional`.
            (Presence::Explicit | Presence::Implicit, true) if is_optional => {
                let Some(oneof) = oneof.and_then(|n| i32::try_from(n).ok()) else {
                    return Ok(false);
                };
                field.set_field_by_name("proto3_optional", Value::Bool(true));
                field.set_field_by_name("oneof_index", Value::I32(oneof));
                return Ok(true);
            }
            (Presence::Required, _) => {
                field.set_field_by_name("label", Value::EnumNumber(LABEL_REQUIRED));
            }
            _ => {}
        }
        Ok(false)
    }

    fn error(&self, field: &DynamicMessage, feature: &str, problem: &str) -> Error {
        let file = &self.file;
        let name = text(field, "name");
        Error::new(ErrorKind::Proto, format!("{file}: the `{feature}` feature of field `{name}` {problem}"))
    }
}

const LABEL_REQUIRED: i32 = 2;
const LABEL_REPEATED: i32 = 3;
const TYPE_STRING: i32 = 9;
const TYPE_GROUP: i32 = 10;
const TYPE_MESSAGE: i32 = 11;
const TYPE_BYTES: i32 = 12;

fn is_packable(kind: i32) -> bool {
    !matches!(kind, TYPE_STRING | TYPE_GROUP | TYPE_MESSAGE | TYPE_BYTES)
}

/// Returns whether this is the entry message that the compiler generates for a `map<..>`.
fn is_map_entry(message: &DynamicMessage) -> bool {
    let options = message.get_field_by_name("options");
    let options = options.as_ref().and_then(|options| options.as_message());
    options.and_then(|options| options.get_field_by_name("map_entry")?.as_bool()) == Some(true)
}

fn set_packed(field: &mut DynamicMessage, packed: bool) {
    let Some(slot) = field.descriptor().get_field_by_name("options") else { return };
    if let Value::Message(options) = field.get_field_mut(&slot) {
        options.set_field_by_name("packed", Value::Bool(packed));
    }
}

fn add_oneof(message: &mut DynamicMessage, name: String) {
    let Some(slot) = message.descriptor().get_field_by_name("oneof_decl") else { return };
    let Some(kind) = slot.kind().as_message().cloned() else { return };
    let mut oneof = DynamicMessage::new(kind);
    oneof.set_field_by_name("name", Value::String(name));
    if let Value::List(list) = message.get_field_mut(&slot) {
        list.push(Value::Message(oneof));
    }
}

/// Iterates over the messages in a repeated field.
pub(crate) fn messages<'a>(
    parent: &'a mut DynamicMessage,
    field: &str,
) -> impl Iterator<Item = &'a mut DynamicMessage> {
    let list = match parent.get_field_by_name_mut(field) {
        Some(Value::List(list)) => list.as_mut_slice(),
        _ => &mut [],
    };
    list.iter_mut().filter_map(Value::as_message_mut)
}

pub(crate) fn text(message: &DynamicMessage, field: &str) -> String {
    let value = message.get_field_by_name(field);
    value.and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Returns the value of an integer or enum field, if it is set.
fn number(message: &DynamicMessage, field: &str) -> Option<i32> {
    if !message.has_field_by_name(field) {
        return None;
    }
    let value = message.get_field_by_name(field)?;
    value.as_i32().or_else(|| value.as_enum_number())
}
