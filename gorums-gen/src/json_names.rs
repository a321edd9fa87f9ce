//! Resolves duplicate JSON field names in proto2 messages, such as `part_1` and `part1`. protoc allows them,
//! but prost-reflect does not.
//!
//! The generated code does not use JSON names, so the later field can safely be given a different one.

use std::collections::HashSet;

use prost_reflect::{DynamicMessage, Value};

use crate::editions::{messages, text};

/// Makes the JSON names unique within each message of a `FileDescriptorProto`. Returns whether any name
/// changed.
pub(crate) fn make_unique(file: &mut DynamicMessage) -> bool {
    let is_proto2 = matches!(text(file, "syntax").as_str(), "" | "proto2");
    is_proto2 && in_messages(file, "message_type")
}

fn in_messages(parent: &mut DynamicMessage, list: &str) -> bool {
    let mut is_changed = false;
    for message in messages(parent, list) {
        let mut taken = HashSet::new();
        for field in messages(message, "field") {
            let mut name = json_name(field);
            while !taken.insert(name.clone()) {
                name.push('_');
                field.set_field_by_name("json_name", Value::String(name.clone()));
                is_changed = true;
            }
        }

        is_changed |= in_messages(message, "nested_type");
    }
    is_changed
}

/// Returns a field's JSON name. The default is the field's name with each underscore removed and the next
/// letter capitalized.
fn json_name(field: &DynamicMessage) -> String {
    if field.has_field_by_name("json_name") {
        return text(field, "json_name");
    }

    let name = text(field, "name");
    let mut words = name.split('_');
    let mut json_name = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        json_name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        json_name.extend(letters);
    }
    json_name
}
