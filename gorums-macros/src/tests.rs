//! Unit tests that expand the macro without compiling its output.

mod editor;

use gorums_gen::emit::{self, Options};
use proc_macro2::TokenStream;
use quote::quote;

use crate::errors::Errors;
use crate::{arguments, parse};

/// Returns the generated code and all error messages.
fn expand_with_errors(arguments: TokenStream, item: TokenStream) -> (Option<TokenStream>, Vec<String>) {
    let mut errors = Errors::default();
    let code = crate::expand(arguments, item, true, &mut errors);
    (code, errors.all().iter().map(ToString::to_string).collect())
}

fn expand(arguments: TokenStream, item: TokenStream) -> Result<TokenStream, Vec<String>> {
    let (code, errors) = expand_with_errors(arguments, item);
    code.filter(|_| errors.is_empty()).ok_or(errors)
}

fn errors(arguments: TokenStream, item: TokenStream) -> Vec<String> {
    expand(arguments, item).expect_err("expansion should fail")
}

fn formatted(code: TokenStream) -> String {
    prettyplease::unparse(&syn::parse2(code).unwrap())
}

/// Returns the macro arguments and the trait that correspond to `gorums-gen/tests/golden/storage.proto`.
fn storage() -> (TokenStream, TokenStream) {
    let item = quote! {
        /// Storage keeps values by key.
        ///
        /// A value has the time of its write; the newest one wins.
        pub trait Storage {
            /// ReadRPC reads the value of a key from one node.
            #[rpc(name = "ReadRPC")]
            async fn read_rpc(&self, ctx: &ServerContext, request: ReadRequest) -> Result<ReadResponse, Status>;
            /// WriteUnicast writes a value to one node.
            #[unicast]
            async fn write_unicast(&self, ctx: &ServerContext, request: WriteRequest);
            /// WriteMulticast writes a value to every node.
            #[multicast]
            async fn write_multicast(&self, ctx: &ServerContext, request: WriteRequest) -> ();
            /// ReadQC reads the newest value, see [the paper](<https://example.org>).
            #[quorumcall(idempotent, name = "ReadQC")]
            async fn read_qc(&self, _: &gorums::ServerContext, request: ReadRequest) -> Result<ReadResponse, Status>;
            #[quorumcall(concurrent, name = "WriteQC")]
            async fn write_qc(
                &self,
                ctx: &ServerContext,
                request: WriteRequest,
            ) -> ::core::result::Result<WriteResponse, gorums::Status>;
            /// Watch reads a value, and again whenever it changes.
            #[quorumcall(stream)]
            async fn watch(
                &self,
                ctx: &ServerContext,
                request: ReadRequest,
                out: Updates<ReadResponse>,
            ) -> Result<(), Status>;
        }
    };
    (quote!(package = "storage"), item)
}

#[test]
fn trait_generates_same_code_as_proto() {
    let from_proto = include_str!("../../gorums-gen/tests/golden/storage.rs");

    let (arguments, item) = storage();
    let parsed = parse::service(arguments, syn::parse2(item).unwrap(), &mut Errors::default()).unwrap();
    let from_trait = formatted(emit::service(&parsed.service, Options::default()));

    // Skip the messages, which are not generated for a trait.
    let (_, services) = from_proto.split_once("/// Storage keeps values by key.").unwrap();
    assert_eq!(from_trait, format!("/// Storage keeps values by key.{services}"));
}

#[test]
fn each_distinct_type_is_checked_once() {
    let (arguments, item) = storage();
    let code = expand(arguments, item).unwrap().to_string();

    let checks = code.split("const _ : () =").last().unwrap();
    // Expect checks for two spellings of the context type, three result types, and `Updates`.
    assert_eq!(checks.matches("| value | value").count(), 6, "{checks}");
}

