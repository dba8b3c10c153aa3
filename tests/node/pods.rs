//! End-to-end tests of Pod features, such as init containers, sidecars, probes, hooks, restart
//! rules and volumes, with real containers and kubectl.

mod compat;
mod containers;

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use libtest_mimic::Trial;
use piecework_fixture::{Kubectl, Server, binary_path, eventually, objects::get_object, suite};
use serde_json::Value;

type Check = fn(&Kubectl);

/// `make test` runs the checks whose names start with `smoke::`.
const CHECKS: &[(&str, Check)] = &[
    ("smoke::init containers and a sidecar", init_containers_and_a_sidecar),
    ("readiness and liveness", readiness_and_liveness),
    ("smoke::exec hooks and probes", exec_hooks_and_probes),
    ("probe interrupted by container exit", probe_interrupted_by_exit),
    ("volume subpaths", volume_subpaths),
    ("volumes within a ConfigMap", nested_volumes),
    ("exits that race with sidecars, hooks and probes", racing_exits),
    ("directories of any depth", deep_directories),
    ("smoke::ConfigMap volume updates", config_map_volume_updates),
    ("smoke::claims", claims),
    ("containers: etc files", containers::etc_files_are_shared),
    #[cfg(target_arch = "x86_64")]
    (I386_PROGRAMS, containers::i386_programs_run_under_the_filter),
    (IMAGE_VOLUMES, containers::image_volumes_are_node_directories),
    ("containers: open files", containers::open_files_follow_the_node),
    ("containers: out of memory", containers::an_oom_kill_ends_the_container),
    ("ephemeral volume claims", ephemeral_claims),
    ("Pod-level resources and groups", pod_level_settings),
    ("ExternalName and selectorless Services", external_name_service),
    ("rotated logs", rotated_logs),
    ("node admission and eviction", admission_and_eviction),
];

// The checks that need the image `with-volume`.
const I386_PROGRAMS: &str = "containers: 32-bit programs";
const IMAGE_VOLUMES: &str = "containers: image volumes";

/// The server's file descriptor limit. It is lower than the depth in `deep_directories`, so a
/// removal that holds one descriptor per level fails.
const MAX_OPEN_FILES: u64 = 2_000;

pub fn list_trials() -> Vec<Trial> {
    let start = |check: &str| {
        let mut command = Command::new("prlimit");
        command.args([&format!("--nofile={MAX_OPEN_FILES}"), binary_path(), "server"]);
        let server = Server::start_with(command);
        if [I386_PROGRAMS, IMAGE_VOLUMES].contains(&check) {
            server.import("with-volume-image");
        }
        server
    };
    suite::build_trials("node::pods", start, CHECKS.iter().chain(compat::CHECKS).copied())
}

/// Returns the first Pod of a Job, once the controller has created it.
fn get_job_pod(k: &Kubectl, job: &str) -> Value {
    eventually(|| {
        let pods = get_object(k, &["pods", "-l", &format!("job-name={job}")]);
        pods["items"].get(0).cloned().ok_or(format!("job/{job} has no Pod"))
    })
}

/// A container that runs a script with sh; `extra` is indented as fields of a container.
fn container(name: &str, script: &str, extra: &str) -> String {
    let script = serde_json::to_string(script).unwrap();
    format!(
        "      - name: {name}\n        image: busybox\n        command: [sh, -c, {script}]\n{extra}"
    )
}

fn job(
    name: &str,
    restart_policy: &str,
    init: &[String],
    containers: &[String],
    extra: &str,
) -> String {
    let init = if init.is_empty() {
        String::new()
    } else {
        format!("      initContainers:\n{}", init.concat())
    };
    // Restarts in place count against the limit too.
    let limit = if restart_policy == "OnFailure" { 3 } else { 0 };
    format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata:\n  name: {name}\nspec:\n  \
         backoffLimit: {limit}\n  template:\n    spec:\n      \
         restartPolicy: {restart_policy}\n      terminationGracePeriodSeconds: 5\n\
         {extra}{init}      containers:\n{}",
        containers.concat()
    )
}

