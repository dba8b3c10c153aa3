//! The worked Job cases of spec/jobs.md, appendix C, with real containers.
//!
//! Tests synchronize with containers through a shared host directory instead of sleeping.

use std::{fs, path::Path};

use jiff::SignedDuration;
use libtest_mimic::Trial;
use piecework_fixture::{
    Kubectl, Server, import_busybox, job, newest_kubectl,
    objects::{get_job_conditions, get_object, list_job_pods, parse_time, terminated_state},
    suite, text, with_host_path,
};
use serde_json::Value;

/// A check receives a kubectl in its own namespace and a directory to mount at `/shared`.
type Check = fn(&Kubectl, &Path);

const CHECKS: &[(&str, Check)] = &[
    ("retries wait 10 then 20 seconds", retries_wait_10_then_20_seconds),
    ("work queue starts no pods after a success", work_queue_starts_no_pods_after_a_success),
    ("backoff limit applies per index", backoff_limit_applies_per_index),
    ("max failed indexes fails the job", max_failed_indexes_fails_the_job),
    ("policy failed replaces after termination", policy_failed_replaces_after_termination),
    (
        "policy terminating or failed replaces immediately",
        policy_terminating_or_failed_replaces_immediately,
    ),
    ("a resumed job keeps its failures", a_resumed_job_keeps_its_failures),
    ("pods are adopted and released", pods_are_adopted_and_released),
    ("an ignored disruption does not count", an_ignored_disruption_does_not_count),
    ("a disruption counts without a rule", a_disruption_counts_without_a_rule),
    ("externally managed job is not reconciled", externally_managed_job_is_not_reconciled),
    ("index reruns after scaling down and up", index_reruns_after_scaling_down_and_up),
    ("deleting finished pods changes no count", deleting_finished_pods_changes_no_count),
    ("missed schedules create one job", missed_schedules_create_one_job),
    ("quota limits pod creation", quota),
    ("exposes upstream metric names", metrics),
];

pub fn list_trials() -> Vec<Trial> {
    let checks = CHECKS.iter().map(|(name, check)| {
        let check = |k: &Kubectl| check(k, tempfile::tempdir().unwrap().path());
        (*name, check)
    });
    suite::build_trials("control_plane::job_scenarios", |_| Server::start(), checks)
}

/// Sets a Job's backoff to half a second.
fn with_short_backoff(manifest: &str) -> String {
    let annotations = "  annotations: {piecework.dev/backoff-base: 500ms, \
         piecework.dev/backoff-cap: 500ms}\nspec:\n";
    manifest.replacen("spec:\n", annotations, 1)
}

fn pod_name(pod: &Value) -> String {
    pod["metadata"]["name"].as_str().unwrap().to_owned()
}

