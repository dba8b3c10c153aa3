//! End-to-end tests of the behaviour that the Jobs page specifies, with real containers and
//! kubectl. Each check has its own server and namespace.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};

use libtest_mimic::Trial;
use piecework_fixture::{
    Kubectl, Server, job,
    objects::{get_job_conditions, get_object, list_job_pods, parse_time, terminated_state},
    repository, suite, text, with_host_path,
};
use serde_json::Value;

type Check = fn(&Kubectl);

const CHECKS: &[(&str, Check)] = &[
    ("fixed completion count", fixed_completion_count),
    ("work queue", work_queue),
    ("parallelism zero and changed", parallelism_changes),
    ("on failure restarts in place", on_failure),
    ("on failure has a restart budget", restart_budget),
    ("job deadline", job_deadline),
    ("pod deadline", pod_deadline),
    ("a deleted pod is replaced", deleted_pod),
    ("out of memory", out_of_memory),
    ("container isolation", isolation),
    ("environment, command and files", environment),
    ("missing image", missing_image),
    ("missing command", missing_command),
    ("graceful termination", graceful_termination),
    ("forced deletion still sends sigterm", forced_deletion),
    ("suspend and resume", suspend_and_resume),
    ("indexed with a fail index rule", fail_index),
    ("success policy", success_policy),
    ("failure policy", failure_policy),
    ("an ignored disruption does not count", ignored_disruption),
    ("ttl after finished", ttl_after_finished),
    ("ttl zero leaves time for kubectl wait", ttl_zero_stays_visible),
    ("custom backoff", custom_backoff),
    (IN_CLUSTER_API_ACCESS, in_cluster_api_access),
    ("pod dns", pod_dns),
    ("host port", host_port),
];

/// The only check that needs the curl image.
const IN_CLUSTER_API_ACCESS: &str = "in-cluster api access";

/// Runs until SIGTERM. A plain `sleep` ignores that signal as PID 1 and uses up its grace period.
const IDLE: &str = "trap 'exit 143' TERM; sleep 1000 & wait";

pub fn list_trials() -> Vec<Trial> {
    let start = |check: &str| {
        let server = Server::start();
        if check == IN_CLUSTER_API_ACCESS {
            server.import("curl-image");
        }
        server
    };
    suite::build_trials("control_plane::jobs", start, CHECKS.iter().copied())
}