const SHARED_VOLUME: &str = "      volumes: [{name: shared, emptyDir: {}}]\n";
const SHARED_MOUNT: &str = "        volumeMounts: [{name: shared, mountPath: /shared}]\n";

fn init_containers_and_a_sidecar(k: &Kubectl) {
    let init = [
        container("first", "echo first >> /shared/order; echo app > /dev/shm/next", SHARED_MOUNT),
        container(
            "side",
            "trap 'echo side ends >> /shared/order; cat /shared/order; exit 9' TERM; \
             echo side >> /shared/order; while :; do sleep 1 & wait $!; done",
            &format!("        restartPolicy: Always\n{SHARED_MOUNT}"),
        ),
        container(
            "last",
            "until grep -q side /shared/order; do sleep 0.1; done; echo last >> /shared/order",
            SHARED_MOUNT,
        ),
    ];
    // All containers share /dev/shm.
    let app = container("app", "cat /dev/shm/next >> /shared/order", SHARED_MOUNT);
    k.apply(&job("order", "Never", &init, &[app], SHARED_VOLUME));
    k.wait("condition=complete", "job/order");
    // The sidecar exits after the app, and its exit code is ignored. Its log shows the order.
    let pod = get_job_pod(k, "order");
    let name = pod["metadata"]["name"].as_str().unwrap();
    assert_eq!(k.ok(&["logs", name, "-c", "side"]), "first\nside\nlast\napp\nside ends\n");
    assert_eq!(pod["status"]["phase"], "Succeeded");
    assert_eq!(
        pod["status"]["initContainerStatuses"][1]["state"]["terminated"]["exitCode"], 9,
        "{}",
        pod["status"]
    );
    let row = k.ok(&["get", "pod", name, "--no-headers"]);
    assert!(row.contains("0/2") && row.contains("Completed"), "{row}");
}

fn readiness_and_liveness(k: &Kubectl) {
    let serve = "echo ok > /shared/live; exec httpd -f -v -p 8080 -h /shared 2>/shared/log";
    let probes = "        readinessProbe: {httpGet: {port: web, path: /ready}, periodSeconds: \
         1}\n        livenessProbe: {httpGet: {port: 8080, path: /live}, periodSeconds: 1, \
         failureThreshold: 2, terminationGracePeriodSeconds: 1}\n        \
         startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 60}\n        \
         ports: [{name: web, containerPort: 8080}]\n";
    // After a failed readiness probe, the second container makes readiness pass.
    let steps = "until grep -q response:404 /shared/log; do sleep 0.2; done; \
         echo ok > /shared/ready; sleep 300";
    let web = container("web", serve, &format!("{probes}{SHARED_MOUNT}"));
    let changes = container("changes", steps, SHARED_MOUNT);
    k.apply(&job("probed", "OnFailure", &[], &[web, changes], SHARED_VOLUME));
    k.wait("jsonpath={.status.ready}=1", "job/probed");
    let name = get_job_pod(k, "probed")["metadata"]["name"].as_str().unwrap().to_owned();
    k.ok(&["exec", &name, "-c", "changes", "--", "rm", "/shared/live"]);
    k.wait(
        "jsonpath={.status.containerStatuses[?(@.name==\"web\")].restartCount}=1",
        &format!("pod/{name}"),
    );
    let events = k.ok(&[
        "get",
        "events",
        "-o",
        "jsonpath={range .items[*]}{.reason}: {.message}{\"\\n\"}{end}",
    ]);
    for expected in [
        "Unhealthy: Readiness probe failed: HTTP probe failed with statuscode: 404",
        "Unhealthy: Liveness probe failed: HTTP probe failed with statuscode: 404",
        "Killing: Container web failed liveness probe, will be restarted",
    ] {
        assert!(events.contains(expected), "{expected} is not in {events}");
    }
    k.ok(&["delete", "job", "probed", "--timeout=60s"]);
}

