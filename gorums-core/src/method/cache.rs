//! A value for each method, which every call can look up without a lock.

use std::sync::OnceLock;

/// A linked list that only grows. A program has few methods, so a search is short.
///
/// Names are compared by their addresses. Equal names at different addresses get a value each.
#[derive(Debug)]
pub(crate) struct MethodCache<T>(OnceLock<Box<(&'static str, T, Self)>>);

impl<T> Default for MethodCache<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> MethodCache<T> {
    pub(crate) fn get_or_insert_with(&self, method: &'static str, make: impl Fn() -> T) -> &T {
        let mut rest = self;
        loop {
            let (name, value, next) = &**rest.0.get_or_init(|| Box::new((method, make(), Self::default())));
            if std::ptr::eq(*name, method) {
                return value;
            }
            rest = next;
        }
    }
}
