//! Collects errors, so that they can all be reported together.

use std::fmt::Display;

use proc_macro2::TokenStream;
use quote::ToTokens;

#[derive(Default)]
pub(crate) struct Errors {
    all: Vec<syn::Error>,
    /// The number of errors that have already been emitted as code.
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

    /// Returns the result's value, or records its error and returns `None`.
    pub(crate) fn keep<T>(&mut self, result: syn::Result<T>) -> Option<T> {
        result.map_err(|error| self.push(error)).ok()
    }

    /// Runs `read`, and returns its result along with `true` if it added no errors.
    pub(crate) fn watch<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> (T, bool) {
        let before = self.all.len();
        let value = read(self);
        (value, self.all.len() == before)
    }

    pub(crate) fn all(&self) -> &[syn::Error] {
        &self.all
    }

    /// Generates a `compile_error!` for each error that has not been emitted yet.
    pub(crate) fn emit(&mut self) -> TokenStream {
        let start = std::mem::replace(&mut self.emitted, self.all.len());
        self.all[start..].iter().map(syn::Error::to_compile_error).collect()
    }
}
