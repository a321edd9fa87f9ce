//! A token bucket, represented by the time at which it will be full again (the generic cell rate algorithm).
//! The caller passes in the time.

use std::time::Duration;

use tokio::time::Instant;

/// A bucket's capacity, expressed as the time that an empty bucket takes to refill.
pub(super) const BURST_DURATION: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bucket {
    full_at: Option<Instant>,
}

impl Bucket {
    /// Takes `tokens`, even if the balance becomes negative.
    pub(super) fn take(&mut self, tokens: u64, tokens_per_second: u64, now: Instant) {
        let refill = Duration::from_nanos(
            (Duration::from_secs(tokens).as_nanos() / u128::from(tokens_per_second)) as u64,
        );
        self.full_at = Some(now + self.time_to_fill(now) + refill);
    }

    /// Takes one token if one is available, and returns whether it did.
    pub(super) fn try_take(&mut self, tokens_per_second: u64, now: Instant) -> bool {
        let mut after = *self;
        after.take(1, tokens_per_second, now);
        let has_token = after.time_until_debt_repaid(now).is_zero();
        if has_token {
            *self = after;
        }
        has_token
    }

    /// Returns the number of tokens that can be taken without going into debt.
    pub(super) fn balance(self, tokens_per_second: u64, now: Instant) -> u64 {
        let filled = BURST_DURATION.saturating_sub(self.time_to_fill(now));
        (filled.as_micros() * u128::from(tokens_per_second) / 1_000_000) as u64
    }

    /// Returns the time until the token balance is no longer negative.
    pub(super) fn time_until_debt_repaid(self, now: Instant) -> Duration {
        self.time_to_fill(now).saturating_sub(BURST_DURATION)
    }

    pub(super) fn time_to_fill(self, now: Instant) -> Duration {
        self.full_at.map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now))
    }
}
