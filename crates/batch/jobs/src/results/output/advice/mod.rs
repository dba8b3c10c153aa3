//! What `run` suggests after it has seen the first items of a command.

mod early_failures;
mod startup_cost;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    extensions::OOM_MEMORY_CAP_ANNOTATION,
    items::{ItemChanges, ItemIndexes},
    transfer::find_bucket,
};

use self::{early_failures::EarlyFailures, startup_cost::StartupCost};
use crate::{
    command::gang::uses_gang,
    object::{
        access::find_annotation,
        fields::{uses_batches, uses_host},
    },
};

/// Watches the rows of one command.
pub(super) struct Adviser {
    total_items: u32,
    failures: EarlyFailures,
    /// Set if each item has its own container, and `--batch auto` could change that.
    startup: Option<StartupCost>,
}

impl Adviser {
    pub fn new(job: &Job) -> Self {
        let could_batch = find_bucket(job).is_none()
            && !uses_batches(job)
            && !uses_host(job)
            && !uses_gang(job)
            && find_annotation(job, OOM_MEMORY_CAP_ANNOTATION).is_none();
        Self {
            total_items: ItemIndexes::from_job(job).map_or(1, |indexes| indexes.len()),
            failures: EarlyFailures::default(),
            startup: could_batch.then(StartupCost::default),
        }
    }

    /// Returns the suggestions that `changes` give rise to. Each is made only once.
    pub fn observe(&mut self, changes: &ItemChanges) -> Vec<String> {
        let failures = self.failures.observe(&changes.items, self.total_items);
        let startup = self.startup.as_mut();
        let startup = startup.and_then(|cost| cost.observe(&changes.items, self.total_items));
        failures.filter(|_| !changes.has_ended).into_iter().chain(startup).collect()
    }
}
