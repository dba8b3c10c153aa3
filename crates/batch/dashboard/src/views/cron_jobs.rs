//! The list of CronJobs with their next runs and recent Jobs.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use axum::{
    Json,
    extract::{Query, State},
};
use jiff::{Timestamp, tz::TimeZone};
use k8s_openapi::api::batch::v1::CronJob;
use piecework_api::cron::mentions_zone;
use piecework_client::clock::{Clock as _, SystemClock};
use piecework_jobs::command::schedule::find_command_line;
use piecework_reconcile::cron::{Settings, resolve_run_times};
use serde::{Deserialize, Serialize};

use super::{
    job_row::{JobEntry, JobRow, group_runs, merge_runs},
    namespaces::list_permitted,
    warnings::Warnings,
};
use crate::{ApiError, Gateway, Mode};

const NEXT_RUNS: usize = 3;
const RECENT_JOBS: usize = 10;

#[derive(Deserialize)]
pub(super) struct CronJobQuery {
    #[serde(default)]
    namespace: String,
}

/// GET /cronjobs
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct CronJobList {
    cron_jobs: Vec<CronJobRow>,
    warnings: Warnings,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
struct CronJobRow {
    namespace: String,
    name: String,
    command: Option<String>,
    schedule: String,
    time_zone: String,
    suspended: bool,
    concurrency_policy: String,
    next_runs: Vec<Timestamp>,
    recent_jobs: Vec<JobRow>,
}

pub(super) async fn list_cron_jobs(
    State(gateway): State<Gateway>,
    Query(query): Query<CronJobQuery>,
) -> Result<Json<CronJobList>, ApiError> {
    let client = gateway.api();
    let caches = &gateway.caches;
    let mut warnings = Warnings::default();
    if gateway.mode == Mode::History {
        warnings.add("No server is running, and the history does not keep CronJobs.");
        return Ok(Json(CronJobList { cron_jobs: Vec::new(), warnings }));
    }
    let list = |namespace| caches.list_cron_jobs(&client, namespace);
    let (cron_jobs, namespace) =
        list_permitted(&query.namespace, &gateway.default_namespace, &mut warnings, list).await?;
    // The API does not publish the server's time zone, so this assumes what `why` does.
    let zone = TimeZone::try_system().unwrap_or(TimeZone::UTC);
    let now = SystemClock.now();
    let mut rows: Vec<_> =
        cron_jobs.iter().map(|cron_job| build_row(cron_job, &zone, now, &mut warnings)).collect();
    rows.sort_by_cached_key(|row| (row.namespace.clone(), row.name.clone()));
    if !rows.is_empty() {
        match caches.list_jobs(&client, namespace).await {
            Ok(mut jobs) => {
                caches.records.append_archived(&gateway, namespace, &mut jobs, &mut warnings).await;
                add_recent_jobs(&mut rows, &jobs);
            }
            Err(error) => warnings.add_failure("Jobs", &error),
        }
    }
    Ok(Json(CronJobList { cron_jobs: rows, warnings }))
}

fn build_row(
    cron_job: &CronJob,
    local_zone: &TimeZone,
    now: Timestamp,
    warnings: &mut Warnings,
) -> CronJobRow {
    let CronJob { metadata, spec, .. } = cron_job;
    let mut row = CronJobRow {
        namespace: metadata.namespace.clone().unwrap_or_default(),
        name: metadata.name.clone().unwrap_or_default(),
        command: find_command_line(cron_job),
        schedule: spec.schedule.clone(),
        time_zone: "UTC".into(),
        suspended: spec.suspend == Some(true),
        concurrency_policy: spec.concurrency_policy.as_deref().unwrap_or("Allow").into(),
        next_runs: Vec::new(),
        recent_jobs: Vec::new(),
    };
    if spec.time_zone.is_none() && !mentions_zone(&spec.schedule) {
        warnings.add("Without a timeZone, the server's applies. This assumes that it is yours.");
    }
    match resolve_run_times(cron_job, &Settings { local_zone: local_zone.clone() }) {
        Ok(times) => {
            row.time_zone = times.zone.iana_name().unwrap_or("UTC").into();
            if !row.suspended {
                row.next_runs = times.list_upcoming(now).take(NEXT_RUNS).collect();
            }
        }
        Err(events) => {
            for event in events {
                warnings.add(format!("CronJob {}: {}", row.name, event.message));
            }
        }
    }
    row
}

fn add_recent_jobs(rows: &mut [CronJobRow], jobs: &[Arc<JobEntry>]) {
    let mut sweeps = Vec::from_iter(group_runs(jobs).filter(|runs| runs[0].row.cron_job.is_some()));
    // Rerunning an old Job does not make it the schedule's latest.
    sweeps.sort_by_key(|runs| Reverse((runs[0].row.created_at, &runs[0].row.name)));
    let jobs = Vec::from_iter(sweeps.iter().filter_map(|runs| merge_runs(runs)));
    let mut recent: BTreeMap<_, _> = rows
        .iter_mut()
        .map(|row| ((&row.namespace, Some(&row.name)), &mut row.recent_jobs))
        .collect();
    for job in &jobs {
        if let Some(recent) = recent.get_mut(&(&job.row.namespace, job.row.cron_job.as_ref()))
            && recent.len() < RECENT_JOBS
        {
            recent.push(job.row.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::history::{JobOutcome, JobRecord};

    use super::*;

    fn build(schedule: &str, zone: Option<&str>, suspend: bool) -> (CronJobRow, Vec<String>) {
        let mut cron_job = CronJob::default();
        let mut warnings = Warnings::default();
        cron_job.spec.schedule = schedule.into();
        cron_job.spec.time_zone = zone.map(Into::into);
        cron_job.spec.suspend = Some(suspend);
        let now = "2026-03-28T00:00:00Z".parse().unwrap();
        (build_row(&cron_job, &TimeZone::UTC, now, &mut warnings), warnings.0)
    }

    #[test]
    fn follows_clock_changes_in_the_time_zone() {
        let (row, warnings) = build("0 9 * * *", Some("Europe/Berlin"), false);
        let runs: Vec<_> = row.next_runs.iter().map(ToString::to_string).collect();
        assert_eq!(runs, ["2026-03-28T08:00:00Z", "2026-03-29T07:00:00Z", "2026-03-30T07:00:00Z"]);
        assert!(warnings.is_empty());
    }

    #[test]
    fn suspended_cron_job_keeps_its_zone_but_has_no_runs() {
        let (row, _) = build("@daily", Some("Asia/Tokyo"), true);
        assert_eq!((&*row.time_zone, row.next_runs.len()), ("Asia/Tokyo", 0));
    }

    #[test]
    fn a_run_keeps_its_place_and_takes_the_outcome_of_its_rerun() {
        let jobs = [
            ("c-1", JobOutcome::Failed),
            ("c-2", JobOutcome::Failed),
            ("c-1-rerun-1", JobOutcome::Complete),
        ];
        let jobs = (0..).zip(jobs).map(|(second, (name, outcome))| {
            let mut record = JobRecord { outcome, ..JobRecord::default() };
            record.metadata.name = name.into();
            record.metadata.uid = name.into();
            record.metadata.creation_timestamp = Timestamp::from_second(second).unwrap();
            record.rerun_of = name.strip_suffix("-rerun-1").map(Into::into);
            record.cron_job = record.rerun_of.is_none().then(|| "c".into());
            Arc::new(JobEntry::from_record(&record))
        });
        let jobs = Vec::from_iter(jobs);
        let mut rows = [CronJobRow { name: "c".into(), ..build("@daily", None, false).0 }];
        add_recent_jobs(&mut rows, &jobs);
        let recent = rows[0].recent_jobs.iter().map(|job| format!("{} {}", job.name, job.state));
        assert_eq!(Vec::from_iter(recent), ["c-2 Failed", "c-1 Complete"]);
        assert!(jobs[0].matches("cronjob=c") && !jobs[0].matches("cronjob=c-1"));
    }

    #[test]
    fn warns_about_unknown_zones_and_invalid_schedules() {
        assert!(build("@daily", None, false).1[0].contains("assumes that it is yours"));
        assert!(build("often", Some("UTC"), false).1[0].contains("unparseable"));
    }
}
