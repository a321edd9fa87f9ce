//! Tests for editor support: argument names are preserved, and an error in one method does not affect the
//! others.

use proc_macro2::TokenStream;
use quote::quote;

use super::{expand, expand_with_errors, formatted};

/// The number of times a quorum call is declared: in the service trait, both client traits, and their blanket
/// implementations. All copies matter, because an editor takes completions from the trait, but shows the
/// implementation on hover.
const COPIES: usize = 5;

/// Returns the parameter list of each generated declaration of a method, with whitespace removed.
fn declarations(code: TokenStream, name: &str) -> Vec<String> {
    let code = formatted(code).split_whitespace().collect::<String>().replace(",)", ")");
    let start = format!("fn{name}(&self,");
    let rests = code.split(&start).skip(1);
    rests.map(|rest| rest.split_once("->").unwrap().0.to_owned()).collect()
}

#[test]
fn single_argument_keeps_snake_case_name() {
    for (pattern, name) in [
        ("key", "key"),
        ("mut key", "key"),
        ("_key", "_key"),
        ("r#type", "r#type"),
        ("_", "request"),
        ("M { a }", "request"),
        ("theKey", "request"),
        ("the__key", "request"),
    ] {
        let pattern: TokenStream = pattern.parse().unwrap();
        let item = quote! {
            trait Store {
                #[quorumcall]
                async fn get(&self, #pattern: M) -> Result<M, Status> {}
                #[quorumcall(upload)]
                async fn load(&self, #pattern: Requests<M>) -> Result<M, Status> {}
            }
        };
        let code = expand(quote!(), item).unwrap();

        for method in ["get", "load"] {
            // Skip the first declaration: the service trait keeps the parameters of a default body as
            // written.
            let declarations = declarations(code.clone(), method);
            assert_eq!(declarations.len(), COPIES, "{declarations:?}");
            for client in &declarations[1..] {
                assert!(client.starts_with(&format!("{name}:")), "{client}");
            }
        }
    }
}

#[test]
fn partially_typed_method_does_not_affect_other_methods() {
    let typed = "#[quorumcall] async fn put (&self) -> Result < u64 , Status >";
    let words: Vec<_> = typed.split(' ').collect();
    // An editor inserts the closing parenthesis automatically, so only the text between the parentheses is
    // incomplete.
    let parameters = ["&", "&self, key", "&self, key:", "&self, key: Vec<", "&self, key: String"];
    let prefixes = (2..=words.len()).map(|count| words[..count].join(" "));
    let others = ["asy", "#", "async fn put(&self) -> Result<(), Status> { let }", "async fn put(&self);"];
    let with_parameters = parameters.map(|list| format!("async fn put({list});"));

    for unfinished in prefixes.chain(with_parameters).chain(others.map(str::to_owned)) {
        let tokens: TokenStream = unfinished.parse().unwrap();
        let item = quote! {
            trait Store {
                #[quorumcall]
                async fn before(&self, key: String) -> Result<u64, Status>;
                #tokens
                #[quorumcall]
                async fn after(&self, key: String) -> Result<u64, Status>;
            }
        };

        let (code, errors) = expand_with_errors(quote!(), item);

        assert_eq!(errors.len(), 1, "{unfinished}: {errors:?}");
        for method in ["before", "after"] {
            assert_eq!(declarations(code.clone().unwrap(), method), ["key:String)"; COPIES], "{unfinished}");
        }
    }
}

#[test]
fn syntax_error_does_not_hide_cfg_methods() {
    let item = quote! {
        trait Store {
            async fn
            #[cfg(unix)]
            async fn get(&self) -> Result<u64, Status>;
        }
    };

    let (code, errors) = expand_with_errors(quote!(), item);

    assert_eq!(errors.len(), 1);
    assert_eq!(formatted(code.unwrap()).matches("async fn get(").count(), 1);
}

#[test]
fn argument_name_may_be_a_keyword_in_newer_editions() {
    let name = quote::format_ident!("gen");
    let item = quote!(trait Store { async fn read(&self, #name: u64) -> Result<u64, Status>; });

    let code = expand(quote!(), item).unwrap().to_string();

    assert!(code.contains("fn r#gen ()"), "{code}");
}
