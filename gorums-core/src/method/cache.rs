//! A per-method cache that calls can read without taking a lock.

use std::sync::OnceLock;

/// An append-only linked list. Applications have few methods, so a linear search is fast.
///
/// Names are compared by address, so equal names at different addresses get separate entries.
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
