//! What a method returns.

use gorums_gen::model::CallType;
use quote::ToTokens;
use syn::{ReturnType, Type, parse_quote};

use super::types::{check_message, is_named, is_unit, last_segment, type_arguments, unnamed};
use crate::arguments::CodecChoice;
use crate::errors::Errors;

/// What is written behind the arrow.
pub(crate) enum Output {
    /// A one-way method returns nothing.
    Nothing,
    /// `Result<Reply, Status>`
    Plain(Type),
    /// An alias, or a result with an error of the user.
    Own(Type),
}

/// The output, and the type of the reply in it. For a streaming method, that is `()`.
pub(super) fn parse(
    syntax: &syn::Signature,
    call_type: CallType,
    codec: &CodecChoice,
    errors: &mut Errors,
) -> Option<(Output, Type)> {
    let (streaming, name) = (call_type.is_streaming(), call_type.with_article());
    let output = match &syntax.output {
        ReturnType::Default => None,
        ReturnType::Type(_, output) if is_unit(output) && !streaming => None,
        ReturnType::Type(_, output) => Some(&**output),
    };
    if call_type.is_one_way() {
        if let Some(output) = output {
            errors.at(output, format!("{name} has no reply, so its method returns nothing; remove this"));
            return None;
        }
        return Some((Output::Nothing, parse_quote!(())));
    }
    let wanted = if streaming { "Result<(), Status>" } else { "Result<ReadResponse, Status>" };
    let Some(output) = output else {
        errors.at(&syntax.ident, format!("{name} replies; return a `{wanted}`"));
        return None;
    };
    // A macro cannot look into an alias, so it goes by the name.
    let segment = last_segment(output).filter(|segment| segment.ident.to_string().ends_with("Result"));
    let arguments = segment.map(type_arguments).unwrap_or_default();
    let Some((reply, others)) = arguments.split_first() else {
        let alias = "an alias has to end in `Result`, and take the reply as its first parameter";
        errors.at(output, format!("the method of {name} returns a `{wanted}`; {alias}"));
        return None;
    };
    if let Some(error) = others.iter().find(|other| unnamed(other.to_token_stream()).is_some()) {
        let help =
            "an error is sent to the caller; use `Status`, or a type of yours that implements `ServiceError`";
        errors.at(error, help);
        return None;
    }
    let is_plain = is_named(output, "Result") && matches!(others, [error] if is_named(error, "Status"));
    let output = if is_plain { Output::Plain(output.clone()) } else { Output::Own(output.clone()) };
    if !streaming {
        return Some((output, check_message(reply, "reply", codec, errors)?));
    }
    if !is_unit(reply) {
        errors.at(reply, "the replies go through `Updates`; return a `Result<(), Status>`");
        return None;
    }
    Some((output, reply.clone()))
}
