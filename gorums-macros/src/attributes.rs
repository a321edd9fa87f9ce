//! Parses the attributes on the trait and its methods.

use gorums_gen::model::CallType;
use proc_macro2::TokenStream;
use quote::ToTokens;
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::{Attribute, Expr, ExprLit, Ident, Lit, LitStr, Meta, Token};

use crate::arguments::{Argument, CodecChoice, Value, is_proto_name, set_once};
use crate::errors::Errors;

/// The attributes that are copied to the generated code.
#[derive(Default)]
pub(crate) struct Common {
    pub(crate) docs: Vec<String>,
    pub(crate) deprecated: Option<TokenStream>,
}

/// The parsed attributes of a method.
pub(crate) struct MethodAttributes {
    pub(crate) common: Common,
    pub(crate) call_type: CallType,
    pub(crate) idempotent: bool,
    pub(crate) concurrent: bool,
    pub(crate) parallel: bool,
    pub(crate) codec: Option<CodecChoice>,
    pub(crate) name: Option<String>,
}

/// Reads the attributes of the trait.
pub(crate) fn of_service(attributes: &[Attribute], errors: &mut Errors) -> Common {
    let mut common = Common::default();
    for attribute in attributes {
        if is_async_trait(attribute) {
            errors.at(attribute, NO_ASYNC_TRAIT);
        } else if !common.try_add(attribute) {
            let help =
                "unknown attribute; a service can have docs, lint levels, `#[cfg]` and `#[deprecated]`";
            errors.at(attribute, help);
        }
    }
    common
}

/// Detects `#[async_trait]`, which users may add out of habit although traits now support `async fn`.
fn is_async_trait(attribute: &Attribute) -> bool {
    attribute.path().segments.last().is_some_and(|segment| segment.ident == "async_trait")
}

const NO_ASYNC_TRAIT: &str =
    "remove `#[async_trait]` here and from implementations; services support `async fn` natively";

/// Reads the attributes of a method.
pub(crate) fn of_method(attributes: &[Attribute], errors: &mut Errors) -> MethodAttributes {
    let mut common = Common::default();
    let mut chosen: Option<CallAttribute> = None;
    for attribute in attributes {
        if common.try_add(attribute) {
            continue;
        }

        let Some(call) = CallAttribute::parse(attribute, errors) else { continue };
        match &chosen {
            Some(first) => errors.at(
                attribute,
                format!(
                    "a method can only have one call type, and this one is already `#[{}]`; remove one",
                    first.key
                ),
            ),
            None => chosen = Some(call),
        }
    }

    let (call_type, arguments) = match chosen {
        Some(call) => (call.call_type, call.arguments),
        None => (CallType::Rpc, Arguments::default()),
    };
    MethodAttributes {
        common,
        call_type,
        idempotent: arguments.idempotent.is_some(),
        concurrent: arguments.concurrent.is_some(),
        parallel: arguments.parallel.is_some(),
        codec: arguments.codec,
        name: arguments.name,
    }
}

impl Common {
    /// Records the attribute if it is a doc comment or `#[deprecated]`, and returns whether it did.
    fn try_add(&mut self, attribute: &Attribute) -> bool {
        if attribute.path().is_ident("deprecated") {
            self.deprecated = Some(attribute.to_token_stream());
            return true;
        }

        let Meta::NameValue(meta) = &attribute.meta else { return false };
        let Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) = &meta.value else { return false };
        let is_doc = meta.path.is_ident("doc");
        if is_doc {
            // A block comment is a single attribute that can span several lines.
            self.docs.extend(text.value().split('\n').map(str::to_owned));
        }
        is_doc
    }
}

/// A call type attribute, such as `#[quorumcall(stream)]`.
struct CallAttribute {
    key: Ident,
    call_type: CallType,
    arguments: Arguments,
}

