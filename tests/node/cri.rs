//! Runs Pods through the CRI on a private containerd with runc and Debian's CNI plugins, and checks
//! that nothing leaks. The host's own containerd is not used.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use piecework_fixture::{
    Kubectl, PRINT_TERMINAL_SIZE, Server,
    containerd::{Containerd, boot},
    job, newest_kubectl,
    objects::{get_object, list_attempts},
    text, usage, with_host_path, wrap_in_terminal,
};
use piecework_harness::host_test;
use piecework_runtime::state::{directories::Directories, leftovers};
use serde_json::json;

#[host_test(Root, Program("containerd"), Program("runc"), Program("/usr/lib/cni/bridge"))]
fn jobs_through_containerd() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let mut containerd = Containerd::start(directory.path());
    let data = directory.path().join("data");
    let runtime = format!("--runtime=cri=unix://{}", directory.path().join("socket").display());
    let mut server = Server::start_in(&data, &[&runtime]);
    let k = Kubectl::new(&newest_kubectl(), &server, "cri");
    let node = get_object(&k, &["nodes"]);
    assert!(
        node["items"][0]["status"]["nodeInfo"]["containerRuntimeVersion"]
            .as_str()
            .unwrap()
            .starts_with("containerd://1."),
        "{node:#}"
    );

    // Logs, environment, a ConfigMap, a subPath mount, the hostname and limits.
    k.ok(&["create", "configmap", "settings", "--from-literal=colour=blue"]);
    let manifest = r#"
apiVersion: batch/v1
kind: Job
metadata: {name: all}
spec:
  template:
    spec:
      restartPolicy: Never
      initContainers:
      - {name: first, image: "busybox:test", command: [sh, -c, "mkdir -p /work/part; echo begun > /work/part/file"], volumeMounts: [{name: work, mountPath: /work}]}
      containers:
      - name: main
        image: busybox:test
        command: [sh, -c, "echo $COLOUR; cat /settings/colour; echo; cat /part/file; grep -c $(hostname) /etc/hosts; id -u; grep Seccomp: /proc/self/status; cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max 2>/dev/null; true"]
        env: [{name: COLOUR, valueFrom: {configMapKeyRef: {name: settings, key: colour}}}]
        resources: {limits: {memory: 64Mi}}
        securityContext: {runAsUser: 1000}
        volumeMounts: [{name: settings, mountPath: /settings}, {name: work, mountPath: /part, subPath: part}]
      volumes: [{name: settings, configMap: {name: settings}}, {name: work, emptyDir: {}}]
