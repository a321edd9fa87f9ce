//! A call that starts when it is first polled.

/// A call that is first only described, and then started.
pub(super) enum Lazy<D, F> {
    Described(D),
    Started(F),
}

impl<D, F> Lazy<D, F> {
    /// The started call. If it has not been started yet, `start` starts it.
    #[inline]
    pub(super) fn started(&mut self, start: impl FnOnce(&mut D) -> F) -> &mut F {
        if let Self::Described(description) = self {
            *self = Self::Started(start(description));
        }
        let Self::Started(started) = self else { unreachable!("it was just started") };
        started
    }
}
