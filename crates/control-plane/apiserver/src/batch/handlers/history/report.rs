//! Accepts the attempts that agents report.
//!
//! A node can report only on Pods of the given Job that are or were bound to it.

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::{admission::quota::QuotaError, meta, status::Status};
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, Page},
    items::batch::BATCH_INDEXES_ANNOTATION,
    kinds::JOB_RECORD,
    team::read_annotation,
    usage::holds_capacity,
};
use piecework_history::{Archive, AttemptSource, Error, Fence};
use piecework_json::Value;

use super::HistoryRequest;
use crate::{
    batch::history::{build_gone_error, executor::Pool, pods},
    codec::response,
    error::{ApiError, ApiResult},
    identity::node_name,
    offload,
};

const BUSY: &str = "the history archive has not caught up with this Job";

pub(super) async fn create(
    request: &HistoryRequest<'_>,
    uid: &str,
    body: Body,
) -> ApiResult<Response<Body>> {
    reject_dry_run(request)?;
    let bytes = request.exchange.throttle.read_body(body).await?;
    let page: Page<AttemptEntry> = offload::compute(bytes.len(), || serde_json::from_slice(&bytes))
        .map_err(|error| Status::bad_request(format!("invalid list of attempts: {error}")))?;
    let in_progress = request.history.reports.read().await;
    let report = admit(request, uid, page.items).await?;
    store(request, uid, report.entries, report.job_name, report.fence).await?;
    drop(in_progress);
    let mut response = acknowledge(request, uid).await?;
    response::add_warnings(response.headers_mut(), &report.warnings);
    Ok(response)
}

/// The attempts of a report that may be stored.
pub(super) struct AdmittedReport {
    pub entries: Vec<AttemptEntry>,
    pub job_name: Option<String>,
    pub fence: Fence,
    warnings: Vec<String>,
}

/// Checks that the caller may report these attempts, and corrects their outcomes to agree with
/// their Pods and Job.
pub(super) async fn admit(
    request: &HistoryRequest<'_>,
    uid: &str,
    reported: Vec<AttemptEntry>,
) -> ApiResult<AdmittedReport> {
    let history = request.history;
    let namespace = request.namespace.unwrap_or_default();
    let mut entries = Vec::new();
    let mut warnings = Vec::new();
    let mut any_pod = None;
    if history.backlog.contains_job(namespace, uid) {
        return Err(Status::unavailable(BUSY).into());
    }
    let fence = if history.executor.archive.is_shared() {
        history.executor.run(Pool::Read, Archive::read_fence).await?
    } else {
        Fence::default()
    };
    let mut remaining = reported.into_iter().peekable();
    while let Some(first) = remaining.next() {
        // The items of a batch share one lookup and one check.
        let mut group = vec![first];
        while let Some(entry) = remaining.next_if(|next| has_same_origin(&group[0], next)) {
            group.push(entry);
        }
        let attempt = &group[0].attempt;
        let pod = history.find_pod(namespace, &attempt.pod, &attempt.pod_uid).await?;
        // Read before the archive, because the backlog can clear during the lookup.
        let was_behind = history.executor.is_behind() || history.backlog.affects(uid);
        if verify_reporter(request, uid, attempt, pod.as_ref()).await? {
            if let Some(pod) = &pod {
                if may_add_results(pod)
                    && let Some(excess) = request.describe_full_budget().await?
                {
                    let message = QuotaError::OverBudget(excess).to_string();
                    return Err(Status::failure(507, "InsufficientStorage", message).into());
                }
                for entry in &mut group {
                    history.classify_report(pod, &mut entry.attempt).await?;
                }
            }
            history.overrule_late_reports(uid, pod.as_ref(), &mut group).await?;
            any_pod = any_pod.or(pod);
            entries.append(&mut group);
        } else if was_behind {
            // The removal of the Pod may not be recorded yet.
            return Err(Status::unavailable(BUSY).into());
        } else {
            warnings.push(format!("Pod {} is neither stored nor in the history", attempt.pod));
        }
    }
    if entries.is_empty()
        && let Some(message) = warnings.pop()
    {
        return Err(build_gone_error(message));
    }
    let job_name = any_pod.as_ref().and_then(pods::find_owner).map(|owner| owner.name.to_owned());
    Ok(AdmittedReport { entries, job_name, fence, warnings })
}

