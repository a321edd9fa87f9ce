//! Parses a method's return type.

use gorums_gen::model::CallType;
use quote::ToTokens;
use syn::{ReturnType, Type, parse_quote};

use super::types::{check_message, is_named, is_unit, last_segment, owned_name, type_arguments, unnamed};
use crate::errors::Errors;

/// A method's return type, as the user wrote it.
pub(crate) enum Output {
    /// A one-way method returns nothing.
    Nothing,
    /// The standard return type, `Result<Reply, Status>`.
    Plain(Type),
    /// A type alias, or a `Result` with a user-defined error type.
    Own(Type),
}

/// Parses the return type, and extracts the reply type from it. For a streaming method, the reply type is
/// `()`.
pub(super) fn parse(
    syntax: &syn::Signature,
    call_type: CallType,
    errors: &mut Errors,
) -> Option<(Output, Type)> {
    let streaming = call_type.is_streaming();
    let name = call_type.with_article();
    let output = match &syntax.output {
        ReturnType::Default => None,
        ReturnType::Type(_, output) if is_unit(output) && !streaming => None,
        ReturnType::Type(_, output) => Some(&**output),
    };

    if call_type.is_one_way() {
        if let Some(output) = output {
            errors
                .at(output, format!("{name} has no reply, so its method cannot return a value; remove this"));
            return None;
        }
        return Some((Output::Nothing, parse_quote!(())));
    }

    let Some(output) = output else {
        errors.at(&syntax.ident, no_output_help(call_type));
        return None;
    };

    // A macro cannot resolve type aliases, so accept any name that ends in `Result`.
    let segment = last_segment(output).filter(|segment| segment.ident.to_string().ends_with("Result"));
    let arguments = segment.map_or_default(type_arguments);
    let Some((reply, others)) = arguments.split_first() else {
        errors.at(output, no_result_help(output, call_type));
        return None;
    };
    if let Some(error) = others.iter().find(|other| unnamed(other.to_token_stream()).is_some()) {
        let help = "this error type cannot be sent to the caller; use `Status`, or your own type that \
                    implements `ServiceError`";
        errors.at(error, help);
        return None;
    }

    let is_plain = is_named(output, "Result") && matches!(others, [error] if is_named(error, "Status"));
    let output = if is_plain { Output::Plain(output.clone()) } else { Output::Own(output.clone()) };

    if !streaming {
        return Some((output, check_message(reply, "reply", errors)?));
    }
    if !is_unit(reply) {
        errors.at(reply, "replies are sent through `Updates`; return a `Result<(), Status>`");
        return None;
    }
    Some((output, reply.clone()))
}

/// Returns advice for a method that must reply, but has no return type.
fn no_output_help(call_type: CallType) -> String {
    let one_way = match call_type {
        CallType::Rpc => ", or use `#[unicast]` to send no reply",
        CallType::QuorumCall => ", or use `#[multicast]` to send no reply",
        _ => "",
    };
    format!("{} must send a reply; return a `Result<(), Status>`{one_way}", call_type.with_article())
}

/// Returns advice for a return type that is not a `Result`. The user most likely wrote just the reply type.
fn no_result_help(output: &Type, call_type: CallType) -> String {
    let reply = match output {
        _ if call_type.is_streaming() => "()".to_owned(),
        Type::ImplTrait(_) | Type::Never(_) => "Reply".to_owned(),
        _ if is_named(output, "Result") => "Reply".to_owned(),
        _ => owned_name(output),
    };

    let may_be_alias = last_segment(output).is_some_and(|last| {
        let name = last.ident.to_string();
        name.ends_with("Result") || !(last.arguments.is_none() || name == "Option" || name == "Vec")
    });
    let alias = if may_be_alias {
        "; if this is an alias, its name must end in `Result`, and its first parameter must be the reply type"
    } else {
        ""
    };

    format!("{} must return a `Result`; write `Result<{reply}, Status>`{alias}", call_type.with_article())
}
