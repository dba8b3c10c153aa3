//! Runs several items in each Pod (spec/extensions.md, ADR 0050).
//!
//! The Job's status holds the state of every item, and adding a Pod's results to it is idempotent
//! (`ledger`). Each sync therefore adds the results of all tracked Pods, whether or not they have
//! ended. All indexes in this module are completion indexes unless they are called item indexes.

mod creation;
mod ledger;
mod pod;
mod sizing;
#[cfg(test)]
mod tests;

pub(crate) use creation::BatchBuilder;
pub use ledger::ItemLedger;
pub(crate) use pod::{BatchPod, select_surplus};
