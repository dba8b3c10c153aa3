//! The page of one Job with its reruns.
//!
//! The newest run is read for every request. What needs Pods, Events or attempts is throttled.

use std::{cmp::Reverse, sync::Arc};

use axum::{
    Json,
    extract::{Path, State},
};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Event};
use piecework_api::pod::phase;
use piecework_batch_api::{
    extensions::{JobExtensions, PREFIX},
    history::JobRecord,
    sweep::Continuation,
};
use piecework_client::clock::{Clock as _, SystemClock};
use piecework_explain::{Explanation, JobSnapshot, JobState, explain};
use piecework_jobs::{
    control, history::HistoryClient, limits::WHY_MAX_PODS, state::why::read_details,
};
use piecework_manifests::yaml;
use serde::Serialize;

use super::{
    index_sets::{IndexSets, ItemActivity, find_recorded_states},
    job_ref::resolve,
    job_row::{JobEntry, JobRow},
    nodes::find_running_since,
    rerun_offer,
    runs::{list_existing_runs, list_runs},
    warnings::Warnings,
    workload::Workload,
};
use crate::{ApiError, Gateway, Mode};

const MAX_EVENTS: usize = 100;
/// With more failed attempts, the first response does not wait for the server to group them.
const MAX_AWAITED_FAILURES: u64 = 2000;

/// GET /namespaces/NAMESPACE/jobs/JOB, where JOB is a name or UID.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub(crate) struct JobDetail {
    job: JobRow,
    workload: Workload,
    explanation: Explanation,
    #[serde(skip_serializing_if = "Option::is_none")]
    indexes: Option<IndexSets>,
    /// The actions that suit the Job's state, regardless of permissions.
    actions: Vec<JobAction>,
    /// Replaces the rerun action if that needs a terminal.
    #[serde(skip_serializing_if = "Option::is_none")]
    rerun_command: Option<String>,
    /// The sweep as of each of its runs, oldest first. May be empty if there is only one.
    runs: Vec<JobRow>,
    related: Vec<RelatedJob>,
    events: Vec<EventRow>,
    /// YAML.
    manifest: String,
    warnings: Warnings,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(ts_rs::TS))]
enum JobAction {
    Suspend,
    Resume,
    Scale,
    Rerun,
    Cancel,
    Delete,
}

#[derive(Clone, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
struct RelatedJob {
    #[cfg_attr(test, ts(type = "`after-${'success' | 'failure' | 'any'}`"))]
    relation: &'static str,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<JobState>,
}

#[derive(Clone, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct EventRow {
    r#type: String,
    reason: String,
    object: String,
    message: String,
    count: i32,
    time: Timestamp,
}

/// The parts of the page that need more than the Job and its record.
pub struct Diagnosis {
    explanation: Explanation,
    is_held_by_kueue: bool,
    running_since: Option<Timestamp>,
    activity: ItemActivity,
    workload: Workload,
    related: Vec<RelatedJob>,
    events: Vec<EventRow>,
    warnings: Warnings,
}

