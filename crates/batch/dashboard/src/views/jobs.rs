//! The list of existing and archived Jobs.

use std::{borrow::Cow, cmp::Ordering, collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{Query, State, rejection::QueryRejection},
};
use jiff::Timestamp;
use piecework_client::clock::{Clock as _, SystemClock};
use piecework_explain::JobState;
use serde::{Deserialize, Serialize};

use super::{
    job_row::{JobEntry, JobRow, group_runs, merge_runs, sort_newest_first},
    namespaces::list_permitted,
    nodes::PodDemand,
    queue,
    rates::RateTracker,
    warnings::Warnings,
};
use crate::{ApiError, Gateway};

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 5000;
/// With more unfinished Jobs, reading the whole queue for one page of rows costs too much.
const MAX_EXPLAINED_JOBS: usize = 2000;
/// How long the list waits for the queue. A slower one is used by a later request.
const QUEUE_WAIT: Duration = Duration::from_millis(600);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct JobQuery {
    namespace: String,
    search: String,
    state: Option<JobState>,
    /// Whether to include archived Jobs, which is the default.
    archived: Option<bool>,
    limit: Option<usize>,
    sort: SortKey,
    /// Reverses the order of `sort`.
    reverse: bool,
}

/// Texts and states ascend. Times and amounts descend.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SortKey {
    Name,
    Owner,
    State,
    Progress,
    Rate,
    Eta,
    Duration,
    #[default]
    Created,
}

impl SortKey {
    fn compare(self, a: &JobRow, b: &JobRow, now: Timestamp) -> Ordering {
        let progress = |row: &JobRow| {
            row.succeeded as f64 / row.completions.unwrap_or(row.succeeded).max(1) as f64
        };
        match self {
            Self::Name => a.name.cmp(&b.name),
            Self::Owner => a.owner.cmp(&b.owner),
            Self::State => a.state.cmp(&b.state),
            Self::Progress => progress(b).total_cmp(&progress(a)),
            Self::Rate => b.rate.unwrap_or(0.0).total_cmp(&a.rate.unwrap_or(0.0)),
            Self::Eta => b.eta_seconds.cmp(&a.eta_seconds),
            Self::Duration => b.measure_duration(now).cmp(&a.measure_duration(now)),
            Self::Created => b.created_at.cmp(&a.created_at),
        }
    }
}

/// GET /jobs, newest first by default.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct JobList {
    jobs: Vec<JobRow>,
    /// Matches by state, before the `state` filter and the limit.
    counts: BTreeMap<JobState, usize>,
    has_more: bool,
    warnings: Warnings,
}

pub(super) async fn list_jobs(
    State(gateway): State<Gateway>,
    query: Result<Query<JobQuery>, QueryRejection>,
) -> Result<Json<JobList>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let client = gateway.api();
    let caches = &gateway.caches;
    let mut warnings = Warnings::default();
    let list = |namespace| caches.list_jobs(&client, namespace);
    let (mut jobs, namespace) =
        list_permitted(&query.namespace, &gateway.default_namespace, &mut warnings, list).await?;
    let has_backlog = jobs.iter().filter(|job| !job.row.has_ended()).count() > MAX_EXPLAINED_JOBS;
    // The newest run of an existing Job may be archived.
    caches.records.append_archived(&gateway, namespace, &mut jobs, &mut warnings).await;
    if jobs.iter().any(|job| needs_pods(job)) {
        match caches.list_unfinished_pods(&client, namespace).await {
            Ok(pods) => mark_running(&mut jobs, &pods),
            Err(error) => warnings.add_failure("Pods", &error),
        }
    }
    let mut list = build_list(jobs, &query, &caches.rates, SystemClock.now());
    if !has_backlog && let Err(error) = add_wait_reasons(&gateway, namespace, &mut list.jobs).await
    {
        warnings.add_failure("the queue", &error);
    }
    if list.has_more && list.jobs.len() == MAX_LIMIT {
        warnings.add(format!("At most {MAX_LIMIT} Jobs are shown. Search to find others."));
    }
    Ok(Json(JobList { warnings, ..list }))
}

