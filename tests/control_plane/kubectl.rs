//! Runs the commands of the Jobs page with real kubectl against a server with real containers.
//!
//! Each check runs with the oldest and newest installed kubectl and with one version in between.
//! `EVERY_KUBECTL=1` runs all versions. Every check has its own namespace and HOME.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

use libtest_mimic::Trial;
use piecework_fixture::{Kubectl, PRINT_TERMINAL_SIZE, Server, job, suite, text, wrap_in_terminal};

type Check = fn(&Kubectl);

const CHECKS: &[(&str, Check)] = &[
    ("apply", apply),
    ("create", create),
    ("get", get),
    ("watch", watch),
    ("describe", describe),
    ("logs", logs),
    ("logs_follow", logs_follow),
    ("wait", wait),
    ("delete", delete),
    ("delete_cascade", delete_cascade),
    ("create_job", create_job),
    ("cron_jobs", cron_jobs),
    ("edit_like_patches", patches),
    ("bad_input", bad_input),
    ("access", access),
    ("exec", exec),
    ("attach", attach),
    ("debug", debug),
    ("copy", copy),
    ("port_forward", port_forward),
];

/// Older clients use beta APIs for these checks, which are not served.
const REQUIRE_KUBECTL_1_25: [&str; 2] = ["cron_jobs", "debug"];

pub fn list_trials() -> Vec<Trial> {
    let kubectls = suite::list_kubectls("control_plane::kubectl");
    let all_versions = std::env::var_os("EVERY_KUBECTL").is_some();
    let mut trials = Vec::new();
    for (version_index, (module, version, program)) in kubectls.iter().enumerate() {
        let is_old = program.exists() && detect_minor_version(version, program) < 25;
        for (row, (check_name, check)) in CHECKS.iter().enumerate() {
            if !all_versions && !is_selected(row, version_index, kubectls.len()) {
                continue;
            }
            let name = format!("kubectl {version} {check_name}");
            let mut trial =
                suite::build_trial(module, &name, program.clone(), |_| Server::start(), *check);
            if is_old && REQUIRE_KUBECTL_1_25.contains(check_name) {
                eprintln!("skipping {}: requires kubectl 1.25", trial.name());
                trial = trial.with_ignored_flag(true);
            }
            trials.push(trial);
        }
    }
    trials
}

/// Returns whether check `row` runs with the kubectl at `version_index`, oldest first.
/// `tests/control_plane/acceptance.rs` covers all versions.
fn is_selected(row: usize, version_index: usize, version_count: usize) -> bool {
    version_index == 0
        || version_index + 1 == version_count
        || row % (version_count - 2) + 1 == version_index
}

/// Prefers the version in the file name, because this runs for every kubectl before every test.
fn detect_minor_version(version: &str, program: &std::path::Path) -> u32 {
    let from_name = version.strip_prefix("1.").and_then(|minor| minor.parse().ok());
    from_name.unwrap_or_else(|| Kubectl::read_minor_version(program))
}

fn pi_job(parallelism: u32) -> String {
    job(
        "pi",
        &format!("  completions: 1\n  parallelism: {parallelism}\n  backoffLimit: 4\n"),
        "Never",
        "echo 3.14159",
    )
}

fn apply(k: &Kubectl) {
    assert_eq!(k.apply(&pi_job(1)), "job.batch/pi created\n");
    assert_eq!(k.apply(&pi_job(1)), "job.batch/pi unchanged\n");
    assert_eq!(k.apply(&pi_job(2)), "job.batch/pi configured\n");
    assert_eq!(k.jsonpath(&["job", "pi"], "{.spec.parallelism}"), "2");
    let output = k.run_with_stdin(&["apply", "-f", "-"], &pi_job(1).replace("echo", "echo -n"));
    let error = text(&output);
    assert!(
        !output.status.success()
            && error.contains("spec.template")
            && error.contains("field is immutable"),
        "{error}"
    );
    // Older clients need a full OpenAPI v2 document to check for dry-run support.
    if k.minor() < 25 {
        return;
    }
    let dry = k.run_with_stdin(
        &["apply", "--dry-run=server", "-f", "-"],
        &pi_job(1).replace("name: pi", "name: dry"),
    );
    assert_eq!(
        String::from_utf8_lossy(&dry.stdout),
        "job.batch/dry created (server dry run)\n",
        "{}",
        text(&dry)
    );
    assert!(k.fails(&["get", "job", "dry"]).contains("jobs.batch \"dry\" not found"));
}