pub(super) async fn get_job(
    State(gateway): State<Gateway>,
    Path(target): Path<(String, String)>,
) -> Result<Json<JobDetail>, ApiError> {
    let resolved = resolve(&gateway, target, None).await?;
    let client = resolved.sweep.reader.client.clone();
    let namespace = resolved.sweep.reader.namespace.clone();
    let mut warnings = resolved.warnings.clone();
    let runs = warnings.recover("the reruns", list_runs(&gateway, &resolved).await);
    let mut snapshot = JobSnapshot { now: SystemClock.now(), ..resolved.to_snapshot() };
    snapshot.job.metadata.managed_fields = None;
    let needs_namespace = namespace != "default" || namespace != gateway.default_namespace;
    snapshot.command_arguments = [
        if needs_namespace { vec!["-n".into(), namespace.clone()] } else { Vec::new() },
        gateway.server_flags.clone(),
    ]
    .concat();
    let mut row = JobRow::from_snapshot(&snapshot);
    let diagnosis = find_diagnosis(&gateway, &snapshot, &row).await?;
    row.state = diagnosis.explanation.state;
    row.started_at = row.started_at.into_iter().chain(diagnosis.running_since).min();
    gateway.caches.rates.update([&mut row], snapshot.now);
    // Only the original belongs to its CronJob.
    row.cron_job = row.cron_job.or_else(|| runs.first()?.cron_job.clone());

    let recorded = warnings.recover("the items", find_recorded_states(&gateway, &resolved).await);
    for warning in diagnosis.warnings.0.iter().cloned().chain(client.warnings()) {
        warnings.add(warning);
    }
    let can_cancel = control::can_cancel(&snapshot.job);
    let mut actions = select_actions(&row, gateway.mode, can_cancel);
    actions.retain(|action| !(diagnosis.is_held_by_kueue && matches!(action, JobAction::Resume)));
    let mut rerun_command = None;
    if can_rerun(&row)
        && (gateway.mode != Mode::Server
            || rerun_offer::needs_terminal(&snapshot, gateway.caller.as_deref()))
    {
        actions.retain(|action| !matches!(action, JobAction::Rerun));
        rerun_command = Some(rerun_offer::format_command(&client, &snapshot, &row).await);
    }
    if row.archived && row.run_number > 0 {
        let existing = list_existing_runs(&gateway, &namespace, &row.original_uid).await;
        row.archived = existing.unwrap_or_default().is_empty();
        actions.extend((!row.archived).then_some(JobAction::Delete));
    }
    Ok(Json(JobDetail {
        explanation: Explanation { state: row.state, ..diagnosis.explanation.clone() },
        indexes: IndexSets::from_run(&resolved, &recorded, &diagnosis.activity),
        actions,
        rerun_command,
        runs,
        related: diagnosis.related.clone(),
        events: diagnosis.events.clone(),
        manifest: render_manifest(&snapshot.job),
        job: row,
        workload: diagnosis.workload.clone(),
        warnings,
    }))
}

async fn find_diagnosis(
    gateway: &Gateway,
    snapshot: &JobSnapshot,
    row: &JobRow,
) -> Result<Arc<Diagnosis>, ApiError> {
    // An edit or the end of the Job invalidates the diagnosis at once.
    let stage = (snapshot.job.metadata.generation, row.has_ended(), row.finished_at, row.archived);
    let key = format!("{}/{stage:?}", row.uid);
    let read = gateway
        .caches
        .throttle::<Diagnosis>()
        .start(key, diagnose(gateway.clone(), snapshot.clone()));
    let failures = snapshot.record.as_ref().map_or(0, |record| record.totals.failed_attempts);
    if failures > MAX_AWAITED_FAILURES && read.is_initial() {
        let mut diagnosis = Diagnosis::new(snapshot);
        diagnosis.explanation.notes.push(format!("Grouping {failures} failed attempts…"));
        return Ok(Arc::new(diagnosis));
    }
    read.wait().await
}

async fn diagnose(gateway: Gateway, snapshot: JobSnapshot) -> Result<Diagnosis, ApiError> {
    let client = gateway.api();
    let history = HistoryClient::discover(&client).await?.filter(|_| snapshot.record.is_some());
    let snapshot = read_details(&client, &SystemClock, history.clone(), snapshot).await;
    let mut diagnosis = Diagnosis::new(&snapshot);
    if let Some((history, record)) = history.zip(snapshot.record.as_ref())
        && let Err(error) = read_related(&history, record, &mut diagnosis.related).await
    {
        diagnosis.warnings.add_failure("related Jobs", &error);
    }
    diagnosis.warnings.0.extend(client.warnings());
    Ok(diagnosis)
}

/// Looks up in the history the dependencies that no longer exist as Jobs.
async fn read_related(
    history: &HistoryClient,
    record: &JobRecord,
    related: &mut [RelatedJob],
) -> Result<(), ApiError> {
    let namespace = &record.metadata.namespace;
    for dependency in related.iter_mut() {
        if dependency.uid.is_none()
            && let Some(found) = history.find(namespace, &dependency.name).await?
        {
            let found = history.list_reruns(&found).await?.pop().unwrap_or(found);
            *dependency = RelatedJob::new(dependency.relation, JobRow::from_record(&found));
        }
    }
    Ok(())
}

