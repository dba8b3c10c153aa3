//! Counts the cost of expressions.
//!
//! A unit is one step, one value or `BYTES_PER_UNIT` bytes. Whatever an expression allocates is
//! charged, so the limits bound memory as well as time.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use cel::ExecutionError;

use super::EvaluationError;

/// The maximum cost of one evaluation.
pub const MAX_EXPRESSION_COST: usize = 1_000_000;
/// The maximum cost of all evaluations for one object.
pub const MAX_TOTAL_COST: usize = 10_000_000;
pub(super) const BYTES_PER_UNIT: usize = 32;

/// The cost that a group of expressions may still incur, by default [`MAX_TOTAL_COST`].
#[derive(Debug)]
pub struct Budget {
    /// `None` after a limit was exceeded.
    remaining: Option<usize>,
    /// The size of the compiled pattern literals. They stay in memory, so they have a lower limit.
    pub(super) pattern_bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(MAX_TOTAL_COST)
    }
}

impl Budget {
    /// Creates a budget of `cost` units.
    pub fn new(cost: usize) -> Self {
        Self { remaining: Some(cost), pattern_bytes: 0 }
    }

    /// Returns true if an expression has exceeded its own limit or the budget.
    pub fn is_exhausted(&self) -> bool {
        self.remaining.is_none()
    }

    pub(super) fn start(&self) -> Meter {
        let limit = self.remaining.unwrap_or(0).min(MAX_EXPRESSION_COST);
        Meter { limit, spent: AtomicUsize::new(0) }
    }

    pub(super) fn settle(&mut self, meter: &Meter) -> Result<(), EvaluationError> {
        let spent = meter.spent();
        self.remaining = self.remaining.filter(|_| spent <= meter.limit).map(|rest| rest - spent);
        match self.remaining {
            Some(_) => Ok(()),
            None if meter.limit == MAX_EXPRESSION_COST => Err(EvaluationError::CostLimit),
            None => Err(EvaluationError::BudgetExhausted),
        }
    }
}

/// The cost of one evaluation. Only one thread uses it, but the crate's values must be `Sync`.
#[derive(Debug)]
pub(super) struct Meter {
    limit: usize,
    spent: AtomicUsize,
}

impl Meter {
    pub(super) fn spent(&self) -> usize {
        self.spent.load(Relaxed)
    }

    pub(super) fn remaining(&self) -> usize {
        self.limit.saturating_sub(self.spent())
    }

    /// Adds `cost`. Above the limit it fails with an error that `||` and `&&` do not absorb.
    pub(super) fn charge(&self, cost: usize) -> Result<(), ExecutionError> {
        self.spent.store(self.spent().saturating_add(cost), Relaxed);
        if self.spent() <= self.limit { Ok(()) } else { Err(ExecutionError::Interrupted) }
    }
}