fn create(k: &Kubectl) {
    let output = k.run_with_stdin(&["create", "-f", "-"], &pi_job(1));
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "job.batch/pi created\n",
        "{}",
        text(&output)
    );
    let duplicate_error = text(&k.run_with_stdin(&["create", "-f", "-"], &pi_job(1)));
    assert!(
        duplicate_error.contains("AlreadyExists")
            && duplicate_error.contains("jobs.batch \"pi\" already exists"),
        "{duplicate_error}"
    );
}

fn get(k: &Kubectl) {
    k.apply(&pi_job(1));
    k.wait("condition=complete", "job/pi");
    let table = k.ok(&["get", "jobs"]);
    let mut lines = table.lines();
    let header: Vec<&str> = lines.next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["NAME", "STATUS", "COMPLETIONS", "DURATION", "AGE"], "{table}");
    let row: Vec<&str> = lines.next().unwrap().split_whitespace().collect();
    assert_eq!(row[..3], ["pi", "Complete", "1/1"], "{table}");
    let wide = k.ok(&["get", "jobs", "-o", "wide"]);
    for word in [
        "CONTAINERS",
        "IMAGES",
        "SELECTOR",
        "main",
        "busybox",
        "batch.kubernetes.io/controller-uid=",
    ] {
        assert!(wide.contains(word), "{wide}");
    }
    let pods = k.ok(&["get", "pods", "--selector=job-name=pi"]);
    let header: Vec<&str> = pods.lines().next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["NAME", "READY", "STATUS", "RESTARTS", "AGE"], "{pods}");
    let row: Vec<&str> = pods.lines().nth(1).unwrap().split_whitespace().collect();
    assert!(row[0].starts_with("pi-") && row[1..4] == ["0/1", "Completed", "0"], "{pods}");
    let name = k.jsonpath(&["pods", "--selector=job-name=pi"], "{.items[*].metadata.name}");
    assert_eq!(name, row[0]);
    assert_eq!(
        k.ok(&["get", "pods", "-l", "batch.kubernetes.io/job-name in (pi, other)", "-o", "name"]),
        format!("pod/{name}\n")
    );
    assert_eq!(
        k.ok(&["get", "pods", "--field-selector=status.phase=Succeeded", "-o", "name"]),
        format!("pod/{name}\n")
    );
    assert_eq!(
        k.ok(&["get", "pods", "--field-selector=status.phase!=Succeeded", "-o", "name"]),
        ""
    );
    let all_namespaces = k.ok(&["get", "pods", "-A"]);
    assert!(
        all_namespaces.starts_with("NAMESPACE")
            && all_namespaces.contains(&k.namespace)
            && all_namespaces.contains(&name),
        "{all_namespaces}"
    );
    let chunks = k.ok(&["get", "pods", "-A", "--chunk-size=1"]);
    assert!(chunks.contains(&name), "{chunks}");
    let yaml = k.ok(&["get", "job", "pi", "-o", "yaml"]);
    for line in [
        "kind: Job",
        "  completionMode: NonIndexed",
        "  suspend: false",
        "  succeeded: 1",
        "    type: Complete",
    ] {
        assert!(yaml.contains(line), "{line} is missing in {yaml}");
    }
    let json: serde_json::Value =
        serde_json::from_str(&k.ok(&["get", "job", "pi", "-o", "json"])).unwrap();
    assert_eq!(json["status"]["conditions"][0]["type"], "SuccessCriteriaMet");
    assert_eq!(json["status"]["conditions"][1]["type"], "Complete");
    assert_eq!(json["status"]["uncountedTerminatedPods"], serde_json::json!({}));
    assert!(k.ok(&["get", "all"]).contains("job.batch/pi"));
}

