//! A host's simulated wall clock.

use std::time::{Duration, SystemTime};

use super::host::Host;

/// Each run begins at 2030-01-01 00:00 UTC.
#[expect(clippy::duration_suboptimal_units, reason = "Unix time is in seconds")]
const START: Duration = Duration::from_secs(1_893_456_000);
const MILLION: i128 = 1_000_000;

/// A host's wall clock, for use instead of [`SystemTime::now`]. Clones share the same clock, which keeps
/// running during a crash.
///
/// It starts at 2030-01-01 00:00 UTC and shows the true time until the script or
/// [`Nemesis::skew_clocks`](super::Nemesis::skew_clocks) changes it. Tokio's timers and `Instant`s are never
/// affected.
#[derive(Clone)]
pub struct Clock {
    host: Host,
}

/// A clock's deviation from the true time.
#[derive(Default)]
pub(super) struct Skew {
    since: Duration,
    /// The offset in microseconds, as of `since`.
    micros: i128,
    drift_ppm: i32,
}

impl Skew {
    fn micros_at(&self, now: Duration) -> i128 {
        let elapsed = now.saturating_sub(self.since).as_micros().cast_signed();
        self.micros + elapsed * i128::from(self.drift_ppm) / MILLION
    }
}

impl Host {
    /// Returns this host's wall clock.
    pub fn clock(&self) -> Clock {
        Clock { host: self.clone() }
    }
}

impl Clock {
    /// Returns this clock's current time, which is never before 1970.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.unix_time()
    }

    /// Returns the time since [`SystemTime::UNIX_EPOCH`].
    pub fn unix_time(&self) -> Duration {
        let now = self.host.world.now();
        let offset = self.host.with_state(|host| host.skew.micros_at(now));
        let micros = (START + now).as_micros().saturating_add_signed(offset);
        Duration::from_micros(micros.try_into().unwrap_or(u64::MAX))
    }

    /// Sets the clock `offset` milliseconds ahead of the true time, or behind it if negative.
    pub fn set_offset_ms(&self, offset: i64) {
        let now = self.host.world.now();
        let micros = i128::from(offset) * 1_000;
        self.host.with_state(|host| host.skew = Skew { since: now, micros, ..host.skew });
    }

    /// Makes the clock gain `drift_ppm` microseconds per second from now on, or lose them if negative.
    pub fn set_drift_ppm(&self, drift_ppm: i32) {
        let now = self.host.world.now();
        self.host
            .with_state(|host| host.skew = Skew { since: now, micros: host.skew.micros_at(now), drift_ppm });
    }
}

impl_debug! { Clock, |clock| unix_time = clock.unix_time() }
