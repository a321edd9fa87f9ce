//! An `Option` whose destructor is compiled only once.
//!
//! The compiler copies a type's destructor, including its fields' destructors, into every codegen unit that
//! drops the type. That is up to 16 copies in this crate, plus more in each application. [`Outlined`] reduces
//! each copy to a check and a function call.

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

/// An `Option<T>` that drops its value in a separate, non-inlined function. Use it for a field that is
/// usually `None` and has a large destructor.
#[derive(Debug)]
pub(crate) struct Outlined<T>(ManuallyDrop<Option<T>>);

impl<T> Outlined<T> {
    pub(crate) const NONE: Self = Self::new(None);

    pub(crate) const fn new(value: Option<T>) -> Self {
        Self(ManuallyDrop::new(value))
    }

    /// Drops the value, if there is one.
    pub(crate) fn clear(&mut self) {
        if self.0.is_some() {
            self.drop_value();
        }
    }

    #[inline(never)]
    fn drop_value(&mut self) {
        *self.0 = None;
    }
}

impl<T> Default for Outlined<T> {
    fn default() -> Self {
        Self::NONE
    }
}

impl<T> Deref for Outlined<T> {
    type Target = Option<T>;

    fn deref(&self) -> &Option<T> {
        &self.0
    }
}

impl<T> DerefMut for Outlined<T> {
    fn deref_mut(&mut self) -> &mut Option<T> {
        &mut self.0
    }
}

impl<T> Drop for Outlined<T> {
    fn drop(&mut self) {
        self.clear();
    }
}