/// Returns whether the Pod is a team member's and can have further attempts. Only such a Pod has to
/// wait while its member is over budget. For any other, storing the result merely moves it from the
/// node to the history, and lets the Pod release its CPUs and memory.
fn may_add_results(pod: &Value) -> bool {
    let indexes = pod["metadata"]["annotations"][BATCH_INDEXES_ANNOTATION].as_str();
    let has_several_items = indexes.is_some_and(|indexes| indexes.parse::<u32>().is_err());
    read_annotation(pod).is_some()
        && holds_capacity(pod)
        && !meta::is_deleting(pod)
        && (has_several_items || pod["spec"]["restartPolicy"] != "Never")
}

/// Adds `entries` to the Job's record, which must belong to the request's namespace.
pub(super) async fn store(
    request: &HistoryRequest<'_>,
    uid: &str,
    entries: Vec<AttemptEntry>,
    job_name: Option<String>,
    fence: Fence,
) -> ApiResult<()> {
    let namespace = request.namespace.unwrap_or_default();
    let source = AttemptSource::Agent;
    let stored = request.history.record_attempts(
        namespace,
        uid,
        entries,
        source,
        job_name.as_deref(),
        fence,
    );
    stored.await.map_err(stop_retries)
}

/// Responds once the stored attempts are durable. Only then does a Pod's status show them.
pub(super) async fn acknowledge(
    request: &HistoryRequest<'_>,
    uid: &str,
) -> ApiResult<Response<Body>> {
    request.history.sync().await?;
    request.history.announce_change(uid);
    Ok(response::build_json(StatusCode::OK, &Status::ok(200)))
}

/// Compares every field that [`verify_reporter`] depends on.
fn has_same_origin(left: &AttemptEntry, right: &AttemptEntry) -> bool {
    let left = &left.attempt;
    let right = &right.attempt;
    left.pod == right.pod && left.pod_uid == right.pod_uid && left.node == right.node
}

/// Fails with 403 if the caller is a node that did not run `attempt` for this Job. Returns `false`
/// if nothing is known about the Pod.
async fn verify_reporter(
    request: &HistoryRequest<'_>,
    job_uid: &str,
    attempt: &Attempt,
    pod: Option<&Value>,
) -> ApiResult<bool> {
    if node_name(&request.exchange.request.caller).is_none() {
        return Ok(true);
    }
    check_node(request, job_uid, &attempt.node)?;
    let node = match pod {
        Some(pod) if pods::find_owner(pod).is_some_and(|owner| owner.uid == job_uid) => {
            Some(pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned())
        }
        _ => {
            let job = job_uid.to_owned();
            let pod = attempt.pod_uid.clone();
            let find = move |archive: &Archive| match archive.find_pod_node(&job, &pod) {
                Err(Error::NotFound(_)) => Ok(None),
                other => other,
            };
            request.history.executor.run(Pool::Read, find).await?
        }
    };
    node.map_or(Ok(false), |node| check_node(request, job_uid, &node).map(|()| true))
}

/// Fails with 403 if the caller is a node other than `expected`.
fn check_node(request: &HistoryRequest<'_>, uid: &str, expected: &str) -> ApiResult<()> {
    match node_name(&request.exchange.request.caller) {
        Some(node) if node != expected => {
            let detail = format!("node {node:?} can only report on pods that were bound to it");
            Err(Status::forbidden(&JOB_RECORD, uid, &detail).into())
        }
        _ => Ok(()),
    }
}

pub(super) fn reject_dry_run(request: &HistoryRequest<'_>) -> ApiResult<()> {
    match request.get_parameter("dryRun") {
        Some(_) => Err(Status::bad_request("dryRun is not supported for reports").into()),
        None => Ok(()),
    }
}

/// Turns 404 into 410, because 404 tells an agent that the server keeps no history.
pub(super) fn stop_retries(error: ApiError) -> ApiError {
    match error {
        ApiError::Status(status) if status.code == 404 => build_gone_error(status.message),
        error => error,
    }
}