"#;
    k.apply(manifest);
    k.wait("condition=complete", "job/all");
    assert_eq!(k.ok(&["logs", "job/all"]), "blue\nblue\nbegun\n1\n1000\nSeccomp:\t2\n67108864\n");

    // A rotated log is read as one stream. The container waits until its output is in the log
    // files, because Debian's containerd drops buffered output when a container exits
    // (docs/reference/compat.md).
    let verbose_script = "seq 300000; until [ -e /logs/*much*/*/0.log.1.zst ] && \
         grep -q more /logs/*much*/*/0.log; do yes more | head -n 30000; usleep 100000; done";
    k.apply(
        &with_host_path(
            &data.join("node/logs"),
            "/logs",
            &job("much", "", "Never", verbose_script),
        )
        .replace("busybox", "busybox:test"),
    );
    k.wait("condition=complete", "job/much");
    let log = k.ok(&["logs", "job/much"]);
    let lines: Vec<&str> = log.lines().take_while(|line| *line != "more").collect();
    let in_order =
        lines.iter().zip(1..).take_while(|(line, number)| line.parse() == Ok(*number)).count();
    assert_eq!(
        (in_order, lines.len()),
        (300_000, 300_000),
        "next lines: {:?}",
        &lines[in_order..lines.len().min(in_order + 3)]
    );

    // The history has the same output, but the CRI reports no usage after an exit.
    let attempts = list_attempts(&k, "cri", "much");
    assert!(attempts.len() == 1 && attempts[0]["log"] == log, "the archived output differs");
    assert!(attempts[0]["cpuMicroseconds"].is_null());

    // The batch runner needs nothing from the runtime.
    let spec = "  completions: 2\n  completionMode: Indexed\n";
    let policy = "Never\n      securityContext: {runAsUser: 1000}";
    let manifest = job("items", spec, policy, "echo $JOB_COMPLETION_INDEX; id -u")
        .replace("metadata:\n", "metadata:\n  annotations: {piecework.dev/batch: '2'}\n");
    k.apply(&manifest.replace("busybox", "busybox:test"));
    k.wait("condition=complete", "job/items");
    let items = list_attempts(&k, "cri", "items");
    assert_eq!(json!([items[0]["log"], items[1]["log"]]), json!(["0\n1000\n", "1\n1000\n"]));
    assert_eq!(items[0]["pod"], items[1]["pod"]);
    k.ok(&["delete", "job/items", "--cascade=foreground"]);

    // The handler reaches containerd, which has none of this name. User namespaces are refused.
    k.apply("apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: vm}\nhandler: vm\n");
    for (name, field, message) in [
        ("handler", "runtimeClassName: vm", "no runtime for \"vm\""),
        ("users", "hostUsers: false", "requires the built-in runtime"),
    ] {
        let manifest = job(name, "", &format!("Never\n      {field}"), "true");
        k.apply(&manifest.replace("busybox", "busybox:test"));
        k.watch_until(&["events"], "{.message}", |line| line.contains(message)).expect(message);
        k.ok(&["delete", "job", name, "--cascade=foreground"]);
    }

    // Exit codes, termination messages, missing executables and retries.
    k.apply(
        &job("fails", "  backoffLimit: 1\n", "Never", "echo why > /dev/termination-log; exit 3")
            .replace("busybox", "busybox:test"),
    );
    k.wait("condition=failed", "job/fails");
    let pods = get_object(&k, &["pods", "-l", "job-name=fails"]);
    assert_eq!(pods["items"].as_array().unwrap().len(), 2);
    let termination = &pods["items"][0]["status"]["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(
        (&termination["exitCode"], &termination["message"], &termination["reason"]),
        (&json!(3), &json!("why\n"), &json!("Error")),
        "{termination}"
    );
    k.ok(&[
        "run",
        "nothing",
        "--image=busybox:test",
        "--restart=Never",
        "--image-pull-policy=IfNotPresent",
        "--command",
        "--",
        "/no/such/program",
    ]);
    k.wait("jsonpath={.status.phase}=Failed", "pod/nothing");
    let state =
        get_object(&k, &["pod", "nothing"])["status"]["containerStatuses"][0]["state"]["terminated"]
            .clone();
    assert_eq!(
        (&state["reason"], &state["exitCode"]),
        (&json!("StartError"), &json!(128)),
        "{state}"
    );

    // A command's output bypasses containerd, which drops carriage returns and last lines.
    let mut cli = Kubectl::new(&newest_kubectl(), &server, "default");
    cli.program = piecework_fixture::binary_path().into();
    let script = r"seq 30000 > /f; cat /f; printf 'a,b\r\nend'";
    let expected = String::from_iter((1..=30000).map(|line| format!("{line}\n"))) + "a,b\r\nend";
    let run = ["run", "--attach", "--name=exact", "--image=busybox:test", "--", "sh", "-c", script];
    assert!(cli.ok(&run) == expected && cli.ok(&["results", "exact"]) == expected);
    cli.ok(&["delete", "job/exact", "--cascade=foreground"]);

    // containerd does not tell lost input from its end, so a command gets none.
    let run = ["run", "--attach", "-i", "--name=piped", "--image=busybox:test", "--", "wc", "-l"];
    let piped = cli.run_with_stdin(&run, "one\n");
    assert!(!piped.status.success() && text(&piped).contains("< /dev/null"), "{}", text(&piped));
    cli.ok(&["delete", "job/piped", "--cascade=foreground", "--ignore-not-found"]);

    // A long-running Pod for probes, exec, networking and recovery after a server crash.
    let server_pod = r#"
