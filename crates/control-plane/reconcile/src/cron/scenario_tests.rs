//! Scenario tests for CronJob policies, deadlines, history, status and Events (spec/jobs.md 7.3 to
//! 7.7, appendix C).
#![allow(clippy::unwrap_used)]

use piecework_api::cron::annotations::SCHEDULE_CHANGED_AT;
use serde_json::{Value, json};

use super::{
    child::{SCHEDULED_TIMESTAMP, with_started_job},
    *,
};

pub fn at(text: &str) -> Timestamp {
    format!("2026-11-23T{text}Z").parse().unwrap()
}

pub fn settings() -> Settings {
    Settings { local_zone: TimeZone::UTC }
}

/// Builds a CronJob created at 12:00:00, with `overrides` merged into its spec.
pub fn cron_job(schedule: &str, overrides: Value, status: Value) -> CronJob {
    let mut spec = json!({
        "schedule": schedule,
        "concurrencyPolicy": "Allow",
        "suspend": false,
        "successfulJobsHistoryLimit": 3,
        "failedJobsHistoryLimit": 1,
        "jobTemplate": {
            "metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}},
            "spec": {
                "backoffLimit": 2,
                "template": {
                    "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "x"}]},
                },
            },
        },
    });
    for (key, value) in overrides.as_object().unwrap() {
        spec[key] = value.clone();
    }
    piecework_codec::from_value(json!({
        "metadata": {
            "name": "hello",
            "namespace": "ns",
            "uid": "cron-uid",
            "resourceVersion": "5",
            "creationTimestamp": "2026-11-23T12:00:00Z",
        },
        "spec": spec,
        "status": status,
    }))
    .unwrap()
}

/// Builds a child Job. `ended` is its terminal condition and time, or `None` if it is running.
pub fn job(name: &str, started: Option<&str>, ended: Option<(&str, &str)>) -> Arc<Job> {
    let mut status = json!({});
    if let Some(time) = started {
        status["startTime"] = json!(at(time));
    }
    if let Some((condition, time)) = ended {
        status["conditions"] = json!([{"type": condition, "status": "True"}]);
        if condition == "Complete" {
            status["completionTime"] = json!(at(time));
        }
    }
    let owner = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "name": "hello",
        "uid": "cron-uid",
        "controller": true,
    });
    Arc::new(
        piecework_codec::from_value(json!({
            "metadata": {
                "name": name,
                "namespace": "ns",
                "uid": format!("{name}-uid"),
                "ownerReferences": [owner],
            },
            "spec": {"template": {}},
            "status": status,
        }))
        .unwrap(),
    )
}

fn status_with_active(names: &[&str]) -> Value {
    json!({
        "active": names.iter().map(
            |name| json!({
                "kind": "Job",
                "name": name,
                "namespace": "ns",
                "uid": format!("{name}-uid"),
            })
        ).collect::<Vec<_>>(),
    })
}

fn plan(cron_job: &CronJob, jobs: &[Arc<Job>], now: &str) -> Plan {
    reconcile(cron_job, jobs, &BTreeSet::new(), &settings(), at(now))
}

fn collect_reasons(plan: &Plan) -> Vec<&'static str> {
    let written = plan.stages.iter().flat_map(|stage| match stage {
        Stage::WriteStatus { events, .. } => events.as_slice(),
        _ => &[],
    });
    plan.events.iter().chain(written).map(|event| event.reason).collect()
}

fn find_start(plan: &Plan) -> Option<&ScheduledRun> {
    plan.stages.iter().find_map(|stage| match stage {
        Stage::Start(start) => Some(start.as_ref()),
        _ => None,
    })
}

fn collect_deleted_jobs(plan: &Plan) -> Vec<&str> {
    let jobs = plan.stages.iter().filter_map(|stage| match stage {
        Stage::DeleteJobs(jobs) | Stage::DeleteHistory(jobs) => Some(jobs),
        _ => None,
    });
    jobs.flatten().map(|job| job.name.as_str()).collect()
}

