//! Runs and Events around clock changes, under both daylight saving policies (spec/jobs.md 7.2).
#![allow(clippy::unwrap_used)]

use piecework_api::cron::annotations::DAYLIGHT_SAVING;
use serde_json::json;

use super::{
    scenario_tests::{cron_job, settings},
    *,
};

/// Follows the controller's timer for a day from `from`. Lists runs and Events with their UTC
/// times.
fn follow(schedule: &str, zone: &str, policy: &str, from: &str) -> Vec<String> {
    let mut now: Timestamp = format!("2026-{from}:00Z").parse().unwrap();
    let end = now + SignedDuration::from_hours(24);
    let mut cron = cron_job(schedule, json!({"timeZone": zone}), json!({"lastScheduleTime": now}));
    cron.metadata.annotations = Some([(DAYLIGHT_SAVING.to_owned(), policy.to_owned())].into());
    let mut log = Vec::new();
    let mut published = BTreeSet::new();
    while now < end {
        let plan = reconcile(&cron, &[], &BTreeSet::new(), &settings(), now);
        for event in plan.events.iter().filter(|event| published.insert(event.message.clone())) {
            log.push(format!(
                "{} {}",
                now.strftime("%H:%M"),
                event.reason.trim_start_matches("DaylightSaving")
            ));
        }
        if let Some(Stage::Start(start)) = plan.stages.last() {
            log.push(format!("{} run", start.planned.strftime("%H:%M")));
            child::advance_schedule_time(cron.status.as_mut().unwrap(), start.planned);
        }
        now = plan.requeue_at.unwrap();
    }
    log
}

#[test]
fn fixed_hours_around_a_clock_change() {
    let berlin = "Europe/Berlin";
    let spring = "03-28T12:00";
    let autumn = "10-24T12:00";
    for (schedule, zone, from, wall_clock, once_a_day) in [
        ("30 2 * * *", berlin, spring, "01:00 Skipped", "01:00 Adjusted, 01:00 run"),
        ("*/15 2 * * *", berlin, spring, "01:00 Skipped", "01:00 Adjusted, 01:00 run"),
        ("0 2,3 * * *", berlin, spring, "01:00 Skipped, 01:00 run", "01:00 Adjusted, 01:00 run"),
        ("0 3 * * *", berlin, spring, "01:00 run", "01:00 run"),
        ("30 2 * * MON", berlin, spring, "", ""),
        (
            "30 2 * * *",
            berlin,
            autumn,
            "00:30 run, 01:30 Repeated, 01:30 run",
            "00:30 run, 01:30 Adjusted",
        ),
        ("0 3 * * *", berlin, autumn, "02:00 run", "02:00 run"),
        (
            "0,59 2 * * *",
            berlin,
            autumn,
            "00:00 run, 00:59 run, 01:00 Repeated, 01:00 run, 01:59 Repeated, 01:59 run",
            "00:00 run, 00:59 run, 01:00 Adjusted",
        ),
        // Changes at midnight, and by half an hour.
        ("@daily", "America/Santiago", "09-05T12:00", "04:00 Skipped", "04:00 Adjusted, 04:00 run"),
        (
            "30 23 * * *",
            "America/Santiago",
            "04-04T12:00",
            "02:30 run, 03:30 Repeated, 03:30 run",
            "02:30 run, 03:30 Adjusted",
        ),
        (
            "15 2 * * *",
            "Australia/Lord_Howe",
            "10-03T00:00",
            "15:30 Skipped",
            "15:30 Adjusted, 15:30 run",
        ),
        (
            "45 1 * * *",
            "Australia/Lord_Howe",
            "04-04T00:00",
            "14:45 run, 15:15 Repeated, 15:15 run",
            "14:45 run, 15:15 Adjusted",
        ),
    ] {
        let actual = ["wall-clock", "once-a-day"]
            .map(|policy| follow(schedule, zone, policy, from).join(", "));
        assert_eq!(actual, [wall_clock, once_a_day], "{schedule} in {zone} from {from}");
    }
}

#[test]
fn a_time_that_is_skipped_during_downtime_is_reported_or_runs() {
    let now: Timestamp = "2026-03-29T12:00:00Z".parse().unwrap();
    for (policy, reason, run) in [
        ("wall-clock", "DaylightSavingSkipped", None),
        ("once-a-day", "DaylightSavingAdjusted", Some("2026-03-29T01:00:00Z")),
    ] {
        let status = json!({"lastScheduleTime": "2026-03-28T01:30:00Z"});
        let mut cron = cron_job("30 2 * * *", json!({"timeZone": "Europe/Berlin"}), status);
        cron.metadata.annotations = Some([(DAYLIGHT_SAVING.to_owned(), policy.to_owned())].into());
        let plan = reconcile(&cron, &[], &BTreeSet::new(), &settings(), now);
        let event = plan.events.iter().find(|event| event.reason == reason).unwrap();
        assert!(event.message.contains("2026-03-29 02:30 (Europe/Berlin)"), "{}", event.message);
        let started = match plan.stages.last() {
            Some(Stage::Start(start)) => Some(start.planned.to_string()),
            _ => None,
        };
        assert_eq!(started.as_deref(), run, "{policy}");
    }
}

#[test]
fn hourly_schedules_and_intervals_are_unaffected() {
    for (schedule, runs) in [("30 * * * *", 24), ("@every 1h", 23)] {
        for from in ["03-28T12:00", "10-24T12:00"] {
            let [wall_clock, once_a_day] = ["wall-clock", "once-a-day"]
                .map(|policy| follow(schedule, "Europe/Berlin", policy, from));
            assert_eq!(
                (wall_clock.len(), &wall_clock),
                (runs, &once_a_day),
                "{schedule} from {from}"
            );
        }
    }
}

#[test]
fn an_invalid_policy_is_reported_and_stops_no_run() {
    assert_eq!(
        follow("0 3 * * *", "Etc/UTC", "yes", "01-01T00:00"),
        ["00:00 InvalidDaylightSaving", "03:00 run"]
    );
}