fn probe_interrupted_by_exit(k: &Kubectl) {
    // Probe results in the first period are ignored.
    let probe = "        livenessProbe: {exec: {command: [sh, -c, 'touch /probed; \
         sleep 300']}, timeoutSeconds: 300, failureThreshold: 1, initialDelaySeconds: 2, \
         periodSeconds: 1}\n";
    let job = job(
        "just-probed",
        "OnFailure",
        &[],
        &[container("app", "until test -e /probed; do sleep 0.1; done", probe)],
        "",
    );
    k.apply(&job.replacen("  backoffLimit", "  parallelism: 4\n  backoffLimit", 1));
    k.wait("condition=complete", "job/just-probed");
    assert_eq!(
        k.ok(&[
            "get",
            "pods",
            "-l",
            "job-name=just-probed",
            "-o",
            "jsonpath={.items[*]..restartCount}"
        ]),
        "0 0 0 0"
    );
}

fn exec_hooks_and_probes(k: &Kubectl) {
    // The pause lets the child outlive its hook.
    let extra = "        readinessProbe: {exec: {command: [test, -e, /shared/started]}, \
         periodSeconds: 1}\n        lifecycle:\n          \
         postStart: {exec: {command: [sh, -c, '(sleep 1; echo late; touch /shared/started; \
         sleep 1000) &']}}\n          preStop: {exec: {command: [sh, -c, 'echo stopping > \
         /proc/1/fd/1']}}\n";
    let app = container(
        "app",
        "trap 'echo ends; exit 0' TERM; echo begins; while :; do sleep 1 & wait $!; done",
        &format!("{extra}{SHARED_MOUNT}"),
    );
    k.apply(&job("hooked", "Never", &[], &[app], SHARED_VOLUME));
    k.wait("jsonpath={.status.ready}=1", "job/hooked");
    let name = get_job_pod(k, "hooked")["metadata"]["name"].as_str().unwrap().to_owned();
    let mut log = k.command(&["logs", "-f", &name]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(log.stdout.take().unwrap()).lines().map(Result::unwrap);
    // The first line proves that kubectl is following the log.
    assert_eq!(lines.next().as_deref(), Some("begins"));
    k.ok(&["delete", "job", "hooked", "--timeout=60s"]);
    assert_eq!(lines.collect::<Vec<_>>(), ["stopping", "ends"]);
    assert!(log.wait().unwrap().success());
}

fn volume_subpaths(k: &Kubectl) {
    let volumes = "      securityContext: {fsGroup: 4711, runAsUser: 1000}\n      \
         volumes: [{name: shared, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory, \
         sizeLimit: 64Ki}}]\n";
    let mounts = "        env: [{name: WHO, valueFrom: {fieldRef: {fieldPath: \
         metadata.namespace}}}]\n        volumeMounts: [{name: shared, mountPath: /part, subPath: \
         a/b}, {name: shared, mountPath: /named, subPathExpr: $(WHO)}, {name: shared, mountPath: \
         all}, {name: memory, mountPath: /memory}]\n";
    let script = "echo 1 > /part/x; echo 2 > /named/y; cd /all; cat a/b/x $WHO/y; id -G; \
         stat -c %g:%a /memory; dd if=/dev/zero of=/memory/f bs=1k count=128 2>/dev/null || echo \
         full; ln -s /etc /all/out; ln -s /all/a /all/inside";
    let first = container("first", script, mounts);
    // The first container leaves a symlink that escapes the volume at the second one's subPath.
    let second = container(
        "second",
        "cat /part/passwd",
        "        volumeMounts: [{name: shared, mountPath: /part, subPath: out}]\n",
    );
    k.apply(&job("parts", "Never", &[first], &[second], volumes));
    let name = get_job_pod(k, "parts")["metadata"]["name"].as_str().unwrap().to_owned();
    k.wait(
        "jsonpath={.status.containerStatuses[0].state.terminated.reason}=StartError",
        &format!("pod/{name}"),
    );
    let pod = get_job_pod(k, "parts");
    assert_eq!(k.ok(&["logs", &name, "-c", "first"]), "1\n2\n0 4711\n4711:3777\nfull\n");
    let message =
        pod["status"]["containerStatuses"][0]["state"]["terminated"]["message"].as_str().unwrap();
    assert!(message.contains("subPath escapes its volume"), "{message}");
}

fn nested_volumes(k: &Kubectl) {
    k.ok(&["create", "configmap", "outer", "--from-literal=key=value"]);
    let volumes = "      volumes: [{name: shared, emptyDir: {}}, {name: outer, configMap: {name: \
         outer, items: [{key: key, path: ./file}]}}]\n";
    let mounts = "        volumeMounts: [{name: outer, mountPath: /app}, {name: shared, \
         mountPath: /app/cache}, {name: outer, mountPath: /app/again/, subPath: file}, {name: \
         outer, mountPath: /var/run/secrets}]\n        workingDir: /not/there\n        \
         securityContext: {readOnlyRootFilesystem: true}\n";
    let script = "cd /app; touch cache/x && cat file again; \
         touch y 2>/dev/null || ls /var/run/secrets/kubernetes.io/serviceaccount/token";
    k.apply(&job("nested", "Never", &[], &[container("app", script, mounts)], volumes));
    k.wait("condition=complete", "job/nested");
    assert_eq!(
        k.ok(&["logs", "job/nested"]),
        "valuevalue/var/run/secrets/kubernetes.io/serviceaccount/token\n"
    );
}

fn racing_exits(k: &Kubectl) {
    // A sidecar keeps writing to the stdout of a container that has exited.
    let flood = "until [ -s /shared/pid ]; do sleep 0.1; done; \
         exec 3>/proc/$(cat /shared/pid)/fd/1; touch /shared/begun; exec yes >&3";
    let side = container("side", flood, &format!("{SHARED_MOUNT}        restartPolicy: Always\n"));
    let app = container(
        "app",
        "echo $$$$ > /shared/pid; until [ -e /shared/begun ]; do sleep 0.1; done",
        SHARED_MOUNT,
    );
    k.apply(&job(
        "flooded",
        "Never",
        &[side],
        &[app],
        &format!("{SHARED_VOLUME}      shareProcessNamespace: true\n"),
    ));
    // A hook is still running when its container exits successfully.
    let hook = "        lifecycle: {postStart: {exec: {command: [sh, -c, 'touch /hooked; \
         exec sleep 600']}}}\n";
    k.apply(&job(
        "hooked",
        "OnFailure",
        &[],
        &[container("app", "until [ -e /hooked ]; do sleep 0.1; done", hook)],
        "",
    ));
    // A container exits with 0 each time its liveness probe terminates it.
    let probe = "        livenessProbe: {exec: {command: ['false']}, periodSeconds: 1, \
         failureThreshold: 1}\n";
    let exits_on_sigterm = job(
        "polite",
        "OnFailure",
        &[],
        &[container("app", "trap 'exit 0' TERM; while :; do sleep 0.1; done", probe)],
        "",
    );
    k.apply(&exits_on_sigterm.replace("backoffLimit: 3", "backoffLimit: 1"));
    k.wait("condition=failed", "job/polite");
    k.wait("condition=complete", "job/flooded");
    k.wait("condition=complete", "job/hooked");
    assert_eq!(get_job_pod(k, "hooked")["status"]["containerStatuses"][0]["restartCount"], 0);
}

fn deep_directories(k: &Kubectl) {
    // Nest 500 levels at a time to stay within PATH_MAX.
    let script = "cd /shared; d=$(printf 'd/%.0s' $(seq 500)); mkdir t; i=0; while [ $i -lt 5 ]; \
         do mkdir -p n/$d && mv t n/${d}t && mv n t || exit 1; i=$((i+1)); done";
    k.apply(&job("deep", "Never", &[], &[container("app", script, SHARED_MOUNT)], SHARED_VOLUME));
    k.wait("condition=complete", "job/deep");
    let name = get_job_pod(k, "deep")["metadata"]["name"].as_str().unwrap().to_owned();
    k.ok(&["delete", "job", "deep", "--timeout=60s"]);
    // The Pod object is deleted only after its volumes.
    k.wait("delete", &format!("pod/{name}"));
}

/// The Pod waits for a missing ConfigMap and sees updates while it runs.
fn config_map_volume_updates(k: &Kubectl) {
    let volumes = "      volumes: [{name: shared, configMap: {name: late}}]\n";
    let script =
        "cat /shared/file; until grep -q two /shared/file; do sleep 0.1; done; cat /shared/file";
    k.apply(&job("follows", "Never", &[], &[container("app", script, SHARED_MOUNT)], volumes));
    let expected =
        "FailedMount MountVolume.SetUp failed for volume \"shared\" : configmap \"late\" not found";
    assert!(k.watch_until(&["events"], "{.reason} {.message}", |line| line == expected).is_some());
    let name = get_job_pod(k, "follows")["metadata"]["name"].as_str().unwrap().to_owned();
    k.wait(
        "jsonpath={.status.containerStatuses[0].state.waiting.reason}=ContainerCreating",
        &format!("pod/{name}"),
    );
    k.apply("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: late}\ndata: {file: \"one\\n\"}\n");
    k.wait("jsonpath={.status.ready}=1", "job/follows");
    k.ok(&["patch", "configmap", "late", "-p", "{\"data\":{\"file\":\"two\\n\"}}"]);
    // A Pod metadata change triggers a refresh, which could otherwise take 30 seconds.
    k.ok(&["annotate", "pod", &name, "look=now"]);
    k.wait("condition=complete", "job/follows");
    assert_eq!(k.ok(&["logs", &name]), "one\ntwo\n");
}

fn claims(k: &Kubectl) {
    let classes = k.ok(&["get", "sc"]);
    assert!(
        classes.contains(
            "local (default)   piecework.dev/host-directory   Delete          \
         WaitForFirstConsumer   true"
        ),
        "{classes}"
    );
    k.apply(
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\n\
         spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}\n",
    );
    k.wait("jsonpath={.status.phase}=Pending", "pvc/data");
    let volumes = "      volumes: [{name: shared, persistentVolumeClaim: {claimName: data}}]\n";
    let run = |name: &str, script: &str| {
        k.apply(&job(name, "Never", &[], &[container("app", script, SHARED_MOUNT)], volumes));
        k.wait("condition=complete", &format!("job/{name}"));
    };
    run("writes", "echo kept > /shared/file");
    run("reads", "grep kept /shared/file");
    let claim = get_object(k, &["pvc", "data"]);
    let volume = claim["spec"]["volumeName"].as_str().unwrap().to_owned();
    let row = k.ok(&["get", "pvc", "data", "--no-headers"]);
    let cells: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(cells[..6], ["data", "Bound", volume.as_str(), "1Gi", "RWO", "local"]);
    let path =
        get_object(k, &["pv", &volume])["spec"]["hostPath"]["path"].as_str().unwrap().to_owned();
    assert_eq!(std::fs::read_to_string(format!("{path}/file")).unwrap(), "kept\n");
    // A Pod with a missing claim stays unscheduled and reports why.
    k.apply(&job(
        "absent",
        "Never",
        &[],
        &[container("app", "true", SHARED_MOUNT)],
        "      volumes: [{name: shared, persistentVolumeClaim: {claimName: none}}]\n",
    ));
    let message = "jsonpath={.status.conditions[?(@.type==\"PodScheduled\")].message}";
    let name = get_job_pod(k, "absent")["metadata"]["name"].as_str().unwrap().to_owned();
    let expected = "0/1 nodes are available: persistentvolumeclaim \"none\" not found. \
         preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.";
    k.wait(&format!("{message}={expected}"), &format!("pod/{name}"));
    // A claim is protected while any Pod references it, even a finished one. The volume and its
    // directory are removed with the claim, regardless of deletion order.
    k.ok(&["delete", "pv", &volume, "--wait=false"]);
    k.ok(&["delete", "pvc", "data", "--wait=false"]);
    assert!(std::path::Path::new(&path).exists());
    k.ok(&["delete", "job", "writes", "reads"]);
    k.wait("delete", "pvc/data");
    k.wait("delete", &format!("pv/{volume}"));
    assert!(!std::path::Path::new(&path).exists());
}