#[test]
fn creates_job_at_scheduled_time() {
    let cron = cron_job("*/5 * * * *", json!({}), json!({}));
    let early = plan(&cron, &[], "12:04:59.999");
    assert_eq!((early.stages.len(), early.requeue_at), (0, Some(at("12:05:00.1"))));
    let due = plan(&cron, &[], "12:05:00.1");
    let ScheduledRun { job, planned, status } = find_start(&due).unwrap();
    assert_eq!(
        (due.stages.len(), due.events.len(), due.requeue_at),
        (1, 0, Some(at("12:10:00.1")))
    );
    assert_eq!(*planned, at("12:05:00"));
    let minutes = at("12:05:00").as_second() / 60;
    assert_eq!(
        serde_json::to_value(job).unwrap(),
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {
                "name": format!("hello-{minutes}"),
                "namespace": "ns",
                "labels": {"a": "b"},
                "annotations": {"c": "d", SCHEDULED_TIMESTAMP: "2026-11-23T12:05:00Z"},
                "ownerReferences": [{
                    "apiVersion": "batch/v1",
                    "kind": "CronJob",
                    "name": "hello",
                    "uid": "cron-uid",
                    "controller": true,
                    "blockOwnerDeletion": true,
                }],
            },
            "spec": {
                "backoffLimit": 2,
                "template": {
                    "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "x"}]},
                },
            },
        })
    );
    let stored: Job = Job { metadata: ServerMetadata::for_job(job), ..job.clone() };
    let after = with_started_job(status, &stored, *planned);
    assert_eq!(
        serde_json::to_value(&after).unwrap(),
        json!({
            "active": [{
                "apiVersion": "batch/v1",
                "kind": "Job",
                "namespace": "ns",
                "name": format!("hello-{minutes}"),
                "uid": "job-uid",
                "resourceVersion": "9",
            }],
            "lastScheduleTime": "2026-11-23T12:05:00Z",
        })
    );
}

/// Fills in the metadata that the API server sets on creation.
struct ServerMetadata;

impl ServerMetadata {
    fn for_job(job: &Job) -> k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta {
        let mut meta = job.metadata.clone();
        meta.uid = Some("job-uid".into());
        meta.resource_version = Some("9".into());
        meta
    }
}

/// Worked case 18.
#[test]
fn starts_one_job_after_two_hours_of_downtime() {
    let cron = cron_job("*/5 * * * *", json!({}), json!({"lastScheduleTime": at("12:00:00")}));
    let catch_up = plan(&cron, &[], "14:02:30");
    let ScheduledRun { job, planned, .. } = find_start(&catch_up).unwrap();
    assert_eq!((catch_up.stages.len(), *planned), (1, at("14:00:00")));
    assert_eq!(
        job.metadata.name.as_deref().unwrap(),
        format!("hello-{}", at("14:00:00").as_second() / 60)
    );
    assert_eq!(collect_reasons(&catch_up), Vec::<&str>::new());
    // More than 100 missed runs cause a warning, but the latest one still starts.
    let catch_up = plan(
        &cron_job("* * * * *", json!({}), json!({"lastScheduleTime": at("12:00:00")})),
        &[],
        "14:02:30",
    );
    assert_eq!(
        (find_start(&catch_up).unwrap().planned, collect_reasons(&catch_up)),
        (at("14:02:00"), vec!["TooManyMissedTimes"])
    );
}