impl Diagnosis {
    fn new(snapshot: &JobSnapshot) -> Self {
        let mut events: Vec<_> = snapshot.events.iter().rev().map(EventRow::new).collect();
        events.sort_by_key(|event| Reverse(event.time));
        events.truncate(MAX_EVENTS);
        let mut warnings = Warnings::default();
        if snapshot.pods.iter().filter(|pod| phase(pod) == "Running").count() >= WHY_MAX_PODS {
            warnings.add(format!("At most {WHY_MAX_PODS} running items are marked as running."));
        }
        Self {
            is_held_by_kueue: snapshot.kueue.as_ref().is_some_and(|entry| entry.is_managed()),
            explanation: explain(snapshot),
            running_since: snapshot.pods.iter().filter_map(find_running_since).min(),
            activity: ItemActivity::new(snapshot),
            workload: Workload::new(snapshot),
            related: list_dependencies(snapshot),
            events,
            warnings,
        }
    }
}

impl RelatedJob {
    fn new(relation: &'static str, row: JobRow) -> Self {
        Self { relation, name: row.name, uid: Some(row.uid), state: Some(row.state) }
    }
}

impl EventRow {
    fn new(event: &Event) -> Self {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let object = &event.involved_object;
        let series = event.series.as_ref();
        let repeated_at = series.and_then(|series| Some(series.last_observed_time.as_ref()?.0));
        let time = event.last_timestamp.as_ref().or(event.metadata.creation_timestamp.as_ref());
        Self {
            r#type: text(&event.type_),
            reason: text(&event.reason),
            object: format!("{}/{}", text(&object.kind).to_lowercase(), text(&object.name)),
            message: text(&event.message),
            count: series.and_then(|series| series.count).or(event.count).unwrap_or(1),
            time: repeated_at.or(time.map(|time| time.0)).unwrap_or_default(),
        }
    }
}

fn list_dependencies(snapshot: &JobSnapshot) -> Vec<RelatedJob> {
    let mut related = Vec::new();
    for dependency in JobExtensions::from_job(&snapshot.job).dependencies {
        let relation = dependency.kind.annotation().trim_start_matches(PREFIX);
        let mut jobs = snapshot.dependencies.iter();
        related.push(match jobs.find(|job| Continuation::from_job(job).name == dependency.name) {
            Some(job) => RelatedJob::new(relation, JobEntry::from_job(job.clone()).row),
            None => RelatedJob { relation, name: dependency.name, uid: None, state: None },
        });
    }
    related
}

/// Returns whether the Job has ended and can be rerun. A Job that an operator controls cannot.
fn can_rerun(row: &JobRow) -> bool {
    row.has_ended() && (row.archived || row.finished_at.is_some()) && row.controller.is_none()
}

fn select_actions(row: &JobRow, mode: Mode, can_cancel: bool) -> Vec<JobAction> {
    if mode == Mode::History {
        return Vec::new();
    }
    let is_active = !row.archived && !row.has_ended();
    let actions = [
        (JobAction::Suspend, is_active && row.state != JobState::Suspended),
        (JobAction::Resume, is_active && row.state == JobState::Suspended),
        (JobAction::Scale, is_active),
        (JobAction::Rerun, can_rerun(row)),
        (JobAction::Cancel, is_active && can_cancel),
        (JobAction::Delete, !row.archived),
    ];
    actions.into_iter().filter_map(|(action, applies)| applies.then_some(action)).collect()
}

fn render_manifest(job: &Job) -> String {
    yaml::render(&(&piecework_codec::to_value(job).unwrap_or_default()).into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn offers_actions_that_suit_the_state() {
        for (state, archived, expected) in [
            (JobState::Running, false, "suspend scale cancel delete"),
            (JobState::Suspended, false, "resume scale cancel delete"),
            // Its Pods are still being stopped.
            (JobState::Failed, false, "delete"),
            (JobState::Interrupted, true, "rerun"),
            // It belongs to a `piecework run` in progress.
            (JobState::Running, true, ""),
        ] {
            let row = JobRow { state, archived, ..JobRow::from_record(&JobRecord::default()) };
            let expected = Vec::from_iter(expected.split_whitespace());
            assert_eq!(json!(select_actions(&row, Mode::Server, true)), json!(expected));
            assert!(select_actions(&row, Mode::History, true).is_empty());
        }
    }
}
