//! Whether the results of a sweep are whole and current, as every command decides it.
//!
//! This reads all their records, so the page of a Job does not wait for it.

use axum::{
    Json,
    extract::{Path, State},
};
use piecework_jobs::verdict::{Verdict, judge};
use serde::Serialize;

use super::job_ref;
use crate::{ApiError, Gateway};

/// GET /namespaces/NAMESPACE/jobs/JOB/verdict, the `verdict` of `piecework why -o json`.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(rename = "Verdict"))]
pub(crate) struct VerdictView {
    /// The successes whose output is gone, as a set of indexes.
    lost: String,
    /// Those that may be stale.
    stale: String,
    reasons: Vec<String>,
    commands: Vec<String>,
}

pub(super) async fn get_verdict(
    State(gateway): State<Gateway>,
    Path(target): Path<(String, String)>,
) -> Result<Json<VerdictView>, ApiError> {
    let job = job_ref::resolve(&gateway, target, None).await?;
    // Even the verdict on a Job that has ended expires, because a dependency can run again.
    let key = format!("{}/{}", job.run.uid(), job.run.is_active());
    let read = async move { Ok(judge(&job.sweep).await?) };
    let verdict = gateway.caches.throttle::<Verdict>().start(key, read).wait().await?;
    Ok(Json(VerdictView {
        lost: verdict.lost.to_string(),
        stale: verdict.stale.to_string(),
        reasons: verdict.reasons.clone(),
        commands: verdict.commands.clone(),
    }))
}
