//! Collects errors, so that all are told at once.

use std::fmt::Display;

use proc_macro2::TokenStream;
use quote::ToTokens;

#[derive(Default)]
pub(crate) struct Errors {
    all: Vec<syn::Error>,
    /// How many of them have been turned into code.
    emitted: usize,
}

impl Errors {
    /// Adds an error that points at these tokens.
    pub(crate) fn at(&mut self, tokens: impl ToTokens, message: impl Display) {
        self.push(syn::Error::new_spanned(tokens, message));
    }

    pub(crate) fn push(&mut self, error: syn::Error) {
        self.all.extend(error);
    }

    /// The value of a result, whose error is added.
    pub(crate) fn keep<T>(&mut self, result: syn::Result<T>) -> Option<T> {
        result.map_err(|error| self.push(error)).ok()
    }

    /// Runs `read`, and also returns whether it has added no error.
    pub(crate) fn watch<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> (T, bool) {
        let before = self.all.len();
        let value = read(self);
        (value, self.all.len() == before)
    }

    pub(crate) fn all(&self) -> &[syn::Error] {
        &self.all
    }

    /// A `compile_error!` for each error that has not been emitted yet.
    pub(crate) fn emit(&mut self) -> TokenStream {
        let start = std::mem::replace(&mut self.emitted, self.all.len());
        self.all[start..].iter().map(syn::Error::to_compile_error).collect()
    }
}