fn fixed_completion_count(k: &Kubectl) {
    let mut watch = k
        .command(&[
            "get",
            "jobs",
            "-w",
            "-o",
            "jsonpath={.status.active} {.status.succeeded} {.status.completionTime}{\"\\n\"}",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    k.apply(&job("seven", "  completions: 7\n  parallelism: 3\n", "Never", "true"));
    let mut max_active = 0;
    for line in lines {
        let mut fields = line.split(' ');
        let active: u32 = fields.next().unwrap().parse().unwrap_or(0);
        let succeeded: u32 = fields.next().unwrap().parse().unwrap_or(0);
        max_active = max_active.max(active);
        assert!(active <= 3 && active + succeeded <= 7, "{line}");
        if !fields.next().unwrap().is_empty() {
            break;
        }
    }
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(max_active, 3);
    let status = get_object(k, &["job", "seven"])["status"].clone();
    assert_eq!(
        (&status["succeeded"], status["active"].as_i64().unwrap_or(0)),
        (&Value::from(7), 0)
    );
    assert_eq!(
        get_job_conditions(k, "seven"),
        [
            ("SuccessCriteriaMet".into(), "CompletionsReached".into()),
            ("Complete".into(), "CompletionsReached".into())
        ]
    );
    assert_eq!(status["completionTime"], status["conditions"][1]["lastTransitionTime"]);
    let pods = list_job_pods(k, "seven");
    assert_eq!(pods.len(), 7);
    assert!(pods.iter().all(
        |pod| pod["metadata"]["finalizers"].is_null() && pod["status"]["phase"] == "Succeeded"
    ));
}

/// Waits until the Job is deleted, which may have happened already.
fn wait_for_deletion(k: &Kubectl, job: &str) {
    let output = k.output(&["wait", "--for=delete", &format!("job/{job}"), "--timeout=60s"]);
    // kubectl before 1.21 fails if the object is already gone.
    assert!(
        output.status.success() || text(&output).contains("no matching resources found"),
        "{}",
        text(&output)
    );
}

fn ttl_after_finished(k: &Kubectl) {
    // The example from the Jobs page, with a local image.
    let example = fs::read_to_string(repository().join("examples/pi-with-ttl.yaml")).unwrap();
    let manifest = example
        .replace("image: perl", "image: busybox")
        .replace(r#"["perl",  "-Mbignum=bpi", "-wle", "print bpi(2000)"]"#, "[\"true\"]");
    k.apply(&manifest);
    k.wait("condition=complete", "job/pi-with-ttl");
    assert_eq!(get_object(k, &["job", "pi-with-ttl"])["spec"]["ttlSecondsAfterFinished"], 100);
    // A TTL changed after the Job finished still counts from the finish time.
    k.ok(&["patch", "job", "pi-with-ttl", "-p", r#"{"spec":{"ttlSecondsAfterFinished":1}}"#]);
    wait_for_deletion(k, "pi-with-ttl");
    assert_eq!(
        list_job_pods(k, "pi-with-ttl").len(),
        0,
        "foreground deletion removes the Pods first"
    );
    // A zero TTL on a failed Job.
    k.apply(&job("zero", "  backoffLimit: 0\n  ttlSecondsAfterFinished: 0\n", "Never", "exit 3"));
    wait_for_deletion(k, "zero");
    assert_eq!(list_job_pods(k, "zero").len(), 0);
}

fn ttl_zero_stays_visible(k: &Kubectl) {
    let manifest = job("brief", "  ttlSecondsAfterFinished: 0\n", "Never", "true");
    #[allow(clippy::disallowed_methods)] // The guarantee is about real time.
    let before_creation = std::time::Instant::now();
    let guarantee_has_expired = || before_creation.elapsed().as_secs() >= 2;
    assert!(k.run_with_stdin(&["create", "-f", "-"], &manifest).status.success());
    let wait = k.output(&["wait", "--for=condition=Complete", "--timeout=60s", "job/brief"]);
    // On an overloaded host, kubectl may need more than two seconds to start.
    assert!(wait.status.success() || guarantee_has_expired(), "{}", text(&wait));
    wait_for_deletion(k, "brief");
    assert!(guarantee_has_expired(), "deleted after {:?}", before_creation.elapsed());
}

fn custom_backoff(k: &Kubectl) {
    let annotated = |value: &str| {
        let manifest = job("quick", "  backoffLimit: 2\n", "Never", "exit 1");
        let annotations =
            format!("  annotations: {{piecework.dev/backoff-base: {value}}}\nspec:\n");
        manifest.replacen("spec:\n", &annotations, 1)
    };
    let rejection = k.run_with_stdin(&["create", "-f", "-"], &annotated("soon"));
    assert!(
        text(&rejection)
            .contains("metadata.annotations[piecework.dev/backoff-base]: Invalid value: \"soon\""),
        "{}",
        text(&rejection)
    );
    k.apply(&annotated("1s"));
    k.wait("condition=failed", "job/quick");
    let pods = list_job_pods(k, "quick");
    let gaps: Vec<i64> = pods
        .windows(2)
        .map(|pair| {
            parse_time(&pair[1]["metadata"]["creationTimestamp"])
                .duration_since(parse_time(&terminated_state(&pair[0])["finishedAt"]))
                .as_secs()
        })
        .collect();
    assert_eq!(gaps.len(), 2);
    assert!(pods.iter().all(|pod| terminated_state(pod)["exitCode"] == 1));
    // The upper bound allows for a busy host but excludes the default delays.
    assert!(gaps.iter().zip([1, 2]).all(|(gap, minimum)| (minimum..10).contains(gap)), "{gaps:?}");
}

fn work_queue(k: &Kubectl) {
    // The first success means that the work is done. The other workers run to completion.
    k.apply(&job("queue", "  parallelism: 3\n", "Never", "sleep $((RANDOM % 2))"));
    k.wait("condition=complete", "job/queue");
    let job = get_object(k, &["job", "queue"]);
    assert!(job["spec"]["completions"].is_null());
    assert_eq!(job["status"]["succeeded"], 3);
    assert_eq!(list_job_pods(k, "queue").len(), 3);
}

fn parallelism_changes(k: &Kubectl) {
    k.apply(&job("paused", "  parallelism: 0\n  completions: 4\n", "Never", IDLE));
    k.wait("jsonpath={.status.startTime}", "job/paused");
    assert_eq!(list_job_pods(k, "paused").len(), 0);
    k.ok(&["patch", "job", "paused", "-p", r#"{"spec":{"parallelism":3}}"#]);
    k.wait("jsonpath={.status.active}=3", "job/paused");
    k.ok(&["patch", "job", "paused", "-p", r#"{"spec":{"parallelism":1}}"#]);
    k.wait("jsonpath={.status.active}=1", "job/paused");
    k.wait("jsonpath={.status.terminating}=0", "job/paused");
    // Pods deleted by a scale-down do not count as failures.
    assert_eq!(get_object(k, &["job", "paused"])["status"]["failed"], Value::Null);
    // A terminated Pod may not have been removed from the store yet.
    assert_eq!(
        list_job_pods(k, "paused")
            .iter()
            .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
            .count(),
        1
    );
    k.ok(&["delete", "job", "paused"]);
}

fn suspend_and_resume(k: &Kubectl) {
    k.apply(&job(
        "held",
        "  suspend: true\n  parallelism: 2\n  completions: 2\n  activeDeadlineSeconds: 60\n",
        "Never",
        "true",
    ));
    k.wait("jsonpath={.status.conditions[?(@.type==\"Suspended\")].status}=True", "job/held");
    let status = get_object(k, &["job", "held"])["status"].clone();
    assert!(list_job_pods(k, "held").is_empty() && status["startTime"].is_null(), "{status}");
    k.ok(&["patch", "job", "held", "-p", r#"{"spec":{"suspend":false}}"#]);
    k.wait("condition=complete", "job/held");
    assert_eq!(get_job_conditions(k, "held")[0], ("Suspended".into(), "JobResumed".into()));
}

/// Worked case 7.
fn fail_index(k: &Kubectl) {
    let spec = "  completions: 3\n  parallelism: 3\n  completionMode: Indexed\n  \
         backoffLimitPerIndex: 4\n  podFailurePolicy:\n    rules:\n    - action: FailIndex\n      \
         onExitCodes: {operator: In, values: [42]}\n";
    k.apply(&job("picky", spec, "Never", "test $JOB_COMPLETION_INDEX != 1 || exit 42"));
    k.wait("condition=failed", "job/picky");
    let status = get_object(k, &["job", "picky"])["status"].clone();
    assert_eq!(
        (&status["completedIndexes"], &status["failedIndexes"], &status["failed"]),
        (&Value::from("0,2"), &Value::from("1"), &Value::from(1))
    );
    assert_eq!(list_job_pods(k, "picky").len(), 3);
}

/// Worked case 8.
fn success_policy(k: &Kubectl) {
    let spec = "  completions: 6\n  parallelism: 6\n  completionMode: Indexed\n  \
         successPolicy:\n    rules:\n    - {succeededIndexes: \"2-4\", succeededCount: 2}\n";
    k.apply(&job(
        "enough",
        spec,
        "Never",
        &format!("case $JOB_COMPLETION_INDEX in 0|2|4) exit 0;; esac; {IDLE}"),
    ));
    k.wait("condition=complete", "job/enough");
    assert_eq!(
        get_job_conditions(k, "enough"),
        [
            ("SuccessCriteriaMet".into(), "SuccessPolicy".into()),
            ("Complete".into(), "SuccessPolicy".into())
        ]
    );
    assert_eq!(get_object(k, &["job", "enough"])["status"]["failed"].as_i64().unwrap_or(0), 0);
}

fn failure_policy(k: &Kubectl) {
    let rules = "  podFailurePolicy:\n    rules:\n    - action: FailJob\n      \
         onExitCodes: {containerName: main, operator: In, values: [42]}\n";
    k.apply(&job("fatal", &format!("  backoffLimit: 6\n{rules}"), "Never", "exit 42"));
    k.wait("condition=failed", "job/fatal");
    let pods = list_job_pods(k, "fatal");
    let message =
        k.jsonpath(&["job", "fatal"], "{.status.conditions[?(@.type==\"Failed\")].message}");
    let pod = format!("{}/{}", k.namespace, pods[0]["metadata"]["name"].as_str().unwrap());
    assert_eq!(
        message,
        format!(
            "Container main for pod {pod} failed with exit code 42 matching FailJob rule at index 0"
        )
    );
    assert_eq!((pods.len(), get_job_conditions(k, "fatal")[1].1.as_str()), (1, "PodFailurePolicy"));
}

/// The node must keep the condition of an eviction when it reports the Pod's end.
fn ignored_disruption(k: &Kubectl) {
    let shared = tempfile::tempdir().unwrap();
    let spec = "  backoffLimit: 0\n  podFailurePolicy:\n    rules:\n    \
         - {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}\n";
    let script = "mkdir /shared/first && exec sleep 1000; exit 0";
    k.apply(&with_host_path(shared.path(), "/shared", &job("patient", spec, "Never", script)));
    k.wait("jsonpath={.status.ready}=1", "job/patient");
    let pod = list_job_pods(k, "patient")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let condition = r#"{"status":{"conditions":[{"type":"DisruptionTarget","status":"True"}]}}"#;
    k.ok(&["patch", "pod", &pod, "--subresource=status", "-p", condition]);
    k.ok(&["delete", "pod", &pod]);
    k.wait("condition=complete", "job/patient");
    assert_eq!(k.jsonpath(&["job", "patient"], "{.status.succeeded}/{.status.failed}"), "1/");
}

const STATE_VOLUME: &str = "      volumes: [{name: state, emptyDir: {}}]\n      \
     containers:\n      - name: main\n        volumeMounts: [{name: state, mountPath: /state}]\n";

fn with_state_volume(manifest: &str) -> String {
    manifest.replace("      containers:\n      - name: main\n", STATE_VOLUME)
}

fn on_failure(k: &Kubectl) {
    k.apply(&with_state_volume(&job(
        "again",
        "",
        "OnFailure",
        "test -e /state/ran && exit 0; touch /state/ran; exit 5",
    )));
    k.wait("condition=complete", "job/again");
    let pods = list_job_pods(k, "again");
    assert_eq!(pods.len(), 1);
    let status = &pods[0]["status"]["containerStatuses"][0];
    assert_eq!(status["restartCount"], 1);
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 5);
    assert_eq!(terminated_state(&pods[0])["reason"], "Completed");
}

fn restart_budget(k: &Kubectl) {
    k.apply(&job("hopeless", "  backoffLimit: 1\n", "OnFailure", "exit 5"));
    k.wait("condition=failed", "job/hopeless");
    assert_eq!(
        get_job_conditions(k, "hopeless"),
        [
            ("FailureTarget".into(), "BackoffLimitExceeded".into()),
            ("Failed".into(), "BackoffLimitExceeded".into())
        ]
    );
    assert_eq!(get_object(k, &["job", "hopeless"])["status"]["active"].as_i64().unwrap_or(0), 0);
}

fn job_deadline(k: &Kubectl) {
    k.apply(&job(
        "late",
        "  parallelism: 3\n  completions: 6\n  activeDeadlineSeconds: 3\n",
        "Never",
        IDLE,
    ));
    k.wait("condition=failed", "job/late");
    assert_eq!(
        get_job_conditions(k, "late"),
        [
            ("FailureTarget".into(), "DeadlineExceeded".into()),
            ("Failed".into(), "DeadlineExceeded".into())
        ]
    );
    assert_eq!(get_object(k, &["job", "late"])["status"]["failed"], 3);
}

fn pod_deadline(k: &Kubectl) {
    let manifest = job("short", "  backoffLimit: 0\n", "Never", IDLE)
        .replace("    spec:\n", "    spec:\n      activeDeadlineSeconds: 1\n");
    k.apply(&manifest);
    k.wait("condition=failed", "job/short");
    let pods = list_job_pods(k, "short");
    assert_eq!(
        (&pods[0]["status"]["phase"], &pods[0]["status"]["reason"]),
        (&Value::from("Failed"), &Value::from("DeadlineExceeded"))
    );
    assert_eq!(get_job_conditions(k, "short")[1], ("Failed".into(), "BackoffLimitExceeded".into()));
}

fn deleted_pod(k: &Kubectl) {
    k.apply(&job("kept", "", "Never", "exec sleep 1000"));
    k.wait("jsonpath={.status.ready}=1", "job/kept");
    let first = list_job_pods(k, "kept")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    k.ok(&["delete", "pod", &first]);
    // Per the Jobs page, deleting a Pod resets the backoff, so the replacement does not wait ten
    // seconds.
    k.wait("jsonpath={.status.ready}=1", "job/kept");
    let current_pods = list_job_pods(k, "kept");
    assert!(current_pods.len() == 1 && current_pods[0]["metadata"]["name"] != first.as_str());
    k.ok(&["delete", "job", "kept"]);
}

fn out_of_memory(k: &Kubectl) {
    let manifest = job("greedy", "  backoffLimit: 0\n", "Never", "echo start; exec tail /dev/zero")
        .replace(
            "        image: busybox\n",
            "        image: busybox\n        resources: {limits: {memory: 32Mi, cpu: 500m}}\n",
        );
    k.apply(&manifest);
    k.wait("condition=failed", "job/greedy");
    let pods = list_job_pods(k, "greedy");
    assert_eq!(
        (&terminated_state(&pods[0])["reason"], &terminated_state(&pods[0])["exitCode"]),
        (&Value::from("OOMKilled"), &Value::from(137))
    );
    assert_eq!(pods[0]["spec"]["containers"][0]["resources"]["requests"]["memory"], "32Mi");
}

fn isolation(k: &Kubectl) {
    let script = "grep -E '^(Seccomp|NoNewPrivs|CapEff):' /proc/self/status; \
         for n in mnt pid net ipc uts; do readlink /proc/self/ns/$n; done; \
         cat /proc/kcore | head -c 1 | wc -c; (echo x > /proc/sys/kernel/hostname) 2>&1 | tail -n \
         1; ls /proc | grep -c '^[0-9]'; hostname; ip addr show lo | grep -c 127.0.0.1; \
         mount -t tmpfs none /mnt 2>&1; unshare -U true 2>&1 || true";
    k.apply(&job("inside", "", "Never", script));
    k.wait("condition=complete", "job/inside");
    let log = k.ok(&["logs", "job/inside"]);
    let line = |start: &str| {
        log.lines()
            .find(|line| line.starts_with(start))
            .unwrap_or_else(|| panic!("no {start} in {log}"))
    };
    assert_eq!(line("Seccomp:").split_whitespace().last(), Some("2"), "{log}");
    assert_eq!(line("NoNewPrivs:").split_whitespace().last(), Some("0"), "{log}");
    // The usual default set: 14 capabilities, none of them CAP_SYS_ADMIN.
    assert_eq!(line("CapEff:").split_whitespace().last(), Some("00000000a80425fb"), "{log}");
    for namespace in ["mnt", "pid", "net", "ipc", "uts"] {
        let host_namespace = fs::read_link(format!("/proc/self/ns/{namespace}"))
            .unwrap()
            .to_string_lossy()
            .into_owned();
        assert_ne!(line(&format!("{namespace}:")), host_namespace);
    }
    assert!(log.contains("Read-only file system") || log.contains("Permission denied"), "{log}");
    assert!(
        log.contains(
            &list_job_pods(k, "inside")[0]["metadata"]["name"].as_str().unwrap().to_owned()
        ),
        "the host name is the Pod's: {log}"
    );
    assert!(
        log.contains("mount: permission denied")
            || log.contains("Operation not permitted")
            || log.contains("denied"),
        "{log}"
    );
}

/// Reaches the API server by Service IP and name from the Pod network, and by the host's address
/// with `hostNetwork`.
fn in_cluster_api_access(k: &Kubectl) {
    let script = "echo $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT \
         $KUBERNETES_PORT_443_TCP_ADDR; for host in $KUBERNETES_SERVICE_HOST kubernetes.default \
         kubernetes.default.svc.cluster.local; do curl -sSk \
         https://$host:$KUBERNETES_SERVICE_PORT/livez; echo; done; \
         wget -qO- http://10.96.200.200/ 2>&1 | grep -o refused";
    // busybox's TLS supports no modern cipher suite.
    let job = |name: &str| {
        job(name, "", "Never", script).replace("image: busybox", "image: curlimages/curl")
    };
    k.apply(&job("own"));
    let host =
        job("host").replace("      restartPolicy", "      hostNetwork: true\n      restartPolicy");
    k.apply(
        &host
            .replace(" kubernetes.default kubernetes.default.svc.cluster.local", "")
            .replace("10.96.200.200", "127.0.0.1:1"),
    );
    for name in ["own", "host"] {
        k.wait("condition=complete", &format!("job/{name}"));
    }
    assert_eq!(k.ok(&["logs", "job/own"]), "10.96.0.1 443 10.96.0.1\nok\nok\nok\nrefused\n");
    let port =
        k.config_jsonpath("{.clusters[0].cluster.server}").rsplit_once(':').unwrap().1.to_owned();
    assert_eq!(k.ok(&["logs", "job/host"]).trim_end(), format!("127.0.0.1 {port}\nok\nrefused"));
    // Verify the server's certificate against the CA bundle that Pods get.
    let ca_pem = k.jsonpath(&["configmap", "kube-root-ca.crt"], "{.data.ca\\.crt}");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), ca_pem).unwrap();
    for name in [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
        "10.96.0.1",
    ] {
        let output = std::process::Command::new("curl")
            .args([
                "-sS",
                "--cacert",
                file.path().to_str().unwrap(),
                "--connect-to",
                &format!("{name}:443:127.0.0.1:{port}"),
            ])
            .arg(format!("https://{name}/livez"))
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "ok", "{name}: {}", text(&output));
    }
}

fn pod_dns(k: &Kubectl) {
    let manifest = |name: &str, spec: &str, script: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  \
             restartPolicy: Never\n  terminationGracePeriodSeconds: 1\n{spec}\x20 containers:\n  \
             - {{name: main, image: busybox, command: [sh, -c, {script:?}]}}\n---\n"
        )
    };
    let cluster_dns_script = "grep -v '^search\\|^nameserver' /etc/resolv.conf; \
         cut -d' ' -f1-4 /etc/resolv.conf | grep search; \
         nslookup nowhere.invalid. >/dev/null 2>&1; echo $?; \
         nslookup -type=a kubernetes.default.svc.cluster.local | tail -n 2 | grep Address";
    k.apply(
        &[
            manifest("first", "", cluster_dns_script),
            manifest(
                "fixed",
                "  dnsPolicy: None\n  dnsConfig: {nameservers: [192.0.2.1], \
                 searches: [a.example]}\n",
                "cat /etc/resolv.conf",
            ),
            manifest(
                "full",
                "  subdomain: ring\n  hostname: one\n  setHostnameAsFQDN: true\n  \
                 hostAliases: [{ip: 192.0.2.7, hostnames: [foo, bar.example]}]\n",
                "hostname; grep -c one.ring /etc/hosts; grep foo /etc/hosts",
            ),
            manifest(
                "on-host",
                "  hostNetwork: true\n  dnsPolicy: ClusterFirstWithHostNet\n",
                cluster_dns_script,
            ),
        ]
        .concat(),
    );
    for pod in ["first", "fixed", "full", "on-host"] {
        k.wait("jsonpath={.status.phase}=Succeeded", &format!("pod/{pod}"));
    }
    let namespace = &k.namespace;
    for pod in ["first", "on-host"] {
        let log = k.ok(&["logs", pod]);
        let expected = format!(
            "options ndots:5\nsearch {namespace}.svc.cluster.local svc.cluster.local \
             cluster.local\n1\nAddress: 10.96.0.1\n"
        );
        assert_eq!(log, expected, "{pod}");
    }
    assert_eq!(k.ok(&["logs", "fixed"]), "search a.example\nnameserver 192.0.2.1\n");
    assert_eq!(
        k.ok(&["logs", "full"]),
        format!("one.ring.{namespace}.svc.cluster.local\n1\n192.0.2.7\tfoo\tbar.example\n")
    );
    let rejection =
        k.run_with_stdin(&["apply", "-f", "-"], &manifest("bad", "  dnsPolicy: None\n", "true"));
    assert!(text(&rejection).contains("spec.dnsConfig: Required value"), "{}", text(&rejection));
}

fn host_port(k: &Kubectl) {
    let port = piecework_harness::reserve_port();
    k.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec:\n  \
         terminationGracePeriodSeconds: 0\n  containers:\n  - name: main\n    image: busybox\n    \
         command: [sh, -c, \"mkdir /www; echo hello > /www/index.html; \
         exec httpd -f -p 8080 -h /www\"]\n    ports: [{{containerPort: 8080, hostPort: \
         {port}}}]\n"
    ));
    k.wait("condition=Ready", "pod/web");
    let assert_reachable = |address: &str| {
        let url = format!("http://{address}:{port}/");
        // The forwarding rules are installed after the Pod's status update, so retry.
        let output = std::process::Command::new("curl")
            .args(["-sS", "--retry", "50", "--retry-delay", "0", "--retry-all-errors", &url])
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "hello\n",
            "{address}: {}",
            text(&output)
        );
    };
    assert_reachable("127.0.0.1");
    let address = k.jsonpath(&["pod", "web"], "{.status.podIP}");
    let gateway = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
    // Sends no packet, but makes the kernel pick the host's source address for the Pod.
    gateway.connect((address.as_str(), 9)).unwrap();
    assert_reachable(&gateway.local_addr().unwrap().ip().to_string());
    k.ok(&["delete", "pod", "web", "--wait"]);
}

fn environment(k: &Kubectl) {
    k.ok(&["create", "configmap", "settings", "--from-literal=colour=green"]);
    k.ok(&["create", "secret", "generic", "hidden", "--from-literal=word=sesame"]);
    k.apply(
        r#"
apiVersion: batch/v1
kind: Job
metadata: {name: env}
spec:
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsUser: 1234, runAsGroup: 2345}
      volumes:
      - {name: files, configMap: {name: settings}}
      - {name: keys, secret: {secretName: hidden}}
      containers:
      - name: main
        image: busybox
        workingDir: /tmp
        command: [sh, -c]
        args: ['echo "$GREETING|$COLOUR|$WORD|$POD|$0|$1"; pwd; id -u; id -g; cat /files/colour; echo; cat /keys/word; echo; echo bye > /dev/termination-log', "$(WORD)", "$$(WORD)"]
        env:
        - {name: NAME, value: world}
        - {name: GREETING, value: "hello $(NAME) $$(NAME)"}
        - {name: COLOUR, valueFrom: {configMapKeyRef: {name: settings, key: colour}}}
        - {name: WORD, valueFrom: {secretKeyRef: {name: hidden, key: word}}}
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        volumeMounts:
        - {name: files, mountPath: /files}
        - {name: keys, mountPath: /keys, readOnly: true}
"#,
    );
    k.wait("condition=complete", "job/env");
    let pods = list_job_pods(k, "env");
    let name = pods[0]["metadata"]["name"].as_str().unwrap();
    let log = k.ok(&["logs", "job/env"]);
    assert_eq!(
        log.lines().skip(1).collect::<Vec<_>>(),
        ["/tmp", "1234", "2345", "green", "sesame"],
        "{log}"
    );
    assert!(
        log.starts_with(&format!("hello world $(NAME)|green|sesame|{name}|sesame|$(WORD)\n")),
        "{log}"
    );
    assert_eq!(terminated_state(&pods[0])["message"], "bye\n");
}

fn missing_image(k: &Kubectl) {
    // A connection to loopback port 1 is refused immediately.
    k.apply(
        &job("nowhere", "", "Never", "true")
            .replace("image: busybox", "image: 127.0.0.1:1/nothing:v1"),
    );
    let path = "{.status.containerStatuses[0].state.waiting.reason}";
    let reason =
        k.watch_until(&["pods", "-l", "job-name=nowhere"], path, |line| line.contains("Image"));
    assert!(matches!(reason.as_deref(), Some("ErrImagePull" | "ImagePullBackOff")), "{reason:?}");
    assert_eq!(get_object(k, &["job", "nowhere"])["status"]["active"], 1);
    k.ok(&["delete", "job", "nowhere"]);
}

fn missing_command(k: &Kubectl) {
    k.apply(
        &job("typo", "  backoffLimit: 0\n", "Never", "true")
            .replace("command: [sh, -c, \"true\"]", "command: [no-such-program]"),
    );
    k.wait("condition=failed", "job/typo");
    let pods = list_job_pods(k, "typo");
    assert_eq!(
        (&terminated_state(&pods[0])["exitCode"], &terminated_state(&pods[0])["reason"]),
        (&Value::from(128), &Value::from("StartError"))
    );
    assert!(
        terminated_state(&pods[0])["message"].as_str().unwrap().contains("no-such-program"),
        "{}",
        pods[0]["status"]
    );
}

fn graceful_termination(k: &Kubectl) {
    let manifest =
        job("polite", "", "Never", "trap 'echo asked; exit 0' TERM; echo ready; sleep 1000 & wait")
            .replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 30");
    k.apply(&manifest);
    k.wait("jsonpath={.status.ready}=1", "job/polite");
    let pod = list_job_pods(k, "polite")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    // Follow the log during the deletion to see that the container receives SIGTERM.
    let mut follow = k.command(&["logs", "-f", &pod]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("ready"));
    let deleted = k.output(&["delete", "job", "polite", "--cascade=foreground"]);
    assert!(deleted.status.success(), "{}", text(&deleted));
    assert_eq!(lines.next().as_deref(), Some("asked"));
    follow.wait().unwrap();
    assert_eq!(list_job_pods(k, "polite").len(), 0);
}

fn forced_deletion(k: &Kubectl) {
    let rules = "  podFailurePolicy:\n    rules:\n    - action: FailJob\n      \
         onExitCodes: {operator: In, values: [42]}\n  backoffLimit: 0\n";
    k.apply(&job("forced", rules, "Never", "trap 'exit 42' TERM; echo ready; sleep 1000 & wait"));
    k.wait("jsonpath={.status.ready}=1", "job/forced");
    let pod = list_job_pods(k, "forced")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let mut follow = k.command(&["logs", "-f", &pod]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("ready"));
    let deleted = k.output(&["delete", "pod", &pod, "--force"]);
    assert!(deleted.status.success(), "{}", text(&deleted));
    follow.wait().unwrap();
    k.wait("condition=failed", "job/forced");
    assert_eq!(
        get_job_conditions(k, "forced")[1].1,
        "PodFailurePolicy",
        "the container was killed before it could handle SIGTERM"
    );
}
