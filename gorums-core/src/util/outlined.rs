//! An option whose destructor is compiled once.
//!
//! The compiler copies a destructor, with those of all fields, into each codegen unit that drops its type: up to 16 times in this
//! crate, and again in each program. [`Outlined`] leaves only a test and a call there.

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

/// An `Option<T>` that drops its value in a function of its own. Use it for a part that is mostly absent, and has a large destructor.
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
