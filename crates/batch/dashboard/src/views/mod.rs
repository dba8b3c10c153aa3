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

use axum::{
    Router,
    routing::{get, post},
};

use crate::Gateway;

/// Returns the routes of all views.
///
/// Path parameters must be called `{namespace}` and `{job}`, since the router rejects routes that
/// name the same segment differently.
pub fn routes() -> Router<Gateway> {
    let router = Router::new()
        .route("/cronjobs", get(cron_jobs::list_cron_jobs))
        .route("/manifest", post(form_manifest::render_manifest))
        .route("/jobs", get(jobs::list_jobs))
        .route("/nodes", get(nodes::list_nodes))
        .route("/queue", get(queue::get_queue))
        .route("/session", get(session::get_session))
        .route("/namespaces/{namespace}/permissions", get(session::get_permissions))
        .route("/usage", get(usage::list_usage));
    let job_views = [
        ("/attempts", get(attempts::list_attempts)),
        ("/files", get(files::list_files)),
        ("/file", get(files::get_file)),
        ("/items", get(items::list_items)),
        ("", get(job::get_job)),
        ("/log", get(log::get_log)),
        ("/statistics", get(statistics::get_statistics)),
        ("/verdict", get(verdict::get_verdict)),
        ("/usage", get(workload::get_usage)),
    ];
    job_views.into_iter().fold(router, |router, (path, handler)| {
        router.route(&format!("/namespaces/{{namespace}}/jobs/{{job}}{path}"), handler)
    })
}