apiVersion: v1
kind: Pod
metadata: {name: stays, labels: {app: stays}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: busybox:test
    command: [sh, -c, "touch /up; echo started; while :; do echo pong | nc -l -p 7000; done"]
    readinessProbe: {exec: {command: [cat, /up]}, periodSeconds: 1}
"#;
    k.apply(server_pod);
    k.wait("condition=ready", "pod/stays");
    assert_eq!(
        k.ok(&["exec", "stays", "--", "sh", "-c", "echo inside; hostname"]),
        "inside\nstays\n"
    );
    // The probe uses CPU time every second.
    usage::wait_for_usage(&k, "stays", |usage| usage.cpu_nanocores > 0 && usage.memory_bytes > 0);
    // Exec with stdin EOF and an exit code, then a TTY, then attach.
    let piped =
        k.run_with_stdin(&["exec", "-i", "stays", "--", "sh", "-c", "wc -c; exit 5"], "1234567");
    assert_eq!(
        (piped.status.code(), String::from_utf8_lossy(&piped.stdout).trim()),
        (Some(5), "7"),
        "{}",
        text(&piped)
    );
    let stderr = k.fails(&["exec", "stays", "--", "/no/such/program"]);
    assert!(stderr.contains("no such file or directory"), "{stderr}");
    // An ephemeral container with more privileges than the Pod sees its target's processes. Older
    // kubectl versions lack the profile.
    if k.minor() >= 30 {
        let container = k.jsonpath(&["pod", "stays"], "{.spec.containers[0].name}");
        let target = format!("--target={container}");
        let script = "tr '\\0' ' ' < /proc/1/cmdline";
        let debug_args = [
            "debug",
            "stays",
            "--image=busybox:test",
            "--profile=sysadmin",
            &target,
            "--container=look",
            "--",
            "sh",
            "-c",
            script,
        ];
        k.ok(&debug_args);
        k.watch_until(
            &["pods", "--field-selector=metadata.name=stays"],
            "{.status.ephemeralContainerStatuses[0].state.terminated.exitCode}",
            |code| code == "0",
        )
        .expect("the debug container should exit with code 0");
        let output = k.ok(&["logs", "stays", "-c", "look"]);
        assert!(output.contains("sh -c"), "{output}");
    }
    let output = text(
        &wrap_in_terminal(&k.command(&[
            "exec",
            "-it",
            "stays",
            "--",
            "sh",
            "-c",
            PRINT_TERMINAL_SIZE,
        ]))
        .output()
        .unwrap(),
    );
    assert!(output.contains("33 99"), "{output}");
    check_attach(&k);
    // A stop signal that overrides the image's.
    let stop_signal_pod = r#"
apiVersion: v1
kind: Pod
metadata: {name: stops}
spec:
  os: {name: linux}
  restartPolicy: Never
  containers:
  - name: main
    image: busybox:test
    command: [sh, -c, "trap 'exit 7' USR1; trap 'exit 8' TERM; touch /up; sleep 3600 & wait"]
    readinessProbe: {exec: {command: [cat, /up]}, periodSeconds: 1}
    lifecycle: {stopSignal: SIGUSR1}
"#;
    k.apply(stop_signal_pod);
    k.wait("condition=ready", "pod/stops");
    k.ok(&["patch", "pod", "stops", "-p", r#"{"spec": {"activeDeadlineSeconds": 1}}"#]);
    let code = k.watch_until(
        &["pods", "--field-selector=metadata.name=stops"],
        "{.status.containerStatuses[0].state.terminated.exitCode}",
        |code| !code.is_empty(),
    );
    assert_eq!(code.as_deref(), Some("7"));
    // Reach a Service by name from another Pod and from its own backend, and reach the API server.
    k.ok(&["expose", "pod", "stays", "--port=80", "--target-port=7000"]);
    let client_script = "until [ \"$(nc -w 5 stays 80 </dev/null)\" = pong ]; do :; done; \
         nslookup kubernetes.default.svc.cluster.local | grep -c 10.96.0.1; \
         nc -w 5 kubernetes.default.svc 443 </dev/null && echo reached";
    k.apply(
        &job("asks", "  backoffLimit: 0\n", "Never", client_script)
            .replace("busybox", "busybox:test"),
    );
    k.wait("condition=complete", "job/asks");
    assert!(k.ok(&["logs", "job/asks"]).ends_with("reached\n"));
    assert_eq!(
        k.ok(&[
            "exec",
            "stays",
            "--",
            "sh",
            "-c",
            "until [ \"$(nc -w 5 stays.cri 80 </dev/null)\" = pong ]; do :; done; echo itself"
        ]),
        "itself\n"
    );
    let before = get_object(&k, &["pod", "stays"]);
    let address = before["status"]["podIP"].as_str().unwrap();
    assert!(address.starts_with("10.254.93."), "{address}");
    let mut stream = std::net::TcpStream::connect((address, 7000)).unwrap();
    let mut response = String::new();
    std::io::Read::read_to_string(&mut stream, &mut response).unwrap();
    assert_eq!(response, "pong\n");
    // While the runtime is down the node is not ready, but running Pods are unaffected.
    containerd.stop();
    let readiness = r#"{.status.conditions[?(@.type=="Ready")].message}"#;
    assert!(
        k.watch_until(&["nodes"], readiness, |message| message.contains("cannot be reached"))
            .is_some()
    );
    containerd.process = boot(directory.path());
    assert!(
        k.watch_until(&["nodes"], readiness, |message| message.ends_with("ready status")).is_some()
    );
    server.kill();
    // Simulate the leftovers of a sandbox that was removed just before the crash.
    let leftover = data.join("runtime/cri/gone");
    fs::create_dir_all(leftover.join("etc")).unwrap();
    let mut server = Server::start_in(&data, &[&runtime]);
    let k = Kubectl::new(&newest_kubectl(), &server, "after");
    let server_pod = ["-n", "cri", "pod", "stays"];
    k.ok(&["-n", "cri", "wait", "--for=condition=ready", "pod/stays", "--timeout=60s"]);
    assert_eq!(k.ok(&["-n", "cri", "exec", "stays", "--", "ls", "/up"]), "/up\n");
    assert!(!leftover.exists());
    let after = get_object(&k, &server_pod);
    assert_eq!(
        before["status"]["containerStatuses"][0]["containerID"],
        after["status"]["containerStatuses"][0]["containerID"]
    );
    assert_eq!(after["status"]["containerStatuses"][0]["restartCount"], 0);
    assert_eq!(k.ok(&["-n", "cri", "logs", "stays"]), "started\n");
    // A sandbox that dies is recreated.
    for task in containerd.ctr(&["tasks", "list"]).lines().filter(|line| line.contains("RUNNING")) {
        let process = task.split_whitespace().nth(1).unwrap().parse().unwrap();
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(process),
            nix::sys::signal::Signal::SIGKILL,
        );
    }
    let state = "{.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}";
    let server_pod = ["-n", "cri", "pods", "--field-selector=metadata.name=stays"];
    assert!(
        k.watch_until(&server_pod, state, |state| state.ends_with(" true")
            && !state.starts_with('0'))
            .is_some()
    );

    server.stop();
    assert_eq!(containerd.ctr(&["containers", "list", "-q"]), "", "every container is removed");
    drop(containerd);
    let directories = Directories::new(fs::canonicalize(data.join("runtime")).unwrap());
    assert_eq!(leftovers::list(&directories), Vec::<String>::new());
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let leftover: Vec<&str> =
        mounts.lines().filter(|line| line.contains(directory.path().to_str().unwrap())).collect();
    assert!(leftover.is_empty(), "{leftover:#?}");
}

/// containerd forwards input before it subscribes the client to output, so only the log is sure to
/// have the reply to the first line.
fn check_attach(k: &Kubectl) {
    let pod = r#"
apiVersion: v1
kind: Pod
metadata: {name: listens}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 120
  containers:
  - name: main
    image: busybox:test
    stdin: true
    stdinOnce: true
    command: [sh, -c, 'while usleep 100000; do echo tick; done & while read line; do echo "<$line>"; done']
"#;
    k.apply(pod);
    k.wait("condition=ready", "pod/listens");
    let mut command = k.command(&["attach", "-i", "listens"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for (input, expected) in [("one", "tick"), ("two", "<two>")] {
        writeln!(stdin, "{input}").unwrap();
        assert!(lines.any(|line| line.unwrap() == expected), "attach did not print {expected}");
    }
    drop(stdin);
    child.wait().unwrap();
    k.wait("jsonpath={.status.phase}=Succeeded", "pod/listens");
    assert_eq!(k.ok(&["logs", "listens"]).replace("tick\n", ""), "<one>\n<two>\n");
}
