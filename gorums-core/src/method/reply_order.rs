//! Lets a call compare its replies by version, without a `Versioned` bound on every terminal.

/// Compares a method's replies, if their type is known to be [`Versioned`](crate::Versioned).
///
/// Only code that names the concrete type can know that, so generated code stores this in each
/// [`Method`](crate::Method).
pub struct ReplyOrder<Resp> {
    pub(crate) is_newer: Option<fn(&Resp, &Resp) -> bool>,
}

impl<Resp> ReplyOrder<Resp> {
    /// The order in which no reply is newer than another.
    pub(crate) const NONE: Self = Self { is_newer: None };

    /// Returns whether `reply` has a higher version than `other`.
    pub(crate) fn is_newer(self, reply: &Resp, other: &Resp) -> bool {
        match self.is_newer {
            Some(is_newer) => is_newer(reply, other),
            None => false,
        }
    }
}

impl<Resp> Clone for ReplyOrder<Resp> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Resp> Copy for ReplyOrder<Resp> {}

impl_debug! { ReplyOrder<Resp>, |order| is_versioned = order.is_newer.is_some() }

/// Provides `ReplyOrder::<Resp>::DETECTED` for a reply type without a version. For a `Versioned` type, an
/// inherent constant of the same name takes precedence.
pub trait Unversioned {
    /// The order in which no reply is newer than another.
    const DETECTED: Self;
}

impl<Resp> Unversioned for ReplyOrder<Resp> {
    const DETECTED: Self = Self::NONE;
}