fn count_or_zero(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Returns a Job's (active, succeeded, failed, terminating) counts.
fn get_pod_counts(k: &Kubectl, job: &str) -> (i64, i64, i64, i64) {
    let status = &get_object(k, &["job", job])["status"];
    (
        count_or_zero(&status["active"]),
        count_or_zero(&status["succeeded"]),
        count_or_zero(&status["failed"]),
        count_or_zero(&status["terminating"]),
    )
}

/// Worked case 2.
fn retries_wait_10_then_20_seconds(k: &Kubectl, _: &Path) {
    k.apply(&job("bad", "  backoffLimit: 2\n", "Never", "exit 3"));
    k.wait("condition=failed", "job/bad");
    let pods = list_job_pods(k, "bad");
    let retry_delay = |earlier: usize| {
        let end = parse_time(&terminated_state(&pods[earlier])["finishedAt"]);
        let next = parse_time(&pods[earlier + 1]["metadata"]["creationTimestamp"]);
        next.duration_since(end).as_secs()
    };
    assert_eq!(pods.len(), 3);
    // Timestamps have one-second resolution. The next delays would be 40 s and 80 s.
    assert!(
        (9..20).contains(&retry_delay(0)) && (19..40).contains(&retry_delay(1)),
        "{} {}",
        retry_delay(0),
        retry_delay(1)
    );
    assert_eq!(
        get_job_conditions(k, "bad"),
        [
            ("FailureTarget".into(), "BackoffLimitExceeded".into()),
            ("Failed".into(), "BackoffLimitExceeded".into())
        ]
    );
    assert_eq!(get_pod_counts(k, "bad"), (0, 0, 3, 0));
    assert!(get_object(k, &["job", "bad"])["status"]["completionTime"].is_null());
    assert!(
        pods.iter().all(
            |pod| pod["status"]["phase"] == "Failed" && pod["metadata"]["finalizers"].is_null()
        )
    );
    assert!(pods.iter().all(|pod| terminated_state(pod)["exitCode"] == 3));
}

/// Worked case 3.
fn work_queue_starts_no_pods_after_a_success(k: &Kubectl, shared: &Path) {
    let script = "mkdir /shared/first && exit 0; until test -e /shared/go; do sleep 0.1; done; \
         ! mkdir /shared/second";
    k.apply(&with_host_path(
        shared,
        "/shared",
        &job("queue", "  parallelism: 4\n  backoffLimit: 1\n", "Never", script),
    ));
    k.wait("jsonpath={.status.succeeded}=1", "job/queue");
    k.wait("jsonpath={.status.ready}=3", "job/queue");
    assert_eq!(get_pod_counts(k, "queue"), (3, 1, 0, 0));
    fs::write(shared.join("go"), "").unwrap();
    k.wait("condition=complete", "job/queue");
    assert_eq!(get_pod_counts(k, "queue"), (0, 3, 1, 0));
    assert_eq!(
        list_job_pods(k, "queue").len(),
        4,
        "no Pod is created or deleted after the first success"
    );
}

/// Worked case 5.
fn backoff_limit_applies_per_index(k: &Kubectl, _: &Path) {
    let spec = "  completions: 6\n  parallelism: 6\n  completionMode: Indexed\n  \
         backoffLimitPerIndex: 2\n";
    let script =
        "echo $JOB_COMPLETION_INDEX $(hostname); case $JOB_COMPLETION_INDEX in 0|3) exit 1;; esac";
    k.apply(&with_short_backoff(&job("indexed", spec, "Never", script)));
    k.wait("condition=failed", "job/indexed");
    let status = get_object(k, &["job", "indexed"])["status"].clone();
    assert_eq!(
        (&status["completedIndexes"], &status["failedIndexes"]),
        (&Value::from("1,2,4,5"), &Value::from("0,3"))
    );
    assert_eq!(get_pod_counts(k, "indexed"), (0, 4, 6, 0));
    assert_eq!(get_job_conditions(k, "indexed")[1], ("Failed".into(), "FailedIndexes".into()));
    let mut index_zero_pods =
        get_object(k, &["pods", "-l", "batch.kubernetes.io/job-completion-index=0"])["items"]
            .as_array()
            .unwrap()
            .clone();
    index_zero_pods
        .sort_by_key(|pod| terminated_state(pod)["startedAt"].as_str().unwrap().to_owned());
    let mut counts: Vec<&str> = index_zero_pods
        .iter()
        .map(|pod| {
            pod["metadata"]["annotations"]["batch.kubernetes.io/job-index-failure-count"]
                .as_str()
                .unwrap()
        })
        .collect();
    // Two starts may share a second.
    counts.sort_unstable();
    assert_eq!(counts, ["0", "1", "2"]);
    assert_eq!(
        k.ok(&["logs", "-l", "job-name=indexed,batch.kubernetes.io/job-completion-index=5"]),
        "5 indexed-5\n"
    );
}

/// Worked case 6.
fn max_failed_indexes_fails_the_job(k: &Kubectl, _: &Path) {
    let spec = "  completions: 8\n  parallelism: 1\n  completionMode: Indexed\n  \
         backoffLimitPerIndex: 0\n  maxFailedIndexes: 1\n";
    k.apply(&job("strict", spec, "Never", "exit 1"));
    k.wait("condition=failed", "job/strict");
    assert_eq!(list_job_pods(k, "strict").len(), 2);
    assert_eq!(get_object(k, &["job", "strict"])["status"]["failedIndexes"], "0,1");
    assert_eq!(get_pod_counts(k, "strict"), (0, 0, 2, 0));
    assert_eq!(
        get_job_conditions(k, "strict")[1],
        ("Failed".into(), "MaxFailedIndexesExceeded".into())
    );
}

/// Creates a Job and deletes its Pod, which keeps terminating until `go` exists and then fails.
/// Returns the Pod's name.
fn start_terminating_pod(k: &Kubectl, shared: &Path, policy: &str) -> String {
    let script = "trap 'until test -e /shared/go; do sleep 0.1; done; exit 1' TERM; while :; \
         do sleep 1 & wait $!; done";
    let manifest = job("slow", &format!("  podReplacementPolicy: {policy}\n"), "Never", script);
    k.apply(&with_host_path(
        shared,
        "/shared",
        &manifest.replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 100"),
    ));
    k.wait("jsonpath={.status.ready}=1", "job/slow");
    let pod = pod_name(&list_job_pods(k, "slow")[0]);
    k.ok(&["delete", "pod", &pod, "--wait=false"]);
    k.wait("jsonpath={.status.terminating}=1", "job/slow");
    pod
}

/// Worked case 9.
fn policy_failed_replaces_after_termination(k: &Kubectl, shared: &Path) {
    let first = start_terminating_pod(k, shared, "Failed");
    assert_eq!(get_pod_counts(k, "slow"), (0, 0, 0, 1));
    assert_eq!(list_job_pods(k, "slow").len(), 1, "the Pod must not be replaced yet");
    fs::write(shared.join("go"), "").unwrap();
    k.wait("jsonpath={.status.failed}=1", "job/slow");
    k.wait("jsonpath={.status.ready}=1", "job/slow");
    assert_eq!(get_pod_counts(k, "slow"), (1, 0, 1, 0));
    let replacements: Vec<String> =
        list_job_pods(k, "slow").iter().map(pod_name).filter(|pod| *pod != first).collect();
    assert_eq!(replacements.len(), 1);
    // Wait for the Pods, which need the shared directory to exit.
    k.ok(&["delete", "job", "slow", "--cascade=foreground"]);
}

/// Worked case 9.
fn policy_terminating_or_failed_replaces_immediately(k: &Kubectl, shared: &Path) {
    let first = start_terminating_pod(k, shared, "TerminatingOrFailed");
    // The replacement starts while the first Pod is still terminating.
    k.wait("jsonpath={.status.failed}=1", "job/slow");
    k.wait("jsonpath={.status.ready}=1", "job/slow");
    assert_eq!(get_pod_counts(k, "slow"), (1, 0, 1, 1));
    assert!(list_job_pods(k, "slow").iter().map(pod_name).any(|pod| pod == first));
    fs::write(shared.join("go"), "").unwrap();
    k.wait("jsonpath={.status.terminating}=0", "job/slow");
    assert_eq!(get_pod_counts(k, "slow"), (1, 0, 1, 0), "the Pod must not be counted twice");
    // Wait for the Pods, which need the shared directory to exit.
    k.ok(&["delete", "job", "slow", "--cascade=foreground"]);
}

/// Worked case 10.
fn a_resumed_job_keeps_its_failures(k: &Kubectl, shared: &Path) {
    let spec = "  parallelism: 3\n  completions: 6\n  activeDeadlineSeconds: 1000\n";
    let script = "mkdir /shared/first && exit 1; exec sleep 1000";
    k.apply(&with_host_path(
        shared,
        "/shared",
        &with_short_backoff(&job("held", spec, "Never", script)),
    ));
    k.wait("jsonpath={.status.failed}=1", "job/held");
    k.wait("jsonpath={.status.ready}=3", "job/held");
    let start_time = get_object(k, &["job", "held"])["status"]["startTime"].clone();
    k.ok(&["patch", "job", "held", "-p", r#"{"spec":{"suspend":true}}"#]);
    k.wait("jsonpath={.status.conditions[?(@.type==\"Suspended\")].status}=True", "job/held");
    k.wait("jsonpath={.status.terminating}=0", "job/held");
    assert_eq!(get_pod_counts(k, "held"), (0, 0, 1, 0));
    assert!(get_object(k, &["job", "held"])["status"]["startTime"].is_null());
    k.ok(&["patch", "job", "held", "-p", r#"{"spec":{"suspend":false}}"#]);
    k.wait("jsonpath={.status.ready}=3", "job/held");
    assert_eq!(get_pod_counts(k, "held"), (3, 0, 1, 0));
    let status = get_object(k, &["job", "held"])["status"].clone();
    assert!(parse_time(&status["startTime"]) >= parse_time(&start_time), "{status}");
    let condition = &status["conditions"][0];
    assert_eq!(
        (&condition["status"], &condition["reason"]),
        (&Value::from("False"), &Value::from("JobResumed"))
    );
    for reason in ["Suspended", "Resumed"] {
        let events = get_object(
            k,
            &["events", "--field-selector", &format!("reason={reason},involvedObject.name=held")],
        );
        assert_eq!(events["items"].as_array().unwrap().len(), 1, "{reason}");
    }
    k.ok(&["delete", "job", "held"]);
}

/// Worked case 11.
fn pods_are_adopted_and_released(k: &Kubectl, _: &Path) {
    k.apply(&job("keeper", "", "Never", "exec sleep 1000"));
    k.wait("jsonpath={.status.ready}=1", "job/keeper");
    let first = pod_name(&list_job_pods(k, "keeper")[0]);
    k.ok(&[
        "patch",
        "pod",
        &first,
        "--type=merge",
        "-p",
        r#"{"metadata":{"ownerReferences":null,"finalizers":null}}"#,
    ]);
    k.wait(
        "jsonpath={.metadata.ownerReferences[0].kind} {.metadata.finalizers[0]}=Job \
         batch.kubernetes.io/job-tracking",
        &format!("pod/{first}"),
    );
    assert_eq!(list_job_pods(k, "keeper").len(), 1);
    let label_removals = [
        "controller-uid-",
        "batch.kubernetes.io/controller-uid-",
        "job-name-",
        "batch.kubernetes.io/job-name-",
    ];
    k.ok(&[&["label", "pod", &first][..], &label_removals].concat());
    let selector = ["pods", &format!("--field-selector=metadata.name={first}")];
    let owners = "{range .metadata.ownerReferences[*]}{.kind}{end}|{.metadata.finalizers}";
    assert_eq!(k.watch_until(&selector, owners, |line| line == "|").as_deref(), Some("|"));
    k.wait("jsonpath={.status.ready}=1", "job/keeper");
    let replacements = list_job_pods(k, "keeper");
    assert!(
        replacements.len() == 1 && pod_name(&replacements[0]) != first,
        "the released Pod is replaced"
    );
    let released = get_object(k, &["pod", &first]);
    assert!(
        released["status"]["phase"] == "Running"
            && released["metadata"]["deletionTimestamp"].is_null(),
        "the released Pod keeps running"
    );
    k.ok(&["delete", "pod", &first]);
    k.ok(&["delete", "job", "keeper"]);
}

/// Marks the only Pod of the Job as disrupted and deletes it, as an eviction does.
fn disrupt(k: &Kubectl, job: &str) {
    k.wait("jsonpath={.status.ready}=1", &format!("job/{job}"));
    let pod = pod_name(&list_job_pods(k, job)[0]);
    let condition = r#"{"status":{"conditions":[{"type":"DisruptionTarget","status":"True","reason":"EvictionByEvictionAPI","message":"test"}]}}"#;
    k.ok(&["patch", "pod", &pod, "--subresource=status", "-p", condition]);
    k.ok(&["delete", "pod", &pod]);
}

const FIRST_POD_BLOCKS: &str = "mkdir /shared/first && exec sleep 1000; exit 0";

/// Worked case 13.
fn an_ignored_disruption_does_not_count(k: &Kubectl, shared: &Path) {
    let rule = "  podFailurePolicy:\n    rules:\n    - {action: Ignore, onPodConditions: [{type: \
         DisruptionTarget}]}\n";
    let manifest = job("patient", &format!("  backoffLimit: 0\n{rule}"), "Never", FIRST_POD_BLOCKS);
    k.apply(&with_host_path(shared, "/shared", &with_short_backoff(&manifest)));
    disrupt(k, "patient");
    k.wait("condition=complete", "job/patient");
    assert_eq!(get_pod_counts(k, "patient"), (0, 1, 0, 0));
}

/// Worked case 13.
fn a_disruption_counts_without_a_rule(k: &Kubectl, shared: &Path) {
    k.apply(&with_host_path(
        shared,
        "/shared",
        &job("touchy", "  backoffLimit: 0\n", "Never", FIRST_POD_BLOCKS),
    ));
    disrupt(k, "touchy");
    k.wait("condition=failed", "job/touchy");
    assert_eq!(get_pod_counts(k, "touchy"), (0, 0, 1, 0));
    assert_eq!(
        get_job_conditions(k, "touchy")[1],
        ("Failed".into(), "BackoffLimitExceeded".into())
    );
}

/// Worked case 14.
fn externally_managed_job_is_not_reconciled(k: &Kubectl, _: &Path) {
    k.apply(&job(
        "theirs",
        "  managedBy: example.com/elsewhere\n  activeDeadlineSeconds: 1\n",
        "Never",
        "true",
    ));
    // Once a later Job has hit a longer deadline, the controller has had time to act on the first.
    k.apply(&job("ours", "  activeDeadlineSeconds: 2\n", "Never", "exec sleep 1000"));
    k.wait("condition=failed", "job/ours");
    assert!(list_job_pods(k, "theirs").is_empty());
    let status = &get_object(k, &["job", "theirs"])["status"];
    assert!(status.as_object().is_none_or(serde_json::Map::is_empty), "{status}");
}

/// Worked case 15.
fn index_reruns_after_scaling_down_and_up(k: &Kubectl, _: &Path) {
    let script = "case $JOB_COMPLETION_INDEX in 0|4) exit 0;; *) exec sleep 1000;; esac";
    k.apply(&job(
        "elastic",
        "  completions: 5\n  parallelism: 5\n  completionMode: Indexed\n",
        "Never",
        script,
    ));
    k.wait("jsonpath={.status.completedIndexes}=0,4", "job/elastic");
    let count_index_four_pods = || {
        get_object(
            k,
            &["pods", "-l", "job-name=elastic,batch.kubernetes.io/job-completion-index=4"],
        )["items"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(count_index_four_pods(), 1);
    let resize = |size: u32| {
        k.ok(&[
            "patch",
            "job",
            "elastic",
            "-p",
            &format!(r#"{{"spec":{{"completions":{size},"parallelism":{size}}}}}"#),
        ])
    };
    let rejection = k.fails(&["patch", "job", "elastic", "-p", r#"{"spec":{"completions":3}}"#]);
    assert!(rejection.contains("spec.completions"), "{rejection}");
    resize(3);
    k.wait("jsonpath={.status.completedIndexes} {.status.terminating}=0 0", "job/elastic");
    assert_eq!(get_pod_counts(k, "elastic"), (2, 1, 0, 0));
    resize(5);
    k.wait("jsonpath={.status.completedIndexes} {.status.ready}=0,4 3", "job/elastic");
    assert_eq!(get_pod_counts(k, "elastic"), (3, 2, 0, 0));
    assert_eq!(count_index_four_pods(), 2, "index 4 ran again");
    k.ok(&["delete", "job", "elastic"]);
}

/// Worked case 16.
fn deleting_finished_pods_changes_no_count(k: &Kubectl, shared: &Path) {
    let script = "mkdir /shared/first && exit 0; until test -e /shared/go; do sleep 0.1; done";
    k.apply(&with_host_path(
        shared,
        "/shared",
        &job("tidy", "  completions: 2\n", "Never", script),
    ));
    k.wait("jsonpath={.status.succeeded} {.status.ready}=1 1", "job/tidy");
    let first = list_job_pods(k, "tidy")
        .iter()
        .find(|pod| pod["status"]["phase"] == "Succeeded")
        .map(pod_name)
        .unwrap();
    k.ok(&["delete", "pod", &first]);
    assert_eq!(get_pod_counts(k, "tidy"), (1, 1, 0, 0));
    fs::write(shared.join("go"), "").unwrap();
    k.wait("condition=complete", "job/tidy");
    let before = get_object(k, &["job", "tidy"])["status"].clone();
    assert_eq!(before["succeeded"], 2);
    k.ok(&["delete", "pods", "--all"]);
    assert_eq!(get_object(k, &["job", "tidy"])["status"], before);
}

/// Worked case 18. Backdates `lastScheduleTime` by two hours on a server without controllers, then
/// restarts it with controllers.
fn missed_schedules_create_one_job(_: &Kubectl, shared: &Path) {
    let data = shared.join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &["--no-controllers"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let now =
        parse_time(&get_object(&k, &["namespace", "default"])["metadata"]["creationTimestamp"]);
    // Every five minutes, most recently two minutes ago, so no run becomes due during the test.
    let latest = now.as_second().div_euclid(60) - 2;
    let schedule = format!("--schedule={}-59/5 * * * *", latest.rem_euclid(5));
    k.ok(&["create", "cronjob", "late", "--image=busybox", &schedule, "--", "true"]);
    let status =
        format!(r#"{{"status":{{"lastScheduleTime":"{}"}}}}"#, now - SignedDuration::from_hours(2));
    k.ok(&["patch", "cronjob", "late", "--subresource=status", "--type=merge", "-p", &status]);
    server.kill();
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let job = k.watch_until(&["jobs"], "{.metadata.name}", |_| true).unwrap();
    assert_eq!(job, format!("late-{latest}"));
    k.wait("condition=complete", &format!("job/{job}"));
    k.wait("jsonpath={.status.lastSuccessfulTime}", "cronjob/late");
    let last = parse_time(&get_object(&k, &["cronjob", "late"])["status"]["lastScheduleTime"]);
    assert_eq!(last.as_second(), latest * 60);
    assert_eq!(
        get_object(&k, &["jobs"])["items"].as_array().unwrap().len(),
        1,
        "one Job covers all missed schedules"
    );
    server.stop();
}

/// From the Jobs page: a `ResourceQuota` can leave a Job with fewer Pods than requested.
fn quota(k: &Kubectl, shared: &Path) {
    k.ok(&["create", "quota", "few", "--hard=pods=2"]);
    let script = "until test -e /shared/go; do sleep 0.1; done";
    k.apply(&with_host_path(
        shared,
        "/shared",
        &job("wide", "  parallelism: 5\n  completions: 5\n", "Never", script),
    ));
    k.wait("jsonpath={.status.ready}=2", "job/wide");
    let rejection = k
        .watch_until(&["events"], "{.reason}: {.message}", |line| line.starts_with("FailedCreate"));
    let rejection = rejection.unwrap();
    let expected = "FailedCreate: Error creating: pods \"wide-";
    assert!(
        rejection.starts_with(expected)
            && rejection.contains("exceeded quota: few, requested: pods=1"),
        "{rejection}"
    );
    assert_eq!(list_job_pods(k, "wide").len(), 2);
    let rejection = k.output(&["run", "more", "--image=busybox"]);
    assert!(
        text(&rejection)
            .contains("exceeded quota: few, requested: pods=1, used: pods=2, limited: pods=2"),
        "{}",
        text(&rejection)
    );
    // Finished Pods release their quota.
    fs::write(shared.join("go"), "").unwrap();
    k.wait("condition=complete", "job/wide");
    assert_eq!(get_pod_counts(k, "wide"), (0, 5, 0, 0));
}

fn metrics(k: &Kubectl, _: &Path) {
    k.apply(&job("counted", "  completions: 2\n", "Never", "true"));
    // This Event is emitted after the final status write, so the metrics are up to date.
    assert!(k.watch_until(&["events"], "{.reason}", |line| line == "Completed").is_some());
    let exposition = k.ok(&["get", "--raw", "/metrics"]);
    for (name, kind) in [
        ("job_controller_job_sync_duration_seconds", "histogram"),
        ("job_controller_job_syncs_total", "counter"),
        ("job_controller_jobs_finished_total", "counter"),
        ("job_controller_job_pods_finished_total", "counter"),
        ("job_controller_pod_failures_handled_by_failure_policy_total", "counter"),
        ("job_controller_terminated_pods_tracking_finalizer_total", "counter"),
        ("job_controller_job_finished_indexes_total", "counter"),
        ("job_controller_job_pods_creation_total", "counter"),
        ("job_controller_jobs_by_external_controller_total", "counter"),
        ("job_controller_stale_sync_skips_total", "counter"),
        ("ttl_after_finished_controller_job_deletion_duration_seconds", "histogram"),
        ("cronjob_controller_job_creation_skew_duration_seconds", "histogram"),
    ] {
        assert!(
            exposition.lines().any(|line| line == format!("# TYPE {name} {kind}")),
            "{name} in\n{exposition}"
        );
    }
    let finished = "job_controller_jobs_finished_total{completion_mode=\"NonIndexed\",reason=\"\",result=\"succeeded\"} ";
    assert!(exposition.lines().any(|line| line.starts_with(finished)), "{exposition}");
}