/// Takes the reasons from the queue, so that both pages give the same ones.
async fn add_wait_reasons(
    gateway: &Gateway,
    namespace: Option<&str>,
    rows: &mut [JobRow],
) -> Result<(), ApiError> {
    let is_waiting = |row: &JobRow| row.state == JobState::Waiting || row.waits_for.is_some();
    if !rows.iter().any(is_waiting) {
        return Ok(());
    }
    let read = queue::read_cached(gateway, namespace, MAX_EXPLAINED_JOBS);
    let Ok(view) = tokio::time::timeout(QUEUE_WAIT, read).await else { return Ok(()) };
    let view = view?;
    let messages = BTreeMap::from_iter(
        view.waiting.iter().map(|job| ((&job.namespace, &job.name), &job.message)),
    );
    for row in rows.iter_mut().filter(|row| is_waiting(row)) {
        let message = messages.get(&(&row.namespace, &row.run_name)).map(|text| (*text).clone());
        row.waits_for = message.or(row.waits_for.take());
    }
    Ok(())
}

/// Returns whether only its Pods can show that a Job is running, or since when. The history learns
/// of the start only when an attempt ends.
fn needs_pods(JobEntry { row, may_be_running, .. }: &JobEntry) -> bool {
    *may_be_running || (row.state == JobState::Running && !row.archived && row.started_at.is_none())
}

/// Corrects the state of Jobs whose containers run in Pods that are not ready, and adds starts.
fn mark_running(jobs: &mut [Arc<JobEntry>], pods: &[Arc<PodDemand>]) {
    let mut running = BTreeMap::<&str, Vec<Timestamp>>::new();
    for pod in pods {
        if let Some(uid) = pod.running_for.as_deref() {
            running.entry(uid).or_default().extend(pod.running_since);
        }
    }
    for job in jobs.iter_mut().filter(|job| needs_pods(job)) {
        if let Some(starts) = running.get(job.row.uid.as_str()) {
            let row = &mut Arc::make_mut(job).row;
            row.state = JobState::Running;
            row.started_at = starts.iter().copied().chain(row.started_at).min();
        }
    }
}

/// Returns one row for each sweep in which any run matches.
fn select_sweeps(jobs: &[Arc<JobEntry>], query: &JobQuery) -> Vec<Arc<JobEntry>> {
    let search = query.search.to_lowercase();
    let matching = group_runs(jobs).filter(|runs| runs.iter().any(|run| run.matches(&search)));
    let sweeps = matching.filter_map(|runs| merge_runs(&runs));
    sweeps.filter(|sweep| !sweep.row.archived || query.archived != Some(false)).collect()
}

