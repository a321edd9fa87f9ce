//! Parses the macro's arguments: `#[service(package = "..", crate = "..")]`.

use gorums_gen::model::Codec;
use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::parse::{Parse, ParseStream, Parser};
use syn::punctuated::Punctuated;
use syn::token::Paren;
use syn::{Ident, LitStr, Path, Token, Type, parenthesized};

use crate::errors::Errors;

/// The parsed arguments of `#[service]`.
pub(crate) struct Arguments {
    pub(crate) package: String,
    /// The path of the runtime crate.
    pub(crate) runtime: TokenStream,
    pub(crate) codec: CodecChoice,
    /// The mock's `#[cfg(..)]` condition, or `None` to generate no mock.
    pub(crate) mock: Option<TokenStream>,
}

impl Arguments {
    /// Parses the arguments. An invalid argument is reported and replaced by its default.
    pub(crate) fn parse(tokens: TokenStream, errors: &mut Errors) -> Self {
        let mut package = None;
        let mut runtime = None;
        let mut chosen_codec = None;
        let mut mock = None;

        let list = Punctuated::<Argument, Token![,]>::parse_terminated.parse2(tokens);
        for Argument { key, value } in errors.keep(list).unwrap_or_default() {
            let name = key.to_string();
            let result = match (name.as_str(), value) {
                ("package", Value::Text(value)) => set_once(&mut package, &key, || package_name(&value)),
                ("crate", Value::Text(value)) => set_once(&mut runtime, &key, || crate_path(&value)),
                ("codec", value) => set_once(&mut chosen_codec, &key, || CodecChoice::parse(&key, value)),
                ("mock", Value::None) => set_once(&mut mock, &key, || Ok(quote!(test))),
                ("mock", Value::List(condition)) if !condition.is_empty() => {
                    set_once(&mut mock, &key, || Ok(condition))
                }
                ("mock", _) => {
                    let help = "write `mock` for this crate's tests, or `mock(..)` with a condition as in \
                                `#[cfg(..)]`";
                    Err(syn::Error::new_spanned(&key, help))
                }
                ("package" | "crate", _) => Err(no_value(&key)),
                _ => {
                    let help = "use `package`, `crate`, `codec` or `mock`";
                    Err(syn::Error::new_spanned(&key, format!("unknown argument `{key}`; {help}")))
                }
            };
            errors.keep(result);
        }

        Self {
            package: package.unwrap_or_default(),
            runtime: runtime.unwrap_or_else(|| quote!(::gorums)),
            codec: chosen_codec.unwrap_or(CodecChoice::Builtin(Codec::Prost)),
            mock,
        }
    }
}

/// The value of `codec = ..`, on a service or a method.
pub(crate) enum CodecChoice {
    Builtin(Codec),
    Cbor,
    Type(TokenStream),
}

impl CodecChoice {
    pub(crate) fn parse(key: &Ident, value: Value) -> syn::Result<Self> {
        match value {
            Value::Text(name) if name.value() == "cbor" => Ok(Self::Cbor),
            Value::Text(name) => codec(&name, cfg!(feature = "postcard")).map(Self::Builtin),
            Value::Type(codec) => Ok(Self::Type(codec)),
            Value::None | Value::List(_) => Err(no_value(key)),
        }
    }

    /// Returns the codec if it is one of the service model's built-in codecs.
    pub(crate) fn builtin(&self) -> Option<Codec> {
        if let Self::Builtin(codec) = self { Some(*codec) } else { None }
    }

    /// Returns the type that implements `gorums::Codec`.
    pub(crate) fn to_type(&self, runtime: &TokenStream) -> TokenStream {
        match self {
            Self::Builtin(Codec::Postcard) => quote!(#runtime::codegen::Postcard),
            Self::Builtin(_) => quote!(#runtime::codegen::Prost),
            Self::Cbor => quote!(#runtime::codegen::Cbor),
            Self::Type(codec) => codec.clone(),
        }
    }
}

/// Stores an argument's value, or fails if the argument was already given.
pub(crate) fn set_once<T>(
    slot: &mut Option<T>,
    key: &Ident,
    value: impl FnOnce() -> syn::Result<T>,
) -> syn::Result<()> {
    if slot.is_some() {
        return Err(syn::Error::new_spanned(key, format!("`{key}` is specified twice; remove one")));
    }
    *slot = Some(value()?);
    Ok(())
}

/// Returns whether `name` is a valid protobuf identifier.
pub(crate) fn is_proto_name(name: &str) -> bool {
    let has_valid_start = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    has_valid_start && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// A single argument: `key`, `key = "value"`, `codec = Type` or `key(..)`.
pub(crate) struct Argument {
    pub(crate) key: Ident,
    pub(crate) value: Value,
}

pub(crate) enum Value {
    None,
    Text(LitStr),
    Type(TokenStream),
    List(TokenStream),
}

impl Parse for Argument {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        let key = Ident::parse_any(input)?;
        if input.peek(Paren) {
            let list;
            parenthesized!(list in input);
            return Ok(Self { key, value: Value::List(list.parse()?) });
        }

        let value = match input.parse::<Option<Token![=]>>()? {
            None => Value::None,
            Some(_) if input.is_empty() => return Err(no_value(&key)),
            Some(_) if key == "codec" && !input.peek(LitStr) => {
                Value::Type(input.parse::<Type>()?.into_token_stream())
            }
            Some(_) => Value::Text(input.parse()?),
        };
        Ok(Self { key, value })
    }
}

fn no_value(key: &Ident) -> syn::Error {
    syn::Error::new_spanned(key, format!("`{key}` needs a value: `{key} = \"..\"`"))
}

fn package_name(value: &LitStr) -> syn::Result<String> {
    let name = value.value();
    let help = "expected a package name made of dot-separated identifiers, such as \"acme.storage.v1\"";
    let valid = name.split('.').all(is_proto_name);
    if valid { Ok(name) } else { Err(syn::Error::new_spanned(value, help)) }
}

fn crate_path(value: &LitStr) -> syn::Result<TokenStream> {
    let help = "expected a path, such as \"::some::path\"";
    let path = value.parse_with(Path::parse_mod_style);
    path.map(Path::into_token_stream).map_err(|_| syn::Error::new_spanned(value, help))
}

/// Looks up a built-in codec by name. `postcard` is whether the runtime was built with the `postcard`
/// feature.
pub(crate) fn codec(value: &LitStr, postcard: bool) -> syn::Result<Codec> {
    let error = |message: String| Err(syn::Error::new_spanned(value, message));
    match value.value().as_str() {
        "prost" => Ok(Codec::Prost),
        "postcard" if postcard => Ok(Codec::Postcard),
        "postcard" => error(
            "plain serde messages require the `postcard` feature of `gorums`: add \
             `features = [\"postcard\"]` to the dependency in Cargo.toml"
                .to_owned(),
        ),
        other => error(format!(
            "unknown codec `{other}`; use `\"prost\"`, `\"postcard\"`, `\"cbor\"`, or, without quotes, a type that implements `gorums::Codec`"
        )),
    }
}