fn ephemeral_claims(k: &Kubectl) {
    let claim = "{spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}";
    let volumes =
        format!("      volumes: [{{name: shared, ephemeral: {{volumeClaimTemplate: {claim}}}}}]\n");
    let manifest = job(
        "scratch",
        "Never",
        &[],
        &[container("app", "mkdir /shared/first", SHARED_MOUNT)],
        &volumes,
    );
    // The second Pod would fail in the first one's volume.
    k.apply(&manifest.replace("  backoffLimit:", "  completions: 2\n  backoffLimit:"));
    k.wait("condition=complete", "job/scratch");
    let claims = get_object(k, &["pvc"])["items"].as_array().unwrap().clone();
    let name = get_job_pod(k, "scratch")["metadata"]["name"].as_str().unwrap().to_owned();
    assert_eq!(
        (claims.len(), claims[0]["metadata"]["name"].as_str()),
        (2, Some(format!("{name}-shared").as_str()))
    );
    k.ok(&["delete", "job", "scratch", "--cascade=foreground"]);
    for claim in claims {
        k.wait("delete", &format!("pv/{}", claim["spec"]["volumeName"].as_str().unwrap()));
    }
}

fn pod_level_settings(k: &Kubectl) {
    let pod_fields = "      resources: {limits: {cpu: 500m, memory: 64Mi}}\n      \
         securityContext: {supplementalGroups: [7], supplementalGroupsPolicy: Strict, \
         appArmorProfile: {type: Unconfined}}\n";
    let variable = "        env: [{name: MOST, valueFrom: {resourceFieldRef: {resource: \
         limits.memory, divisor: 1Mi}}}]\n";
    let script = "echo $MOST; id -G; cat /sys/fs/cgroup/memory.max \
         /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null; true";
    k.apply(&job("whole", "Never", &[], &[container("app", script, variable)], pod_fields));
    k.wait("condition=complete", "job/whole");
    assert_eq!(k.ok(&["logs", "job/whole"]), "64\n0 7\n67108864\n");
    assert_eq!(get_job_pod(k, "whole")["status"]["qosClass"], "Guaranteed");
}