#[test]
fn names_and_annotations() {
    for (schedule, overrides, now, name, annotation) in [
        (
            "0 * * * *",
            json!({"timeZone": "Asia/Kolkata"}),
            "12:45:00",
            "hello-29923950",
            "2026-11-23T18:00:00+05:30",
        ),
        (
            "0 * * * *",
            json!({"timeZone": "America/New_York"}),
            "13:00:01",
            "hello-29923980",
            "2026-11-23T08:00:00-05:00",
        ),
        (
            "0 * * * *",
            json!({"timeZone": "Europe/London"}),
            "13:00:01",
            "hello-29923980",
            "2026-11-23T13:00:00Z",
        ),
        ("@every 90s", json!({}), "12:02:00", "hello-29923921", "2026-11-23T12:01:30Z"),
        // Runs within the same minute need distinct names.
        ("@every 5s", json!({}), "12:00:06", "hello-1795435205", "2026-11-23T12:00:05Z"),
        // An inline zone applies to the schedule, but the annotation is formatted in
        // `spec.timeZone`.
        (
            "TZ=Asia/Kolkata 0 18 * * *",
            json!({}),
            "12:45:00",
            "hello-29923950",
            "2026-11-23T12:30:00Z",
        ),
    ] {
        let plan = plan(&cron_job(schedule, overrides, json!({})), &[], now);
        let job = &find_start(&plan).unwrap().job;
        assert_eq!(job.metadata.name.as_deref(), Some(name), "{schedule}");
        assert_eq!(
            job.metadata.annotations.as_ref().unwrap()[SCHEDULED_TIMESTAMP],
            annotation,
            "{schedule}"
        );
        let expected: &[&str] =
            if schedule.starts_with("TZ") { &["UnsupportedSchedule"] } else { &[] };
        assert_eq!(collect_reasons(&plan), expected);
    }
}

#[test]
fn defaults_to_local_time_zone() {
    let settings = Settings { local_zone: cron::find_zone("Asia/Kolkata").unwrap() };
    let cron = cron_job("0 18 * * *", json!({}), json!({}));
    let plan = reconcile(&cron, &[], &BTreeSet::new(), &settings, at("12:45:00"));
    assert_eq!(find_start(&plan).unwrap().planned, at("12:30:00"));
    assert_eq!(
        find_start(&plan).unwrap().job.metadata.annotations.as_ref().unwrap()[SCHEDULED_TIMESTAMP],
        "2026-11-23T12:30:00Z"
    );
}

#[test]
fn concurrency_policies() {
    let running = job("hello-1", Some("12:00:00"), None);
    for (policy, started, replaced, expected_reasons) in [
        ("Allow", true, &[][..], &[][..]),
        ("Forbid", false, &[], &["JobAlreadyActive"]),
        ("Replace", true, &["hello-1"], &[]),
    ] {
        let cron = cron_job(
            "*/5 * * * *",
            json!({"concurrencyPolicy": policy}),
            status_with_active(&["hello-1"]),
        );
        let plan = plan(&cron, std::slice::from_ref(&running), "12:05:00.1");
        assert_eq!(
            (find_start(&plan).is_some(), collect_deleted_jobs(&plan), collect_reasons(&plan)),
            (started, replaced.to_vec(), expected_reasons.to_vec()),
            "{policy}"
        );
        assert_eq!(plan.requeue_at, Some(at("12:10:00.1")));
        let remaining =
            find_start(&plan).map(|start| start.status.active.clone().unwrap_or_default().len());
        assert_eq!(
            remaining,
            match policy {
                "Allow" => Some(1),
                "Replace" => Some(0),
                _ => None,
            }
        );
    }
    // The latest missed run starts once the active Job finishes.
    let cron = cron_job(
        "*/5 * * * *",
        json!({"concurrencyPolicy": "Forbid"}),
        status_with_active(&["hello-1"]),
    );
    let ended = plan(
        &cron,
        &[job("hello-1", Some("12:00:00"), Some(("Complete", "12:17:00")))],
        "12:17:01",
    );
    assert_eq!(
        (find_start(&ended).unwrap().planned, collect_reasons(&ended)),
        (at("12:15:00"), vec!["SawCompletedJob"])
    );
    // The run is skipped if its starting deadline has passed.
    let mut strict = cron.clone();
    strict.spec.starting_deadline_seconds = Some(60);
    let ended = plan(
        &strict,
        &[job("hello-1", Some("12:00:00"), Some(("Complete", "12:17:00")))],
        "12:17:01",
    );
    assert_eq!(
        (find_start(&ended).is_some(), collect_reasons(&ended)),
        (false, vec!["MissSchedule", "SawCompletedJob"])
    );
    assert_eq!(
        ended.events[0].message,
        "Missed scheduled time to start a job: Mon, 23 Nov 2026 12:15:00 +0000"
    );
}