fn watch(k: &Kubectl) {
    let mut child = k
        .command(&["get", "jobs", "-w", "-o", "jsonpath={.status.succeeded}{\"\\n\"}"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    k.apply(&pi_job(1));
    let observed = lines.map(Result::unwrap).find(|line| line == "1");
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(observed.as_deref(), Some("1"));
    let mut child = k.command(&["get", "job", "pi", "-w"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().starts_with("NAME"));
    assert!(lines.next().unwrap().unwrap().starts_with("pi "));
    k.ok(&["delete", "job", "pi"]);
    assert!(lines.next().unwrap().unwrap().starts_with("pi "));
    child.kill().unwrap();
    child.wait().unwrap();
}

fn describe(k: &Kubectl) {
    k.apply(&pi_job(1));
    k.wait("condition=complete", "job/pi");
    // Events are written asynchronously, so wait for the last one.
    k.wait("jsonpath={.reason}=Completed", &wait_for_event(k, "Completed"));
    let described = k.ok(&["describe", "jobs/pi"]);
    // (the first minor version that prints it, the line)
    for (since, line) in [
        (0, "Name: pi"),
        (0, "batch.kubernetes.io/job-name=pi"),
        (0, "Parallelism: 1"),
        (0, "Completions: 1"),
        (21, "Completion Mode: NonIndexed"),
        (30, "Suspend: false"),
        (30, "Backoff Limit: 4"),
        (0, "Start Time:"),
        (0, "Completed At:"),
        (0, "Duration:"),
        (27, "Pods Statuses: 0 Active (0 Ready) / 1 Succeeded / 0 Failed"),
        (0, "1 Succeeded / 0 Failed"),
        (0, "Image: busybox"),
        (0, "Normal SuccessfulCreate"),
        (0, "job-controller Created pod: pi-"),
        (0, "job-controller Job completed"),
    ] {
        // Versions differ in how many blanks follow a label.
        let squeezed = described.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(k.minor() < since || squeezed.contains(line), "{line} is missing in\n{described}");
    }
    assert!(k.ok(&["describe", "pods"]).contains("Completed"));
}

/// Waits for an Event with the given reason and returns `event/NAME`.
fn wait_for_event(k: &Kubectl, reason: &str) -> String {
    let line = k
        .watch_until(&["events"], "{.reason} {.metadata.name}", |line| line.starts_with(reason))
        .unwrap();
    format!("event/{}", line.split(' ').nth(1).unwrap())
}

fn logs(k: &Kubectl) {
    k.apply(&job("lines", "", "Never", "echo one; echo two >&2; echo three"));
    k.wait("condition=complete", "job/lines");
    let pod = k.jsonpath(&["pods", "--selector=job-name=lines"], "{.items[*].metadata.name}");
    let mut sorted: Vec<String> = k.ok(&["logs", &pod]).lines().map(str::to_owned).collect();
    sorted.sort();
    assert_eq!(sorted, ["one", "three", "two"]);
    assert_eq!(k.ok(&["logs", "job/lines"]).lines().count(), 3);
    assert_eq!(k.ok(&["logs", &pod, "--tail=1"]).lines().count(), 1);
    assert_eq!(k.ok(&["logs", &pod, "--tail=0"]), "");
    assert_eq!(k.ok(&["logs", &pod, "--limit-bytes=4"]).len(), 4);
    let stamped = k.ok(&["logs", &pod, "--timestamps"]);
    assert!(
        stamped.lines().all(|line| line.as_bytes()[4] == b'-' && line.contains("Z ")),
        "{stamped}"
    );
    assert!(
        k.ok(&["logs", "-l", "job-name=lines", "--prefix"])
            .contains(&format!("[pod/{pod}/main] one"))
    );
    let error = k.fails(&["logs", &pod, "--previous"]);
    assert!(error.contains("previous terminated container \"main\" in pod"), "{error}");
    let error = k.fails(&["logs", &pod, "-c", "other"]);
    assert!(
        error.contains("container other is not valid for pod") || error.contains("not found"),
        "{error}"
    );
    assert!(k.fails(&["logs", "nobody"]).contains("pods \"nobody\" not found"));

    k.apply(
        &job(
            "again",
            "",
            "OnFailure",
            "if [ -e /state/ran ]; then echo second; else touch /state/ran; echo first; exit 1; fi",
        )
        .replace(
            "      containers:\n      - name: main\n",
            "      volumes: [{name: state, emptyDir: {}}]\n      containers:\n      \
         - name: main\n        volumeMounts: [{name: state, mountPath: /state}]\n",
        ),
    );
    k.wait("condition=complete", "job/again");
    assert_eq!(k.ok(&["logs", "job/again"]), "second\n");
    let pod = k.jsonpath(&["pods", "--selector=job-name=again"], "{.items[*].metadata.name}");
    assert_eq!(k.ok(&["logs", &pod, "--previous"]), "first\n");
}

fn logs_follow(k: &Kubectl) {
    let script = "echo line 1; until [ -e /go ]; do sleep 0.1; done; echo line 2; echo line 3";
    k.apply(&job("slow", "", "Never", script));
    k.wait("jsonpath={.status.phase}=Running", &wait_for_first_pod(k, "slow"));
    let followed = k.follow_gated_log("job/slow");
    assert_eq!(followed, "line 1\nline 2\nline 3\n");
    k.wait("condition=complete", "job/slow");
}

/// Waits for the Job's first Pod and returns `pod/NAME`.
fn wait_for_first_pod(k: &Kubectl, job: &str) -> String {
    let selector = format!("job-name={job}");
    let name = k.watch_until(&["pods", "-l", &selector], "{.metadata.name}", |_| true).unwrap();
    format!("pod/{name}")
}

fn wait(k: &Kubectl) {
    k.apply(&pi_job(1));
    assert_eq!(
        k.ok(&["wait", "--for=condition=complete", "--timeout=60s", "job/pi"]),
        "job.batch/pi condition met\n"
    );
    if k.minor() >= 23 {
        assert_eq!(
            k.ok(&["wait", "--for=jsonpath={.status.succeeded}=1", "--timeout=60s", "job/pi"]),
            "job.batch/pi condition met\n"
        );
    }
    k.ok(&["delete", "job", "pi", "--wait=false"]);
    if k.minor() >= 25 {
        k.ok(&["wait", "--for=delete", "--timeout=60s", "job/pi"]);
    }
    k.apply(&job("nope", "  backoffLimit: 0\n", "Never", "exit 3"));
    assert_eq!(
        k.ok(&["wait", "--for=condition=failed", "--timeout=60s", "job/nope"]),
        "job.batch/nope condition met\n"
    );
    assert_eq!(
        k.jsonpath(&["job", "nope"], "{.status.conditions[?(@.type=='Failed')].reason}"),
        "BackoffLimitExceeded"
    );
    let error = k.fails(&["wait", "--for=condition=complete", "--timeout=1s", "job/nope"]);
    assert!(error.contains("timed out waiting for the condition"), "{error}");
}

fn delete(k: &Kubectl) {
    k.apply(&pi_job(1));
    k.wait("condition=complete", "job/pi");
    let message = k.ok(&["delete", "jobs/pi"]);
    assert!(message.starts_with("job.batch \"pi\" deleted"), "{message}");
    wait_for_pod_deletion(k, "pi");
    k.apply(&pi_job(1));
    let output = k.run_with_stdin(&["delete", "-f", "-"], &pi_job(1));
    assert!(output.status.success(), "{}", text(&output));
    wait_for_pod_deletion(k, "pi");
    assert!(k.fails(&["delete", "job", "pi"]).contains("jobs.batch \"pi\" not found"));
    k.ok(&["delete", "job", "pi", "--ignore-not-found"]);
}

fn wait_for_pod_deletion(k: &Kubectl, job: &str) {
    let selector = format!("--selector=job-name={job}");
    let output = k.output(&["wait", "--for=delete", "pods", &selector, "--timeout=60s"]);
    let message = text(&output);
    assert!(
        output.status.success() || message.contains("no matching resources found"),
        "{message}"
    );
    assert_eq!(k.ok(&["get", "pods", &selector, "-o", "name"]), "");
}

fn delete_cascade(k: &Kubectl) {
    let sleeper = |name: &str| job(name, "", "Never", "exec sleep 1000");
    for (name, flag, pods_stay) in [
        ("background", "--cascade=background", false),
        ("foreground", "--cascade=foreground", false),
        ("orphan", "--cascade=orphan", true),
        ("old", "--cascade=false", true),
    ] {
        k.apply(&sleeper(name));
        let pod = wait_for_first_pod(k, name);
        k.wait("condition=Ready", &pod);
        k.ok(&["delete", "job", name, flag]);
        let selector = format!("--selector=job-name={name}");
        if !pods_stay {
            wait_for_pod_deletion(k, name);
            continue;
        }
        assert_eq!(k.ok(&["get", "pods", &selector, "-o", "name"]).trim(), pod);
        assert_eq!(k.jsonpath(&[&pod], "{.metadata.ownerReferences}{.status.phase}"), "Running");
    }
    // The adoption example of the Jobs page: `new` selects and adopts the Pod of `old`.
    let uid = k.jsonpath(
        &["pods", "--selector=job-name=old"],
        "{.items[0].metadata.labels.controller-uid}",
    );
    let new = job(
        "new",
        "  manualSelector: true\n  selector:\n    matchLabels:\n      controller-uid: UID\n",
        "Never",
        "exec sleep 1000",
    )
    .replace(
        "  template:\n    spec:",
        "  template:\n    metadata:\n      labels:\n        controller-uid: UID\n    spec:",
    )
    .replace("UID", &uid);
    k.apply(&new);
    let pod = k.jsonpath(&["pods", "--selector=job-name=old"], "{.items[0].metadata.name}");
    k.wait("jsonpath={.metadata.ownerReferences[*].name}=new", &format!("pod/{pod}"));
    k.wait("jsonpath={.status.active}=1", "job/new");
    assert_eq!(
        k.ok(&["get", "pods", "-o", "name", "-l", &format!("controller-uid={uid}")]),
        format!("pod/{pod}\n")
    );
    k.ok(&["delete", "job", "new"]);
    k.ok(&["delete", "pods", "--all", "--wait=false"]);
}

fn create_job(k: &Kubectl) {
    assert_eq!(
        k.ok(&["create", "job", "hello", "--image=busybox", "--", "echo", "hello", "world"]),
        "job.batch/hello created\n"
    );
    k.wait("condition=complete", "job/hello");
    assert_eq!(k.ok(&["logs", "job/hello"]), "hello world\n");
    assert_eq!(k.jsonpath(&["job", "hello"], "{.spec.template.spec.restartPolicy}"), "Never");
    k.ok(&["create", "configmap", "settings", "--from-literal=a=b"]);
    assert_eq!(k.jsonpath(&["configmap", "settings"], "{.data.a}"), "b");
    k.ok(&["create", "secret", "generic", "hidden", "--from-literal=a=b"]);
    assert_eq!(k.jsonpath(&["secret", "hidden"], "{.data.a}"), "Yg==");
}

fn cron_jobs(k: &Kubectl) {
    assert_eq!(
        k.ok(&[
            "create",
            "cronjob",
            "tick",
            "--image=busybox",
            "--schedule=0 3 * * *",
            "--",
            "echo",
            "tick"
        ]),
        "cronjob.batch/tick created\n"
    );
    let table = k.ok(&["get", "cronjobs"]);
    let row: Vec<&str> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[..9], ["tick", "0", "3", "*", "*", "*", "<none>", "False", "0"], "{table}");
    k.ok(&["create", "job", "now", "--from=cronjob/tick"]);
    k.wait("condition=complete", "job/now");
    assert_eq!(
        k.jsonpath(
            &["job", "now"],
            "{.metadata.annotations.cronjob\\.kubernetes\\.io/instantiate} \
             {.metadata.ownerReferences[0].name}"
        ),
        "manual tick"
    );
    assert_eq!(k.ok(&["logs", "job/now"]), "tick\n");
    k.ok(&["patch", "cronjob", "tick", "-p", r#"{"spec":{"suspend":true}}"#]);
    assert!(k.ok(&["describe", "cronjob", "tick"]).contains("0 3 * * *"));
    let stderr =
        k.fails(&["create", "cronjob", "never", "--image=busybox", "--schedule=61 * * * *"]);
    assert!(stderr.contains("spec.schedule"), "{stderr}");
    k.ok(&["delete", "cronjob", "tick"]);
    wait_for_pod_deletion(k, "now");
}

fn patches(k: &Kubectl) {
    k.apply(&job("p", "  parallelism: 0\n", "Never", "true"));
    k.ok(&["label", "job", "p", "team=blue"]);
    assert_eq!(k.jsonpath(&["job", "p"], "{.metadata.labels.team}"), "blue");
    k.ok(&["label", "job", "p", "team-"]);
    assert_eq!(k.jsonpath(&["job", "p"], "{.metadata.labels.team}"), "");
    k.ok(&["annotate", "job", "p", "why=because"]);
    k.ok(&["patch", "job", "p", "-p", r#"{"spec":{"activeDeadlineSeconds":100}}"#]);
    k.ok(&["patch", "job", "p", "--type=merge", "-p", r#"{"spec":{"backoffLimit":2}}"#]);
    k.ok(&[
        "patch",
        "job",
        "p",
        "--type=json",
        "-p",
        r#"[{"op":"replace","path":"/spec/parallelism","value":1}]"#,
    ]);
    k.wait("condition=complete", "job/p");
    assert_eq!(
        k.jsonpath(
            &["job", "p"],
            "{.spec.activeDeadlineSeconds} {.spec.backoffLimit} {.metadata.annotations.why}"
        ),
        "100 2 because"
    );
}

fn bad_input(k: &Kubectl) {
    let assert_rejected = |manifest: &str, fragments: &[&str]| {
        let output = k.run_with_stdin(&["create", "-f", "-"], manifest);
        let message = text(&output);
        assert!(
            !output.status.success() && fragments.iter().all(|fragment| message.contains(fragment)),
            "{fragments:?} expected in {message}"
        );
    };
    // Older clients do not request field validation, and only get warnings.
    if k.minor() >= 25 {
        assert_rejected(
            &pi_job(1).replace("backoffLimit: 4", "backoffLimits: 4"),
            &["unknown field \"spec.backoffLimits\""],
        );
        let output = k.run_with_stdin(
            &["create", "--validate=warn", "-f", "-"],
            &pi_job(1).replace("name: pi", "name: warned\n  nonsense: 1"),
        );
        assert!(
            output.status.success() && text(&output).contains("unknown field"),
            "{}",
            text(&output)
        );
    }
    assert_rejected(
        &pi_job(1).replace("restartPolicy: Never", "restartPolicy: Always"),
        &["spec.template.spec.restartPolicy", "\"OnFailure\", \"Never\""],
    );
    assert_rejected(
        &pi_job(1)
            .replace("backoffLimit: 4", "backoffLimit: -4")
            .replace("completions: 1", "completions: -1"),
        &["spec.backoffLimit", "spec.completions", "must be greater than or equal to 0"],
    );
    assert_rejected(&pi_job(1).replace("name: pi", "name: Pi_1"), &["metadata.name"]);
    assert_rejected(
        &pi_job(1)
            .replace("restartPolicy: Never", "restartPolicy: Never\n      os: {name: windows}"),
        &["spec.template.spec.os.name"],
    );
    assert!(
        k.fails(&["get", "frobs"]).contains("the server doesn't have a resource type \"frobs\"")
    );
    let output = k.run_with_stdin(
        &["create", "--validate=false", "-f", "-"],
        &pi_job(1).replace("backoffLimit: 4", "backoffLimits: 4"),
    );
    assert!(output.status.success(), "{}", text(&output));
}

/// ServiceAccounts, tokens, RBAC and the token volume in a Pod.
fn access(k: &Kubectl) {
    k.ok(&["create", "serviceaccount", "robot"]);
    let robot = format!("system:serviceaccount:{}:robot", k.namespace);
    k.ok(&["create", "role", "reader", "--verb=get,list", "--resource=jobs.batch"]);
    k.ok(&[
        "create",
        "rolebinding",
        "reader",
        "--role=reader",
        &format!("--serviceaccount={}:robot", k.namespace),
    ]);
    assert_eq!(k.ok(&["auth", "can-i", "list", "jobs.batch", "--as", &robot]), "yes\n");
    let denial = k.output(&["auth", "can-i", "delete", "jobs.batch", "--as", &robot]);
    assert!(!denial.status.success() && denial.stdout.starts_with(b"no"), "{}", text(&denial));
    assert_eq!(k.ok(&["get", "jobs", "--as", &robot]), "");
    let stderr = k.fails(&["get", "secrets", "--as", &robot]);
    assert!(
        stderr.contains(&format!(
            "User \"{robot}\" cannot list resource \"secrets\" in API group \"\" in the namespace"
        )),
        "{stderr}"
    );
    let listed = k.ok(&["get", "rolebindings", "-o", "wide"]);
    assert!(
        listed.contains("Role/reader") && listed.contains(&format!("{}/robot", k.namespace)),
        "{listed}"
    );
    let rules = k.ok(&["auth", "can-i", "--list", "--as", &robot]);
    assert!(
        rules.contains("jobs.batch")
            && rules.contains("selfsubjectaccessreviews.authorization.k8s.io"),
        "{rules}"
    );
    if k.minor() >= 24 {
        let token = k.ok(&["create", "token", "robot", "--duration=10m"]);
        assert_eq!(token.trim().split('.').count(), 3, "{token}");
    }
    if k.minor() >= 27 {
        assert!(k.ok(&["auth", "whoami"]).contains("kubernetes-admin"));
    }
    let directory = "/var/run/secrets/kubernetes.io/serviceaccount";
    let script = format!(
        "cd {directory} && cat namespace && echo && tr . '\\n' <token | wc -l && \
         head -n 1 ca.crt && readlink token"
    );
    let manifest = job("reader", "", "Never", &script).replace(
        "    spec:\n      restart",
        "    spec:\n      serviceAccountName: robot\n      restart",
    );
    k.apply(&manifest);
    k.wait("condition=complete", "job/reader");
    let observed = k.ok(&["logs", "job/reader"]);
    assert_eq!(
        observed,
        format!("{}\n2\n-----BEGIN CERTIFICATE-----\n..data/token\n", k.namespace)
    );
}

/// Starts a Job with a long-running script and returns the name of its running Pod.
fn start_running_pod(k: &Kubectl, name: &str, script: &str) -> String {
    // PID 1 ignores SIGTERM unless it installs a handler.
    let short_grace_period = "    spec:\n      terminationGracePeriodSeconds: 1\n      restart";
    k.apply(
        &job(name, "", "Never", script).replace("    spec:\n      restart", short_grace_period),
    );
    let pod = wait_for_first_pod(k, name);
    k.wait("jsonpath={.status.phase}=Running", &pod);
    pod.trim_start_matches("pod/").to_owned()
}

fn exec(k: &Kubectl) {
    let pod = start_running_pod(k, "shell", "exec sleep 100000");
    assert_eq!(k.ok(&["exec", &pod, "--", "echo", "a  b", "c&d"]), "a  b c&d\n");
    assert_eq!(k.ok(&["exec", "job/shell", "--", "hostname"]), format!("{pod}\n"));
    let output = k.output(&["exec", &pod, "--", "sh", "-c", "echo out; echo err >&2; exit 3"]);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(
        (output.status.code(), output.stdout.as_slice()),
        (Some(3), &b"out\n"[..]),
        "{errors}"
    );
    assert!(
        errors.contains("err\n") && errors.contains("command terminated with exit code 3"),
        "{errors}"
    );
    // Larger than any buffer in the stream's path.
    let sent = "0123456789".repeat(100_000);
    let output = k.run_with_stdin(&["exec", "-i", &pod, "--", "cat"], &sent);
    assert!(
        output.status.success() && output.stdout == sent.as_bytes(),
        "{} bytes came back",
        output.stdout.len()
    );
    let error = k.fails(&["exec", &pod, "--", "nonesuch"]);
    assert!(error.contains("exec: \"nonesuch\": executable file not found in $PATH"), "{error}");
    assert!(k.fails(&["exec", &pod, "-c", "other", "--", "true"]).contains("container other"));
    // `script` provides the terminal that `-t` needs.
    let observed = text(
        &wrap_in_terminal(&k.command(&[
            "exec",
            "-it",
            &pod,
            "--",
            "sh",
            "-c",
            &format!("tty; {PRINT_TERMINAL_SIZE}"),
        ]))
        .output()
        .unwrap(),
    );
    assert!(
        observed.contains("/dev/pts/0")
            && observed.contains("33 99")
            && !observed.contains("Unknown stream"),
        "{observed}"
    );
}

/// A child process that is killed on drop.
struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Adds ephemeral containers to a running Pod.
fn debug(k: &Kubectl) {
    let pod = start_running_pod(k, "stuck", "exec sleep 100000");
    let container = k.jsonpath(&["pod", &pod], "{.spec.containers[0].name}");
    let target = format!("--target={container}");
    let inspect_script = "tr '\\0' ' ' < /proc/1/cmdline; exit 3";
    k.ok(&[
        "debug",
        &pod,
        "--image=busybox",
        &target,
        "--container=look",
        "--",
        "sh",
        "-c",
        inspect_script,
    ]);
    let exit_code_path = "{.status.ephemeralContainerStatuses[0].state.terminated.exitCode}";
    k.watch_until(
        &["pods", &format!("--field-selector=metadata.name={pod}")],
        exit_code_path,
        |code| code == "3",
    )
    .expect("the debug container should exit with code 3");
    assert_eq!(k.ok(&["logs", &pod, "-c", "look"]).trim(), "sleep 100000");
    assert_eq!(
        k.jsonpath(&["pod", &pod], "{.status.phase}"),
        "Running",
        "an ephemeral container must not affect the Pod's phase"
    );
    // With a terminal and its own PID namespace.
    let script = format!("{PRINT_TERMINAL_SIZE}; tty; echo self $$$$");
    let arguments =
        ["debug", "-it", &pod, "--image=busybox", "--container=typed", "--", "sh", "-c", &script];
    let observed = text(&wrap_in_terminal(&k.command(&arguments)).output().unwrap());
    assert!(observed.contains("/dev/pts/0") && observed.contains("self 1"), "{observed}");
    let error = k.fails(&["debug", &pod, "--image=busybox", "--target=none", "--", "true"]);
    assert!(error.contains("targetContainerName"), "{error}");
}

/// Attaches to a container's main process.
fn attach(k: &Kubectl) {
    use std::io::{Read, Write};
    let sent = "0123456789abcde\n".repeat(50_000);
    let run = [
        "run",
        "piped",
        "-i",
        "--rm",
        "--quiet",
        "--restart=Never",
        "--image=busybox",
        "--",
        "sh",
        "-c",
        "cat; echo bad >&2; exit 3",
    ];
    let output = k.run_with_stdin(&run, &sent);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(
        (output.status.code(), output.stdout == sent.as_bytes()),
        (Some(3), true),
        "{} bytes: {errors}",
        output.stdout.len()
    );
    assert!(errors.contains("bad\n") && errors.contains("terminated (Error)"), "{errors}");
    assert!(k.fails(&["get", "pod", "piped"]).contains("not found"), "--rm");
    // Interactive input on a terminal, and a second client that attaches later.
    let script = format!(
        "{PRINT_TERMINAL_SIZE}; while read line; do echo \"<$line>\"; [ \"$line\" = end ] && \
         exit 0; done"
    );
    let mut child = wrap_in_terminal(&k.command(&[
        "run",
        "typed",
        "-it",
        "--restart=Never",
        "--image=busybox",
        "--",
        "sh",
        "-c",
        &script,
    ]))
    .stdin(Stdio::piped())
    .stdout(Stdio::piped())
    .spawn()
    .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let mut child = KillOnDrop(child);
    let mut observed = String::new();
    let mut read_until = |expected: &str| {
        while !observed.contains(expected) {
            let mut buffer = [0; 1000];
            let count = stdout.read(&mut buffer).unwrap();
            assert!(count > 0, "{expected:?} is not in {observed:?}");
            observed.push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
    };
    read_until("33 99");
    stdin.write_all(b"hello\r").unwrap();
    read_until("<hello>\r\n");
    let late = k.run_with_stdin(&["attach", "-i", "typed"], "late\rend\r");
    let late_output = String::from_utf8_lossy(&late.stdout).into_owned();
    assert!(
        late.status.success()
            && late_output.contains("<late>\r\n")
            && late_output.contains("<end>\r\n")
            && !late_output.contains("hello"),
        "{}",
        text(&late)
    );
    read_until("<end>\r\n");
    assert!(child.0.wait().unwrap().success());
    let log = k.ok(&["logs", "typed"]);
    assert!(
        log.contains("33 99\r\n") && log.contains("<hello>\r\n") && log.contains("<end>\r\n"),
        "{log:?}"
    );
    let error = k.fails(&["attach", "typed"]);
    assert!(error.contains("cannot attach a container in a completed pod"), "{error}");
}

fn copy(k: &Kubectl) {
    let pod = start_running_pod(k, "files", "exec sleep 100000");
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let content: Vec<u8> = (0..500_000u32).flat_map(u32::to_le_bytes).collect();
    std::fs::write(path("there"), &content).unwrap();
    k.ok(&["cp", &path("there"), &format!("{pod}:/tmp/file")]);
    k.ok(&["cp", &format!("{pod}:/tmp/file"), &path("back")]);
    assert!(std::fs::read(path("back")).unwrap() == content);
}

fn port_forward(k: &Kubectl) {
    use std::io::{Read, Write};
    let pod = start_running_pod(k, "echo", "exec nc -ll -p 8080 -e cat");
    k.ok(&["exec", &pod, "--", "sh", "-c", "until nc 127.0.0.1 8080 < /dev/null; do :; done"]);
    let mut child = k
        .command(&["port-forward", &pod, ":8080"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let port: u16 = line
        .split("127.0.0.1:")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .and_then(|port| port.parse().ok())
        .unwrap();
    let sent: Vec<u8> = (0..100_000u32).flat_map(u32::to_le_bytes).collect();
    for _ in 0..3 {
        let socket = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let mut received = vec![0; sent.len()];
        std::thread::scope(|scope| {
            scope.spawn(|| (&socket).write_all(&sent).unwrap());
            (&socket).read_exact(&mut received).unwrap();
        });
        assert!(received == sent);
    }
    child.kill().unwrap();
    child.wait().unwrap();
}