/// Resolves an ExternalName Service that points to a Service with manual Endpoints.
fn external_name_service(k: &Kubectl) {
    let server =
        container("app", "echo found > /tmp/index.html; exec httpd -f -p 8080 -h /tmp", "");
    k.apply(&job("behind", "Never", &[], &[server], ""));
    k.wait("jsonpath={.status.ready}=1", "job/behind");
    let backend = get_job_pod(k, "behind");
    let [address, namespace] = [&backend["status"]["podIP"], &backend["metadata"]["namespace"]]
        .map(|text| text.as_str().unwrap());
    k.apply(&format!(
        "---\n{{apiVersion: v1, kind: Service, metadata: {{name: manual}}, spec: {{ports: \
         [{{port: 80}}]}}}}\n---\n{{apiVersion: v1, kind: Endpoints, metadata: {{name: manual}}, \
         subsets: [{{addresses: [{{ip: {address}}}], ports: [{{port: 8080}}]}}]}}\n"
    ));
    k.ok(&[
        "create",
        "service",
        "externalname",
        "alias",
        "--external-name",
        &format!("manual.{namespace}.svc.cluster.local"),
    ]);
    let client = container(
        "app",
        r"until printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 alias 80 2>/dev/null | grep -x found; do sleep 0.2; done",
        "",
    );
    k.apply(&job("asks", "Never", &[], &[client], ""));
    k.wait("condition=complete", "job/asks");
    assert_eq!(k.ok(&["logs", "job/asks"]), "found\n");
}