/// A replaced Job held by a finalizer is neither active nor reported as unexpected.
#[test]
fn replaced_job_is_not_active() {
    let mut old = job("hello-29923920", Some("12:00:00"), None);
    let terminating = Arc::make_mut(&mut old);
    terminating.metadata.deletion_timestamp = Some(Time(at("12:05:00")));
    terminating.metadata.annotations =
        Some([(SCHEDULED_TIMESTAMP.to_owned(), "2026-11-23T12:00:00Z".to_owned())].into());
    for (policy, active) in [("Replace", 1), ("Allow", 2)] {
        let status = status_with_active(&["hello-2"]);
        let result = plan(
            &cron_job("*/5 * * * *", json!({"concurrencyPolicy": policy}), status),
            &[old.clone(), job("hello-2", Some("12:05:00"), None)],
            "12:05:01",
        );
        let written = result.stages.iter().find_map(|stage| match stage {
            Stage::WriteStatus { status, .. } => Some(status),
            _ => None,
        });
        let start = find_start(&result).map(|start| &start.status);
        let listed =
            written.or(start).and_then(|status| status.active.as_ref()).map_or(1, Vec::len);
        assert_eq!(listed, active, "{policy}: {result:?}");
        assert!(!collect_reasons(&result).contains(&"UnexpectedJob"), "{result:?}");
    }
}

#[test]
fn suspended_or_invalid_schedule_starts_nothing() {
    for (schedule, overrides, expected_reasons, message) in [
        ("*/5 * * * *", json!({"suspend": true}), "", ""),
        (
            "*/5 * * * *",
            json!({"timeZone": "Mars/Base"}),
            "UnknownTimeZone",
            "invalid timeZone: \"Mars/Base\": unknown time zone Mars/Base",
        ),
        (
            "*/5 * * *",
            json!({}),
            "UnparseableSchedule",
            "unparseable schedule: \"*/5 * * *\" : expected exactly 5 fields",
        ),
        (
            "0 0 31 2 *",
            json!({}),
            "InvalidSchedule",
            "invalid schedule: 0 0 31 2 * : time difference between two schedules is less than 1 \
             second",
        ),
    ] {
        let result = plan(&cron_job(schedule, overrides, json!({})), &[], "12:20:00");
        assert_eq!((result.stages.len(), result.requeue_at), (0, None), "{schedule}");
        assert_eq!(
            collect_reasons(&result),
            if expected_reasons.is_empty() { vec![] } else { vec![expected_reasons] }
        );
        assert!(
            result.events.iter().all(|event| event.warning && event.message.starts_with(message)),
            "{:?}",
            result.events
        );
    }
}

#[test]
fn resuming_starts_the_latest_missed_run() {
    let mut cron = cron_job(
        "*/5 * * * *",
        json!({"suspend": true}),
        json!({"lastScheduleTime": at("12:00:00")}),
    );
    assert_eq!(plan(&cron, &[], "12:33:00").stages.len(), 0);
    cron.spec.suspend = Some(false);
    assert_eq!(find_start(&plan(&cron, &[], "12:33:00")).unwrap().planned, at("12:30:00"));
    cron.spec.starting_deadline_seconds = Some(60);
    assert!(find_start(&plan(&cron, &[], "12:33:00")).is_none());
}

#[test]
fn terminating_cron_job_only_writes_status() {
    let mut cron = cron_job("*/5 * * * *", json!({}), status_with_active(&["hello-1"]));
    cron.metadata.deletion_timestamp = Some(Time(at("12:01:00")));
    let plan =
        plan(&cron, &[job("hello-1", Some("12:00:00"), Some(("Failed", "12:03:00")))], "12:05:01");
    assert!(
        matches!(&plan.stages[..], [Stage::WriteStatus { status, .. }] if status.active.is_none()),
        "{plan:?}"
    );
    assert_eq!(plan.requeue_at, None);
}

