//! Replaces an enum alias in a field's default with the first name that has the same number.
//!
//! prost generates a variant only for that first name, so a default that names an alias would not compile.

use prost_reflect::DescriptorPool;
use prost_types::{DescriptorProto, FileDescriptorProto};

/// Replaces the aliases in all defaults of `file`. `pool` must contain the file and its imports.
pub(crate) fn resolve_defaults(file: &mut FileDescriptorProto, pool: &DescriptorPool) {
    for message in &mut file.message_type {
        resolve_in_message(message, pool);
    }
}

fn resolve_in_message(message: &mut DescriptorProto, pool: &DescriptorPool) {
    for field in &mut message.field {
        if let Some(name) = first_name(field.type_name(), field.default_value(), pool) {
            field.default_value = Some(name);
        }
    }

    for nested in &mut message.nested_type {
        resolve_in_message(nested, pool);
    }
}

/// Returns the first name of an enum value, or `None` if `type_name` is not an enum with that value.
fn first_name(type_name: &str, value: &str, pool: &DescriptorPool) -> Option<String> {
    let enumeration = pool.get_enum_by_name(type_name.trim_start_matches('.'))?;
    let number = enumeration.get_value_by_name(value)?.number();

    // Search the declaration, because the pool sorts the values.
    let declared = &enumeration.enum_descriptor_proto().value;
    declared.iter().find(|value| value.number() == number).map(|value| value.name().to_owned())
}
