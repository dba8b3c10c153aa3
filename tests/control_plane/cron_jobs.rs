//! CronJobs through kubectl, on a server whose clock the test sets: schedule edits, daylight saving
//! changes and Job names (spec/jobs.md 7). No containers run.

use std::{fs, os::unix::fs::symlink, path::PathBuf, process::Command};

use jiff::Timestamp;
use piecework_fixture::{Kubectl, Server, binary_path, newest_kubectl};
use piecework_harness::{host_test, smoke_test};

/// A data directory and the wall clock of the servers that run on it.
struct FakeClockHost {
    directory: tempfile::TempDir,
    clock_library: PathBuf,
}

impl FakeClockHost {
    fn new(time: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let host = FakeClockHost {
            clock_library: piecework_crash::faults::build_library(directory.path()).unwrap(),
            directory,
        };
        host.set_clock(time);
        host
    }

    #[allow(clippy::disallowed_methods)] // The library takes an offset from the real time.
    fn set_clock(&self, time: &str) {
        let offset = time.parse::<Timestamp>().unwrap().as_second() - Timestamp::now().as_second();
        let [next, clock] = ["next", "clock"].map(|name| self.directory.path().join(name));
        symlink(offset.to_string(), &next).unwrap();
        fs::rename(next, clock).unwrap();
    }

    /// Sets the clock and wakes all CronJobs. The controller would take 30 s to notice the jump.
    fn advance_clock(&self, k: &Kubectl, time: &str) {
        self.set_clock(time);
        k.ok(&["annotate", "cronjobs", "--all", "--overwrite", &format!("woken-at={time}")]);
    }

    fn start_server(&self, arguments: &[&str]) -> (Server, Kubectl) {
        let directory = self.directory.path();
        let mut command = Command::new(binary_path());
        command
            .arg("server")
            .env("LD_PRELOAD", &self.clock_library)
            .env("PIECEWORK_CLOCK", directory.join("clock"))
            .env("TZ", "UTC");
        let server = Server::launch(
            command,
            &directory.join("data"),
            "127.0.0.1:0",
            &[&["--no-agent"], arguments].concat(),
        );
        let k = Kubectl::new(&newest_kubectl(), &server, "default");
        // kubectl has the real time, at which the server's certificate may not be valid.
        k.ok(&[
            "config",
            "set-cluster",
            &k.config_jsonpath("{.clusters[0].name}"),
            "--insecure-skip-tls-verify",
        ]);
        (server, k)
    }
}

/// Waits for an Event of a CronJob and returns its message.
fn wait_for_event(k: &Kubectl, cron_job: &str, reason: &str) -> String {
    let selector = format!("--field-selector=involvedObject.name={cron_job},reason={reason}");
    k.watch_until(&["events", &selector], "{.message}", |line| !line.is_empty())
        .unwrap_or_else(|| panic!("{cron_job} has no {reason} Event"))
}

fn wait_for_run(k: &Kubectl, cron_job: &str, time: &str) {
    k.wait(
        &format!("jsonpath={{.status.lastScheduleTime}}={time}"),
        &format!("cronjob/{cron_job}"),
    );
}

/// Returns the scheduled times of a CronJob's Jobs, oldest first.
fn list_runs(k: &Kubectl, cron_job: &str) -> String {
    let jobs = format!(".items[?(@.metadata.ownerReferences[0].name=='{cron_job}')]");
    k.jsonpath(
        &["jobs"],
        &format!(
            r"{{{jobs}.metadata.annotations.batch\.kubernetes\.io/cronjob-scheduled-timestamp}}"
        ),
    )
}