#[test]
fn job_outcomes_update_status_and_emit_events() {
    let jobs = [
        job("done", Some("12:00:00"), Some(("Complete", "12:02:00"))),
        job("later", Some("12:00:00"), Some(("Complete", "12:03:00"))),
        job("bad", Some("12:00:00"), Some(("Failed", "12:02:00"))),
        job("running", Some("12:00:00"), None),
        job("strange", Some("12:00:00"), None),
    ];
    let cron = cron_job(
        "0 0 * * *",
        json!({}),
        status_with_active(&["done", "bad", "running", "vanished", "unseen"]),
    );
    assert!(has_unlisted_job(&cron, &jobs));
    assert_eq!(
        find_uncached_active_jobs(&cron, &jobs)
            .iter()
            .map(|entry| entry.name.as_deref().unwrap())
            .collect::<Vec<_>>(),
        ["vanished", "unseen"]
    );
    let gone = BTreeSet::from(["vanished-uid".to_owned()]);
    let plan = reconcile(&cron, &jobs, &gone, &settings(), at("12:05:00"));
    let [Stage::WriteStatus { status, events }] = &plan.stages[..] else { panic!("{plan:?}") };
    let remaining: Vec<_> =
        status.active.iter().flatten().map(|entry| entry.name.as_deref().unwrap()).collect();
    assert_eq!(
        (remaining, status.last_successful_time.clone()),
        (vec!["running", "unseen"], Some(Time(at("12:03:00"))))
    );
    assert_eq!(
        events.iter().map(|event| event.message.as_str()).collect::<Vec<_>>(),
        [
            "Saw completed job: bad, condition: Failed",
            "Saw completed job: done, condition: Complete",
            "Active job went missing: vanished"
        ]
    );
    assert!(events.iter().all(|event| !event.warning));
    let unexpected = Event::warning(
        "UnexpectedJob",
        "Saw a job that the controller did not create or forgot: strange",
    );
    assert_eq!(plan.events, [unexpected]);
    // `lastSuccessfulTime` never moves backwards.
    let mut later = cron.clone();
    later.status.as_mut().unwrap().last_successful_time = Some(Time(at("12:04:00")));
    let plan = reconcile(&later, &jobs, &gone, &settings(), at("12:05:00"));
    assert!(matches!(
        &plan.stages[0],
        Stage::WriteStatus { status, .. } if status.last_successful_time == Some(
            Time(at("12:04:00"))
        )
    ));
}

#[test]
fn ignores_jobs_it_does_not_control() {
    let mut other = Job::clone(&job("other", None, None));
    other.metadata.owner_references.as_mut().unwrap()[0].uid = "another-uid".into();
    let mut owned = Job::clone(&job("owned", None, None));
    owned.metadata.owner_references.as_mut().unwrap()[0].controller = None;
    let mut elsewhere = Job::clone(&job("elsewhere", None, None));
    elsewhere.metadata.namespace = Some("other".into());
    let jobs = [Arc::new(other), Arc::new(owned), Arc::new(elsewhere)];
    let cron = cron_job("0 0 * * *", json!({}), json!({}));
    assert!(!has_unlisted_job(&cron, &jobs));
    assert_eq!(plan(&cron, &jobs, "12:05:00").events, []);
}