#[test]
fn wire_names_are_camel_case() {
    let item = quote! {
        trait Names {
            async fn read_it_2(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            async fn r#type(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            async fn _1(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            async fn __(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
        }
    };

    let code = expand(quote!(), item).unwrap().to_string();

    for name in ["\"Names.ReadIt2\"", "\"Names.Type\"", "\"Names._1\"", "\"Names.__\""] {
        assert!(code.contains(name), "{name} in {code}");
    }
}

#[test]
fn generated_code_uses_given_visibility_and_crate_path() {
    let item = quote! {
        pub(in super::above) trait Storage {
            async fn read(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
        }
    };

    let code = expand(quote!(crate = "crate::runtime"), item).unwrap().to_string();

    assert!(code.contains("pub (in super :: above) struct StorageServer"), "{code}");
    assert!(code.contains("crate :: runtime :: codegen :: Service"), "{code}");
    assert!(!code.contains(":: gorums"), "{code}");
}

#[test]
fn empty_trait_generates_server_but_no_client() {
    let item = quote!(
        trait Nothing {}
    );

    let code = expand(quote!(), item).unwrap().to_string();

    assert!(code.contains("struct NothingServer"));
    assert!(!code.contains("NothingClient"));
}

#[test]
fn reports_all_parse_errors_together() {
    let item = quote! {
        #[serde]
        trait T<'x> {
            const A: u8;
            async fn latency(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            fn b(ctx: &ServerContext);
        }
    };

    assert_eq!(
        errors(quote!(package = "", color = "red"), item),
        [
            "expected a package name made of dot-separated identifiers, such as \"acme.storage.v1\"",
            "unknown argument `color`; use `package`, `crate`, `codec` or `mock`",
            "a service cannot have lifetime parameters, because messages own their data; remove this",
            "unknown attribute; a service can have docs, lint levels, `#[cfg]` and `#[deprecated]`",
            "a service can only contain methods; move this out of the trait",
            "a service method must be `async`; write `async fn`",
            "a method must take `&self`, because calls run concurrently",
            "an rpc must send a reply; return a `Result<(), Status>`, or use `#[unicast]` to send no reply",
        ]
    );
}

#[test]
fn reports_all_name_clashes_together() {
    let item = quote! {
        trait Storage {
            async fn latency(&self, ctx: &ServerContext, req: StorageNodeClient) -> Result<M, Status>;
            async fn read_it(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            #[quorumcall(name = "Other")]
            async fn readIt(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            #[multicast(name = "ReadIt")]
            async fn nodes(&self, ctx: &ServerContext, req: M);
        }
    };

    assert_eq!(
        errors(quote!(), item),
        [
            "`latency` would clash with the method `Node::latency`; rename it; to keep its wire name, add \
             `name = \"Latency\"`",
            "`nodes` would clash with the method `Configuration::nodes`; rename it; to keep its wire name, \
             add `name = \"ReadIt\"`",
            "`read_it` and `readIt` would both become `READ_IT` in Rust; rename it; to keep its wire name, \
             add `name = \"Other\"`",
            "`ReadIt` is also the wire name of `read_it`; rename one of them",
            "the generated item `StorageNodeClient` would clash with the message type \
         `StorageNodeClient`; rename one of the two",
        ]
    );
}

#[test]
fn rejects_invalid_upload_methods() {
    let item = quote! {
        trait Storage {
            #[rpc(upload)]
            async fn a(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
            #[multicast(upload)]
            async fn b(&self, ctx: &ServerContext, req: Requests<M>);
            #[quorumcall(stream, upload)]
            async fn c(&self, ctx: &ServerContext, req: Requests<M>) -> Result<M, Status>;
        }
    };

    assert_eq!(
        errors(quote!(), item),
        [
            "an upload takes a stream of requests; write `requests: Requests<Chunk>`",
            "an upload needs a reply: use `#[rpc(upload)]` or `#[quorumcall(upload)]`",
            "a method cannot have streams in both directions; remove `stream` or `upload`",
        ]
    );
}

#[test]
fn postcard_codec_requires_its_feature() {
    let value = syn::parse_quote!("postcard");
    let error = arguments::codec(&value, false).expect_err("the `postcard` feature is disabled");

    assert_eq!(
        error.to_string(),
        "plain serde messages require the `postcard` feature of `gorums`: add `features = [\"postcard\"]` to \
         the dependency in Cargo.toml"
    );

    assert_eq!(arguments::codec(&value, true).unwrap(), gorums_gen::model::Codec::Postcard);
    assert_eq!(
        arguments::codec(&syn::parse_quote!("prost"), false).unwrap(),
        gorums_gen::model::Codec::Prost
    );
}

#[test]
fn mock_is_gated_on_its_cfg_condition() {
    let item = quote! {
        trait Storage {
            async fn read(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
        }
    };
    let code = |arguments| expand(arguments, item.clone()).unwrap().to_string();

    assert!(!code(quote!()).contains("StorageMock"));

    for (arguments, condition) in [
        (quote!(mock), "# [cfg (test)]"),
        (quote!(mock(any(test, feature = "mocks"))), "# [cfg (any (test , feature = \"mocks\"))]"),
    ] {
        let code = code(arguments);
        // The mock has five items: the struct, its constructor, and the impls of `Default`, `Service` and the
        // service trait.
        assert_eq!(code.matches(condition).count(), 5, "{code}");
        // The name also appears once in the mock's documentation.
        assert_eq!(code.matches("StorageMock").count(), 5 + 1, "{code}");
    }
}

#[test]
fn mock_without_testing_feature_becomes_gated_compile_error() {
    let item = quote!(
        trait Nothing {}
    );
    let code = |arguments| {
        crate::expand(arguments, item.clone(), false, &mut Errors::default()).unwrap().to_string()
    };

    let with_mock = code(quote!(mock(feature = "mocks")));
    let error = with_mock.strip_prefix(&code(quote!())).expect("the rest of the code should be unchanged");

    assert!(error.contains("# [cfg (feature = \"mocks\")] :: core :: compile_error !"), "{error}");
    assert!(error.contains("requires the `testing` feature of `gorums`"), "{error}");
}

#[test]
fn doc_attributes_are_copied_to_clients_in_order() {
    let item = quote! {
        trait S {
            #[doc = "one"]
            #[doc = concat!("two")]
            #[doc(alias = "three")]
            #[multicast]
            async fn a(&self, ctx: &ServerContext, req: M);
        }
    };

    let docs = quote!(#[doc = "one"] #[doc = concat!("two")] #[doc(alias = "three")]);
    assert_eq!(expand(quote!(), item).unwrap().to_string().matches(&docs.to_string()).count(), 3);
}

#[test]
fn rejects_cfg_with_two_conditions() {
    let item = quote!(
        trait S {
            #[cfg(unix, test)]
            async fn a(&self, ctx: &ServerContext, req: M);
        }
    );

    assert_eq!(
        errors(quote!(), item),
        ["`cfg` takes one condition; combine several with `all(..)` or `any(..)`"]
    );
}