/// Reads a log that spans more than three 10 MiB files.
fn rotated_logs(k: &Kubectl) {
    let script = "echo start; until [ -e /go ]; do sleep 0.1; done; \
         i=0; while [ $i -lt 340 ]; do yes $(printf %1023d $i | tr ' ' x) | \
         head -n 100; i=$((i+1)); done; echo end";
    k.apply(&job("chatty", "Never", &[], &[container("app", script, "")], ""));
    k.wait("jsonpath={.status.ready}=1", "job/chatty");
    let followed = k.follow_gated_log("job/chatty");
    k.wait("condition=complete", "job/chatty");
    let lines: String = (0..340).map(|number| format!("{number:x>1023}\n").repeat(100)).collect();
    let expected = format!("start\n{lines}end\n");
    assert!(followed == expected, "{} of {} bytes were followed", followed.len(), expected.len());
    let read = k.ok(&["logs", "job/chatty"]);
    assert!(read == expected, "{} of {} bytes were read", read.len(), expected.len());
    assert_eq!(k.ok(&["logs", "job/chatty", "--tail=1"]), "end\n");
    let long = k.ok(&["logs", "job/chatty", "--tail=20001"]);
    assert!(
        expected.ends_with(&long) && long.lines().count() == 20_001,
        "{}",
        long.lines().count()
    );
}