#[test]
fn history_limits() {
    let ended = |name: &str, started: Option<&str>, condition| {
        job(name, started, Some((condition, "12:30:00")))
    };
    let jobs = [
        ended("e", None, "Complete"),
        ended("d", Some("12:03:00"), "Complete"),
        ended("c", Some("12:01:00"), "Complete"),
        ended("b", Some("12:02:00"), "Complete"),
        ended("a", Some("12:02:00"), "Complete"),
        ended("y", Some("12:05:00"), "Failed"),
        ended("x", Some("12:04:00"), "Failed"),
        job("running", Some("12:00:00"), None),
    ];
    for (successful, failed, expected) in [
        (json!(3), json!(1), vec!["c", "a", "x"]),
        (json!(0), json!(0), vec!["c", "a", "b", "d", "e", "x", "y"]),
        (json!(1), json!(9), vec!["c", "a", "b", "d"]),
        (Value::Null, Value::Null, vec![]),
    ] {
        let limits =
            json!({"successfulJobsHistoryLimit": successful, "failedJobsHistoryLimit": failed});
        let result = plan(
            &cron_job("0 0 * * *", limits, status_with_active(&["running"])),
            &jobs,
            "12:31:00",
        );
        assert_eq!(collect_deleted_jobs(&result), expected);
    }
    // A terminating Job is not deleted again.
    let mut terminating = Job::clone(&jobs[2]);
    terminating.metadata.deletion_timestamp = Some(Time(at("12:30:30")));
    let result = plan(
        &cron_job("0 0 * * *", json!({"successfulJobsHistoryLimit": 0}), json!({})),
        &[Arc::new(terminating)],
        "12:31:00",
    );
    assert_eq!(collect_deleted_jobs(&result), Vec::<&str>::new());
}

#[test]
fn records_job_created_before_crash() {
    let name = format!("hello-{}", at("12:05:00").as_second() / 60);
    let cron = cron_job(
        "*/5 * * * *",
        json!({"successfulJobsHistoryLimit": 0, "concurrencyPolicy": "Forbid"}),
        json!({}),
    );
    let created_job = |ended| {
        let mut job = Job::clone(&job(&name, Some("12:05:00"), ended));
        job.metadata.annotations =
            Some([(SCHEDULED_TIMESTAMP.to_owned(), "2026-11-23T13:05:00+01:00".to_owned())].into());
        Arc::new(job)
    };
    // The Job is still running, possibly past the next scheduled time.
    let result = plan(&cron, &[created_job(None)], "12:16:00");
    assert_eq!(collect_reasons(&result), ["JobAlreadyActive"]);
    let early = plan(&cron, &[created_job(None)], "12:06:00");
    assert_eq!((&early.stages, collect_reasons(&early)), (&result.stages, vec![]));
    let [Stage::WriteStatus { status, .. }] = &result.stages[..] else { panic!("{result:?}") };
    assert_eq!(status.last_schedule_time, Some(Time(at("12:05:00"))));
    assert_eq!(status.active.as_ref().unwrap()[0].name.as_ref(), Some(&name));
    // The Job has finished. It must be recorded in the status before history cleanup deletes it.
    let result = plan(&cron, &[created_job(Some(("Complete", "12:05:09")))], "12:06:00");
    let [Stage::WriteStatus { status, .. }, Stage::DeleteHistory(_)] = &result.stages[..] else {
        panic!("{result:?}")
    };
    assert_eq!(
        (status.last_schedule_time.clone(), status.active.clone()),
        (Some(Time(at("12:05:00"))), None)
    );
}

#[test]
fn an_edited_schedule_counts_from_the_edit() {
    // Edited at 12:30:00: (schedule, last run, now, run that starts)
    for (schedule, last, now, expected) in [
        ("10 12 * * *", None, "12:31:00", None),
        ("10 12 * * *", Some("12:05:00"), "12:31:00", None),
        ("30 12 * * *", None, "12:30:00.9", None),
        ("40 12 * * *", None, "15:00:00", Some("12:40:00")),
        ("40 12 * * *", Some("12:40:00"), "15:00:00", None),
        ("@every 20m", None, "12:49:59", None),
        ("@every 20m", None, "12:50:00", Some("12:50:00")),
    ] {
        let mut cron = cron_job(schedule, json!({}), json!({"lastScheduleTime": last.map(at)}));
        cron.metadata.annotations =
            Some([(SCHEDULE_CHANGED_AT.to_owned(), at("12:30:00").to_string())].into());
        assert_eq!(
            find_start(&plan(&cron, &[], now)).map(|start| start.planned),
            expected.map(at),
            "{schedule} at {now}"
        );
        if expected.is_none() {
            cron.spec.starting_deadline_seconds = Some(10);
            assert_eq!(plan(&cron, &[], now).events, [], "a time before the edit was not missed");
        }
    }
}

