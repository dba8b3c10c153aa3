//! Read-only summaries of API objects, one per page or panel.

pub mod attempts;
pub mod cache;
pub mod cron_jobs;
pub mod files;
pub mod form_manifest;
mod index_sets;
pub mod items;
pub mod job;
pub mod job_ref;
mod job_row;
pub mod jobs;
mod live_attempts;
mod log;
mod namespaces;
pub mod nodes;
mod phases;
pub mod queue;
mod rates;
mod rerun_offer;
mod runs;
pub mod session;
pub mod statistics;
pub mod usage;
pub mod verdict;
mod warnings;
pub mod workload;

use axum::Router;

use crate::Gateway;

/// Returns the routes of all views.
///
/// Path parameters must be called `{namespace}` and `{job}`, since the router rejects routes that
/// name the same segment differently.
pub fn routes() -> Router<Gateway> {
    Router::new()
        .merge(attempts::routes())
        .merge(cron_jobs::routes())
        .merge(files::routes())
        .merge(form_manifest::routes())
        .merge(items::routes())
        .merge(job::routes())
        .merge(jobs::routes())
        .merge(log::routes())
        .merge(nodes::routes())
        .merge(queue::routes())
        .merge(session::routes())
        .merge(statistics::routes())
        .merge(usage::routes())
        .merge(verdict::routes())
        .merge(workload::routes())
}