fn admission_and_eviction(k: &Kubectl) {
    // Set `nodeName` to bypass the scheduler's resource check.
    let node = k.jsonpath(&["nodes"], "{.items[0].metadata.name}");
    k.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: huge}}\nspec:\n  nodeName: {node}\n  \
         restartPolicy: Never\n  containers:\n  - {{name: main, image: busybox, command: \
         ['true'], resources: {{requests: {{cpu: '100000'}}}}}}\n"
    ));
    k.wait("jsonpath={.status.reason}=OutOfcpu", "pod/huge");
    let message = k.jsonpath(&["pod", "huge"], "{.status.phase} {.status.message}");
    assert!(
        message.starts_with(
            "Failed Pod was rejected: Node didn't have enough resource: cpu, \
             requested: 100000000, used: "
        ),
        "{message}"
    );

    let volumes = "      volumes: [{name: shared, emptyDir: {sizeLimit: 1Mi}}]\n";
    let script = "dd if=/dev/zero of=/shared/big bs=1M count=3 2>/dev/null; sleep 100000";
    k.apply(&job("greedy", "Never", &[], &[container("app", script, SHARED_MOUNT)], volumes));
    k.wait("condition=failed", "job/greedy");
    let pod = get_job_pod(k, "greedy");
    assert_eq!(
        (&pod["status"]["phase"], &pod["status"]["reason"]),
        (&Value::from("Failed"), &Value::from("Evicted"))
    );
    assert_eq!(
        pod["status"]["message"],
        "Usage of EmptyDir volume \"shared\" exceeds the limit \"1Mi\". "
    );
    // Exceeding its own limit is not a disruption, unlike node pressure (`tests/node/agent.rs`).
    let conditions = pod["status"]["conditions"].as_array().unwrap();
    assert!(
        conditions.iter().all(|condition| condition["type"] != "DisruptionTarget"),
        "{conditions:?}"
    );
}