#[test]
fn a_standalone_controller_dates_edits_itself() {
    let mut created = cron_job("0 0 * * *", json!({"timeZone": "Asia/Tokyo"}), json!({}));
    created.metadata.generation = Some(1);
    let recorded = edit::record(created, at("12:00:01"));
    assert_eq!((edit::is_recorded(&recorded), edit::changed_at(&recorded)), (true, None));
    let date = |change: fn(&mut CronJob)| {
        let entry =
            |field: &str, time| json!({"time": at(time), "fieldsV1": {"f:spec": {field: {}}}});
        let mut cron = recorded.clone();
        cron.metadata.generation = Some(3);
        cron.metadata.managed_fields = serde_json::from_value(json!([
            entry("f:schedule", "12:30:00"),
            entry("f:suspend", "12:40:00")
        ]))
        .unwrap();
        change(&mut cron);
        let cron = edit::record(cron, at("13:00:00"));
        assert!(edit::is_recorded(&cron));
        edit::changed_at(&cron)
    };
    assert_eq!(date(|cron| cron.spec.suspend = Some(true)), None);
    assert_eq!(date(|cron| cron.spec.schedule = "@hourly".into()), Some(at("12:30:00")));
    assert_eq!(date(|cron| cron.metadata.annotations = None), Some(at("12:30:00")));
    assert_eq!(date(|cron| cron.spec.time_zone = None), Some(at("13:00:00")));
    assert_eq!(
        date(|cron| (cron.spec.schedule, cron.metadata.managed_fields) = ("@hourly".into(), None)),
        Some(at("13:00:00"))
    );
}

#[test]
fn an_edit_to_an_unparseable_schedule_is_reported() {
    let [valid, invalid] =
        ["0 0 * * *", "x"].map(|schedule| cron_job(schedule, json!({}), json!({})));
    let expected =
        Event::warning("UnParseableCronJobSchedule", "unparseable schedule for cronjob: x");
    assert_eq!(edit::warn_if_unparseable(&valid, &invalid), Some(expected));
    assert_eq!(edit::warn_if_unparseable(&invalid, &invalid), None);
    assert_eq!(edit::warn_if_unparseable(&invalid, &valid), None);
}

#[test]
fn names_of_frequent_indexed_jobs_fit_hostnames() {
    for (length, completions, suffix) in [
        (50, 10, "1795435210"),
        (50, 11, "6b042aca"),
        (52, 2, "6b042aca"),
        (48, 100_000, "6b042aca"),
    ] {
        let template = json!({
            "spec": {"completionMode": "Indexed", "completions": completions, "template": {}},
        });
        let mut cron = cron_job("@every 10s", json!({"jobTemplate": template}), json!({}));
        cron.metadata.name = Some("n".repeat(length));
        let plan = plan(&cron, &[], "12:00:11");
        let job = &find_start(&plan).unwrap().job;
        assert_eq!(job.metadata.name, Some(format!("{}-{suffix}", "n".repeat(length))));
        assert_eq!(
            child::parse_scheduled_time(&cron, job),
            Some(at("12:00:10")),
            "it is recognised after a crash"
        );
    }
}

#[test]
fn warns_if_a_job_without_progress_holds_up_a_run() {
    let forbid = json!({"concurrencyPolicy": "Forbid"});
    let cron = cron_job("*/5 * * * *", forbid, status_with_active(&["hello-1"]));
    for (ready, succeeded, warns) in [(0, None, true), (1, None, false), (0, Some(1), false)] {
        let mut active = job("hello-1", Some("12:00:00"), None);
        let status = Arc::make_mut(&mut active).status.as_mut().unwrap();
        status.ready = Some(ready);
        status.succeeded = succeeded;
        let reasons = collect_reasons(&plan(&cron, &[active], "12:06:00"));
        assert_eq!(reasons.contains(&"BlockedByUnreadyJob"), warns);
    }
}