fn build_list(
    jobs: Vec<Arc<JobEntry>>,
    query: &JobQuery,
    rates: &RateTracker,
    now: Timestamp,
) -> JobList {
    let mut jobs = select_sweeps(&jobs, query);
    sort_newest_first(&mut jobs);
    let mut rows: Vec<_> = jobs.iter().map(|job| Cow::Borrowed(&job.row)).collect();
    let in_progress = rows.iter_mut().filter(|row| !row.has_ended() && row.finished_items > 0);
    rates.update(in_progress.map(Cow::to_mut), now);

    let mut list = JobList::default();
    for row in &rows {
        *list.counts.entry(row.state).or_default() += 1;
    }
    rows.retain(|row| query.state.is_none_or(|state| state == row.state));
    rows.sort_by(|a, b| query.sort.compare(a, b, now));
    if query.reverse {
        rows.reverse();
    }
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT);
    list.has_more = rows.len() > limit;
    list.jobs = rows.into_iter().take(limit).map(Cow::into_owned).collect();
    list
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::history::{JobOutcome, JobRecord};
    use piecework_jobs::object::requests::decode;
    use serde_json::json;

    use super::*;

    fn list(query: &JobQuery) -> JobList {
        let jobs = [
            (1, "old", JobOutcome::Failed, ("team", "Vision")),
            (3, "new", JobOutcome::Complete, ("team", "vision")),
            (2, "other", JobOutcome::Failed, ("batch.kubernetes.io/job-name", "other")),
        ];
        let jobs = jobs.map(|(second, name, outcome, (key, value))| {
            let mut record = JobRecord { outcome, ..JobRecord::default() };
            record.metadata.name = name.into();
            record.metadata.uid = name.into();
            record.metadata.creation_timestamp = Timestamp::from_second(second).unwrap();
            record.metadata.labels.insert(key.into(), value.into());
            Arc::new(JobEntry::from_record(&record))
        });
        build_list(jobs.into(), query, &RateTracker::default(), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn a_running_init_container_makes_its_job_running() {
        for (state, expected) in [("running", JobState::Running), ("waiting", JobState::Waiting)] {
            let spec = json!({"initContainers": [{"name": "init"}], "containers": [{"name": "c"}]});
            let job = json!({
                "metadata": {"uid": "u"},
                "spec": {"template": {"spec": spec}},
                "status": {"active": 1},
            });
            let pod = json!({
                "metadata": {"ownerReferences": [{"uid": "u", "controller": true}]},
                "spec": spec,
                "status": {"initContainerStatuses": [{"state": {state: {}}}]},
            });
            let mut jobs = [Arc::new(JobEntry::from_job(decode(&job).unwrap()))];
            mark_running(&mut jobs, &[Arc::new(PodDemand::new(&decode(&pod).unwrap()))]);
            assert_eq!(jobs[0].row.state, expected);
        }
    }

    #[test]
    fn lists_a_sweep_once_and_finds_it_by_any_command_or_its_directory() {
        let mut original = JobRecord {
            outcome: JobOutcome::Failed,
            command: Some("python Fit.py".into()),
            directory: Some("/home/ann".into()),
            ..JobRecord::default()
        };
        original.metadata.name = "a".into();
        original.metadata.uid = "u0".into();
        let continuation = json!({"name": "a", "number": 1, "previous": 0, "succeeded": 8});
        let mut rerun = JobRecord {
            outcome: JobOutcome::Complete,
            command: Some("fixed".into()),
            rerun_of: Some("u0".into()),
            sweep: serde_json::from_value(continuation).unwrap(),
            ..JobRecord::default()
        };
        rerun.totals.items = Some(2);
        rerun.totals.succeeded_items = 2;
        for search in ["", "fit.py", "fixed", "/ann"] {
            let jobs = [&rerun, &original].map(|record| Arc::new(JobEntry::from_record(record)));
            let query = JobQuery { search: search.into(), ..JobQuery::default() };
            let list =
                build_list(jobs.into(), &query, &RateTracker::default(), Timestamp::UNIX_EPOCH);
            assert_eq!(list.counts, BTreeMap::from([(JobState::Complete, 1)]));
            let row = &list.jobs[0];
            assert_eq!((&*row.name, row.succeeded, row.completions), ("a", 10, Some(10)));
        }
    }

    #[test]
    fn searches_names_and_labels() {
        for (search, expected) in
            [("", "new other old"), ("team=VIS", "new old"), ("vision ol", "old"), ("batch", "")]
        {
            let jobs = list(&JobQuery { search: search.into(), ..JobQuery::default() }).jobs;
            assert_eq!(Vec::from_iter(jobs.into_iter().map(|job| job.name)).join(" "), expected);
        }
    }

    #[test]
    fn sorts_before_the_limit() {
        let query =
            JobQuery { sort: SortKey::Name, reverse: true, limit: Some(1), ..JobQuery::default() };
        assert_eq!(list(&query).jobs[0].name, "other");
    }

    #[test]
    fn counts_before_the_state_filter_and_limit() {
        let state = Some(JobState::Failed);
        let list = list(&JobQuery { state, limit: Some(1), ..JobQuery::default() });
        assert_eq!(list.counts, BTreeMap::from([(JobState::Complete, 1), (JobState::Failed, 2)]));
        assert_eq!((list.jobs.len(), &*list.jobs[0].name, list.has_more), (1, "other", true));
    }
}
