//! Complete container logs, and the `logs` and `history` commands.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, objects::wait_for_record,
    text,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::Value;

const THREE_ITEMS: &str =
    "  completionMode: Indexed\n  completions: 3\n  parallelism: 3\n  backoffLimitPerIndex: 0\n";

/// Calls `test` with kubectl and piecework's own client.
fn with_server(arguments: &[&str], test: impl FnOnce(&Kubectl, &Kubectl)) {
    let data = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    import_busybox(data.path());
    let mut server = Server::start_in(data.path(), arguments);
    let [kubectl, mut cli] = [(); 2].map(|()| Kubectl::new(&newest_kubectl(), &server, "default"));
    cli.program = binary_path().into();
    test(&kubectl, &cli);
    server.stop();
}

fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[host_test(Root)]
fn long_output_is_complete_or_reported_as_truncated() {
    with_server(&["--container-log-max-size=1Mi"], |k, cli| {
        let script = "for i in $(seq 7000); do printf %9999d $i; echo; done";
        k.apply(&job("long", "", "Never", script));
        k.apply(&job("noise", "", "Never", "head -c 24000000 /dev/urandom"));
        k.wait("condition=complete", "job/long");
        let expected: String = (1..=7000).map(|number| format!("{number:9999}\n")).collect();
        assert!(k.ok(&split("logs job/long")) == expected);
        assert!(k.ok(&split("logs job/long --tail=2500")) == expected[45_000_000..]);
        k.wait("condition=complete", "job/noise");
        let start = k.output(&split("logs job/noise --since=1h --limit-bytes=99"));
        assert!(start.stdout.starts_with(piecework_api::pod::LOG_GAP.as_bytes()));

        k.ok(&split("delete jobs --all --cascade=foreground"));
        assert!(cli.ok(&split("logs job/long")) == expected);
        let noise = cli.output(&split("logs noise --all --limit-bytes=1"));
        assert!(text(&noise).contains("is truncated"), "{}", text(&noise));
        assert_eq!(noise.status.code(), Some(1));
    });
}

#[host_test(Root)]
fn reads_attempts_with_and_without_history() {
    for arguments in [&[][..], &["--no-history"]] {
        with_server(arguments, |k, cli| {
            let script = "i=$JOB_COMPLETION_INDEX; echo a$i; printf b$i; test $i != 1";
            k.apply(&job("x", THREE_ITEMS, "Never", script));
            k.wait("condition=failed", "job/x");
            check_selection(cli);
            if arguments.is_empty() {
                k.ok(&split("delete job x --cascade=foreground"));
                wait_for_record(k, "x", "Failed");
                check_selection(cli);
                check_history(cli);
            }
        });
    }
}

fn check_selection(cli: &Kubectl) {
    for (flags, expected) in [
        ("--all", "a0\nb0\na1\nb1\na2\nb2"),
        ("--all -f --tail=1", "b0\nb1\nb2"),
        ("--all --since-time=2999-01-01T00:00:00Z", ""),
        ("--index=2 --limit-bytes=4", "a2\nb"),
        ("--failed", "a1\nb1"),
    ] {
        assert_eq!(cli.ok(&split(&format!("logs job/x {flags}"))), expected, "{flags}");
    }
    let prefixed = cli.ok(&split("logs x --all --prefix"));
    assert_eq!(prefixed.lines().filter(|line| line.starts_with("[1 pod/x-1-")).count(), 2);
    let list: Value = serde_json::from_str(&cli.ok(&split("logs x -o json"))).unwrap();
    assert_eq!(list["items"][1]["text"], "a1\nb1");
    for flags in ["x --index=3", "x --all -c none", "x --all --previous", "pod/x --all"] {
        assert_eq!(cli.output(&split(&format!("logs {flags}"))).status.code(), Some(2), "{flags}");
    }
}

fn check_history(cli: &Kubectl) {
    let plain = cli.output(&split("logs job/x"));
    assert!(plain.stdout == b"a1\nb1" && text(&plain).contains("3 attempts"), "{}", text(&plain));
    assert!(cli.ok(&split("history -A --failed")).contains("2/3"));
    let failed = cli.ok(&split("history x --failed"));
    assert!(failed.contains("Error") && !failed.contains("Completed"), "{failed}");
    assert!(cli.ok(&split("history x --manifest")).contains("kind: Job"));
    let record: Value = serde_json::from_str(&cli.ok(&split("history job/x -o json"))).unwrap();
    assert_eq!(record["attempts"][1]["exitCode"], 1);
    cli.ok(&split("history --purge x"));
    cli.fails(&split("logs x --all"));
    cli.ok(&split("history --purge -A"));
}

#[smoke_test(Root)]
fn follows_all_items_until_the_job_ends() {
    with_server(&[], |k, cli| {
        let script = "mkfifo /go; echo start; cat /go; echo end";
        k.apply(&job("x", THREE_ITEMS, "Never", script));
        let mut follower =
            cli.command(&split("logs x --all -f")).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.by_ref().take(3).collect::<Vec<_>>(), ["start"; 3]);
        assert_eq!(cli.ok(&split("logs x --all")), "start\n".repeat(3));
        for pod in k.ok(&split("get pods -o name")).lines() {
            // The container can exit before the command does.
            k.output(&["exec", pod, "--", "sh", "-c", ": > /go"]);
        }
        assert_eq!(lines.collect::<Vec<_>>(), ["end"; 3]);
        assert!(follower.wait().unwrap().success());
    });
}

#[smoke_test(Root)]
fn a_follower_continues_after_a_restart_of_the_server() {
    let data = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    import_busybox(data.path());
    let mut server = Server::start_in(data.path(), &[]);
    let run = |line: &str| {
        let mut command = Command::new(binary_path());
        let (verb, rest) = line.split_once(' ').unwrap();
        command.args([verb, "--data-dir"]).arg(data.path()).args(split(rest));
        command
    };
    let gate = data.path().join("gate");
    std::fs::create_dir(&gate).unwrap();
    let script = "echo before; until test -e /gate/open; do sleep 0.1; done; echo after";
    let submit =
        format!("submit --name command --image busybox --mount {}:/gate --", gate.display());
    assert!(run(&submit).args(["sh", "-c", script]).status().unwrap().success());
    let volume = format!("[{{name: gate, hostPath: {{path: {}}}}}]", gate.display());
    let manifest = format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: manifest}}, spec: {{template: {{spec: \
         {{restartPolicy: Never, volumes: {volume}, containers: [{{name: main, image: busybox, \
         command: [sh, -c, '{script}'], volumeMounts: [{{name: gate, mountPath: /gate}}]}}]}}}}}}}}"
    );
    Kubectl::new(&newest_kubectl(), &server, "default").apply(&manifest);

    let followers = ["command", "manifest"].map(|name| {
        let mut follower = run(&format!("logs -f {name}")).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "before");
        (follower, lines)
    });
    server.kill();
    std::fs::write(gate.join("open"), "").unwrap();
    let mut server = Server::start_in(data.path(), &[]);
    for (mut follower, lines) in followers {
        assert_eq!(lines.collect::<Vec<_>>(), ["after"]);
        assert!(follower.wait().unwrap().success());
    }
    server.stop();
}