#[host_test(Program("cc"))]
fn an_edited_schedule_never_fires_for_a_time_before_the_edit() {
    // Both edits move the daily run to 13:00 UTC, an hour before they are made.
    let edits = [
        ("schedule", r#"{"spec":{"schedule":"0 13 * * *"}}"#, "2026-01-11T13:00:00Z"),
        ("zone", r#"{"spec":{"timeZone":"Asia/Tokyo"}}"#, "2026-01-11T22:00:00+09:00"),
    ];
    let host = FakeClockHost::new("2026-01-10T12:00:00Z");
    // Without a controller, only the API server can record the time of the edits.
    let (mut server, k) = host.start_server(&["--no-controllers"]);
    for (name, schedule) in
        [("schedule", "0 0 1 6 *"), ("zone", "0 22 * * *"), ("unchanged", "0 13 * * *")]
    {
        k.ok(&["create", "cronjob", name, "--image=busybox", "--schedule", schedule]);
    }
    host.set_clock("2026-01-10T14:00:00Z");
    for (name, patch, _) in edits {
        k.ok(&["patch", "cronjob", name, "-p", patch]);
    }
    k.ok(&["label", "cronjobs", "--all", "a=b"]);
    server.kill();
    let (mut server, k) = host.start_server(&[]);
    wait_for_run(&k, "unchanged", "2026-01-10T13:00:00Z");
    for (name, ..) in edits {
        // This Event proves that the controller has synced the CronJob on the day of the edit.
        k.ok(&["create", "job", name, &format!("--from=cronjob/{name}")]);
        wait_for_event(&k, name, "UnexpectedJob");
    }
    host.advance_clock(&k, "2026-01-11T14:00:00Z");
    for (name, _, run) in edits {
        wait_for_run(&k, name, "2026-01-11T13:00:00Z");
        assert_eq!(list_runs(&k, name), run);
    }
    server.kill();
}

/// Creates `nightly` with the default policy and `once` with the annotation.
fn create_nightly_cron_jobs(k: &Kubectl) {
    let manifest = include_str!("../cases/cron-summer-time.yaml");
    k.apply(manifest);
    k.apply(&manifest.replace(
        "name: nightly",
        "name: once\n  annotations: {piecework.dev/daylight-saving: once-a-day}",
    ));
}

#[host_test(Program("cc"))]
fn a_repeated_time_runs_twice_with_an_event_or_once_by_annotation() {
    let host = FakeClockHost::new("2026-10-25T00:00:00Z");
    let (mut server, k) = host.start_server(&[]);
    create_nightly_cron_jobs(&k);
    host.advance_clock(&k, "2026-10-25T00:30:00Z");
    for name in ["nightly", "once"] {
        wait_for_run(&k, name, "2026-10-25T00:30:00Z");
    }
    server.kill();
    host.set_clock("2026-10-25T01:29:59Z");
    let (mut server, k) = host.start_server(&[]);
    assert!(
        wait_for_event(&k, "nightly", "DaylightSavingRepeated")
            .contains("2026-10-25 02:30 (Europe/Berlin)")
    );
    assert!(wait_for_event(&k, "once", "DaylightSavingAdjusted").starts_with("Not starting"));
    wait_for_run(&k, "nightly", "2026-10-25T01:30:00Z");
    assert_eq!(list_runs(&k, "nightly"), "2026-10-25T02:30:00+02:00 2026-10-25T02:30:00+01:00");
    assert_eq!(list_runs(&k, "once"), "2026-10-25T02:30:00+02:00");
    server.kill();
}

#[smoke_test(Program("cc"))]
fn a_frequent_indexed_cron_job_with_the_longest_name_gets_pods() {
    let host = FakeClockHost::new("2026-01-10T12:00:00Z");
    let (mut server, k) = host.start_server(&[]);
    k.apply(include_str!("../cases/cron-long-name.yaml"));
    host.advance_clock(&k, "2026-01-10T12:10:00Z");
    let hostname = k.watch_until(&["pods"], "{.spec.hostname}", |line| !line.is_empty()).unwrap();
    assert_eq!(hostname.len(), 63, "{hostname}");
    server.kill();
}
