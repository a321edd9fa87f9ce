//! A retry budget, modelled on Finagle's.

/// The initial and maximum budget, in retries.
const FULL: f64 = 10.0;
/// The amount that each call adds to the budget, which allows one retry per ten calls.
const PER_CALL: f64 = 0.1;

/// Limits retries to a fraction of all calls, so that they do not overwhelm a struggling leader.
#[derive(Debug)]
pub struct RetryBudget {
    left: f64,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { left: FULL }
    }
}

impl RetryBudget {
    /// Credits the budget for a new call.
    pub fn deposit(&mut self) {
        self.left = (self.left + PER_CALL).min(FULL);
    }

    /// Takes one retry from the budget. Returns false if the budget is exhausted.
    pub fn withdraw(&mut self) -> bool {
        let enough = self.left >= 1.0;
        if enough {
            self.left -= 1.0;
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_initial_burst_then_one_retry_per_ten_calls() {
        let mut budget = RetryBudget::default();
        let burst = (0..100).filter(|_| budget.withdraw()).count();
        assert_eq!(burst, 10);

        let mut retries = 0;
        for _ in 0..1000 {
            budget.deposit();
            retries += usize::from(budget.withdraw());
        }
        assert!((95..=100).contains(&retries), "{retries}");

        for _ in 0..10_000 {
            budget.deposit();
        }
        assert_eq!((0..100).filter(|_| budget.withdraw()).count(), 10, "the budget should be capped");
    }
}