impl CallAttribute {
    fn parse(attribute: &Attribute, errors: &mut Errors) -> Option<Self> {
        let call_type = attribute.path().get_ident().and_then(|key| {
            let call_type = match key.to_string().as_str() {
                "rpc" => CallType::Rpc,
                "unicast" => CallType::Unicast,
                "multicast" => CallType::Multicast,
                "quorumcall" => CallType::QuorumCall,
                _ => return None,
            };
            Some((key.clone(), call_type))
        });
        let Some((key, mut call_type)) = call_type else {
            errors.at(
                attribute,
                "unknown attribute; a method can have `#[rpc]`, `#[unicast]`, `#[multicast]`, \
                 `#[quorumcall]`, docs, lint levels, `#[cfg]` and `#[deprecated]`",
            );
            return None;
        };

        let arguments = match &attribute.meta {
            Meta::Path(_) => Arguments::default(),
            Meta::List(list) => Arguments::parse(list.tokens.clone(), call_type, errors),
            Meta::NameValue(_) => {
                errors.at(attribute, format!("write `#[{key}]` or `#[{key}(..)]`"));
                Arguments::default()
            }
        };

        if arguments.upload.is_some() {
            if arguments.stream.is_some() {
                errors.at(
                    attribute,
                    "a method cannot have streams in both directions; remove `stream` or `upload`",
                );
            }
            call_type = if call_type == CallType::Rpc { CallType::Upload } else { CallType::QuorumUpload };
        } else if arguments.stream.is_some() {
            let is_rpc = call_type == CallType::Rpc;
            call_type = if is_rpc { CallType::StreamingRpc } else { CallType::StreamingQuorumCall };
        }

        Some(Self { key, call_type, arguments })
    }
}

/// The arguments of a call type attribute: `(stream, upload, idempotent, concurrent, parallel, codec = ..,
/// name = "..")`.
#[derive(Default)]
struct Arguments {
    stream: Option<()>,
    upload: Option<()>,
    idempotent: Option<()>,
    concurrent: Option<()>,
    parallel: Option<()>,
    codec: Option<CodecChoice>,
    name: Option<String>,
}

impl Arguments {
    fn parse(tokens: TokenStream, call_type: CallType, errors: &mut Errors) -> Self {
        let mut arguments = Self::default();
        let list = Punctuated::<Argument, Token![,]>::parse_terminated.parse2(tokens);

        for Argument { key, value } in errors.keep(list).unwrap_or_default() {
            let result = match (key.to_string().as_str(), value) {
                ("stream", Value::None) if !call_type.is_one_way() => {
                    set_once(&mut arguments.stream, &key, || Ok(()))
                }
                ("stream", Value::None) => {
                    let help =
                        "a one-way call has no replies: use `#[rpc(stream)]` or `#[quorumcall(stream)]`";
                    Err(syn::Error::new_spanned(&key, help))
                }
                ("upload", Value::None) if call_type.is_one_way() => {
                    let help = "an upload needs a reply: use `#[rpc(upload)]` or `#[quorumcall(upload)]`";
                    Err(syn::Error::new_spanned(&key, help))
                }
                ("upload", Value::None) => set_once(&mut arguments.upload, &key, || Ok(())),
                ("idempotent", Value::None) => set_once(&mut arguments.idempotent, &key, || Ok(())),
                ("concurrent", Value::None) => set_once(&mut arguments.concurrent, &key, || Ok(())),
                ("parallel", Value::None) => set_once(&mut arguments.parallel, &key, || Ok(())),
                ("codec", value) => set_once(&mut arguments.codec, &key, || CodecChoice::parse(&key, value)),
                ("name", Value::Text(name)) => set_once(&mut arguments.name, &key, || wire_name(&name)),
                _ => {
                    let help = "use `stream`, `upload`, `idempotent`, `concurrent`, `parallel`, \
                                `codec = ..` or `name = \"..\"`";
                    Err(syn::Error::new_spanned(&key, format!("unknown option `{key}`; {help}")))
                }
            };
            errors.keep(result);
        }

        arguments
    }
}

fn wire_name(value: &LitStr) -> syn::Result<String> {
    let name = value.value();
    let help = "the wire name must be a valid protobuf identifier, such as \"ReadQC\"";
    if is_proto_name(&name) { Ok(name) } else { Err(syn::Error::new_spanned(value, help)) }
}
