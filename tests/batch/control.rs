//! Server selection, `why`, `wait`, `suspend`, `resume`, `cancel`, `trigger` and `apply --force`.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_fixture::{
    Kubectl, Server, binary_path, eventually, import_busybox, job, newest_kubectl,
    objects::wait_for_record, text,
};
use piecework_harness::{host_test, smoke_test};
use tempfile::TempDir;

/// A server in `./data` of a temporary home directory.
struct Workspace {
    server: Server,
    k: Kubectl,
    home: TempDir,
}

impl Workspace {
    fn start(arguments: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        import_busybox(&data);
        let server = Server::start_in(&data, arguments);
        Self { k: Kubectl::new(&newest_kubectl(), &server, "default"), server, home }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary_path());
        let (verb, rest) = line.split_once(' ').unwrap();
        command.args([verb, "--data-dir", "data"]).args(rest.split(' ')).current_dir(&self.home);
        command.env("HOME", self.home.path()).env_remove("KUBECONFIG");
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32, phrases: &[&str]) {
        expect(&mut self.command(line), code, phrases);
    }
}

#[track_caller]
pub fn expect(command: &mut Command, code: i32, phrases: &[&str]) {
    let output = command.output().unwrap();
    let text = text(&output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    for phrase in phrases {
        assert!(text.contains(phrase), "no {phrase:?} in {text}");
    }
}

#[host_test(Root)]
fn why_and_wait_work_after_deletion_and_without_a_server() {
    let mut w = Workspace::start(&[]);
    let spec = "  backoffLimit: 0\n  ttlSecondsAfterFinished: 0\n";
    w.k.apply(&job("good", spec, "Never", "true"));
    w.k.apply(&job("bad", spec, "Never", "echo no such table >&2; exit 3"));
    w.expect("wait good job/bad", 1, &["good completed", "bad failed: BackoffLimitExceeded"]);
    w.expect("wait job/good job/bad --for=delete", 0, &[]);
    wait_for_record(&w.k, "good", "Complete");
    wait_for_record(&w.k, "bad", "Failed");
    let check = |w: &Workspace| {
        w.expect("wait good -o json", 0, &[r#""state": "Complete""#]);
        w.expect("wait bad", 1, &[]);
        w.expect("logs job/typo --all", 2, &["typo"]);
        w.expect("wait typo", 2, &["typo"]);
        w.expect("why bad", 0, &["exit code 3", "| no such table", "--failed --data-dir data"]);
        w.expect("why bad -o json", 0, &[r#""exitCode": 3"#]);
    };
    check(&w);
    w.server.stop();
    check(&w);
}

#[host_test(Root)]
fn a_hangup_stops_only_a_job_that_reads_input() {
    let w = Workspace::start(&[]);
    w.expect("run --attach --context none --image busybox", 2, &["--context", "--data-dir"]);
    for (name, stdin, code) in [("reader -i", Stdio::piped(), 130), ("batch", Stdio::null(), 3)] {
        let mut run = w.command(&format!("run --attach --name {name} --image busybox -- sh -c"));
        let mut child = run.arg("echo up; sleep 999").stdin(stdin).spawn().unwrap();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGHUP).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        assert_eq!(text(&output).contains("piecework results batch --data-dir data"), code == 3);
    }
    let jobs = w.k.jsonpath(&["jobs"], "{.items[*].metadata.name} {.items[*].status.failed}");
    assert_eq!(jobs.trim(), "batch");
    w.server.delete_workloads();
}

#[smoke_test(Root)]
fn why_explains_waiting_jobs() {
    let w = Workspace::start(&[]);
    let large = "        resources: {requests: {memory: 900Ti}}\n";
    let secret = "        volumeMounts: [{name: v, mountPath: /v}]\n      \
                  volumes: [{name: v, secret: {secretName: keys}}]\n";
    for (name, fields, reason, phrase) in [
        ("large", large, "FailedScheduling", "900Ti memory, but the largest node"),
        ("secret", secret, "FailedMount", r#"secret "keys" not found"#),
        ("account", "      serviceAccountName: robot\n", "FailedCreate", "robot"),
    ] {
        w.k.apply(&(job(name, "", "Never", "true") + fields));
        let is_cause = |line: &str| line.starts_with(&format!("{reason} {name}"));
        w.k.watch_until(&["events"], "{.reason} {.involvedObject.name}", is_cause).unwrap();
        // The Event can arrive before the Pod's status does.
        eventually(|| {
            let answer = text(&w.command(&format!("why {name}")).output().unwrap());
            if answer.contains(phrase) { Ok(()) } else { Err(answer) }
        });
        w.expect(&format!("why {name}"), 0, &["is waiting", phrase]);
    }
    let backoff = "annotations: {piecework.dev/backoff-base: 5m, piecework.dev/backoff-cap: 5m}";
    w.k.apply(&job(&format!("retry\n  {backoff}"), "", "Never", "exit 1"));
    w.k.wait("jsonpath={.status.failed}=1", "job/retry");
    w.expect("why retry", 0, &["next retry in", "exit code 1"]);
}

#[smoke_test(Root)]
fn wait_follows_a_job_through_suspension_restart_and_cancellation() {
    let mut w = Workspace::start(&["--no-agent"]);
    w.k.apply(&job("done", "  completions: 0\n", "Never", "true"));
    w.k.apply(&job("long", "", "Never", "true"));
    let mut waiter = w.command("wait done long").spawn().unwrap();
    let mut lines = BufReader::new(waiter.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "job.batch/done completed");
    w.expect("suspend long done", 2, &["long suspended", "done has already finished"]);
    w.k.wait("condition=Suspended", "job/long");
    w.expect("why long", 0, &["piecework resume long"]);

    wait_for_record(&w.k, "long", "Active");
    w.server.kill();
    w.expect("wait long --timeout 0 -o json", 2, &[r#""state": "Unreachable""#]);
    let address = w.server.url.trim_start_matches("https://");
    w.server = Server::start_at(&w.server.data, address, &["--no-agent"]);
    w.expect("resume job/long", 0, &[]);
    w.k.wait("jsonpath={.status.active}=1", "job/long");
    w.expect("cancel long", 0, &[]);
    assert!(lines.next().unwrap().contains("was cancelled"));
    assert_eq!(waiter.wait().unwrap().code(), Some(1));
    w.k.wait("condition=Failed", "job/long");

    w.k.apply(&job("foreign", "  managedBy: a.example/b\n", "Never", "true"));
    w.expect("cancel foreign", 2, &["a.example/b", "piecework.dev/cancel"]);
}

#[smoke_test(Root)]
fn trigger_respects_the_concurrency_policy() {
    let w = Workspace::start(&["--no-agent"]);
    let patch = |spec: &str| w.k.ok(&["patch", "cronjob/c", "-p", &format!("spec: {spec}")]);
    let list_jobs = || w.k.jsonpath(&["jobs"], "{.items[*].metadata.name}");
    w.k.ok(&["create", "cronjob", "c", "--image=busybox", "--schedule=@every 1000h"]);
    patch("{concurrencyPolicy: Forbid}");
    let triggers = [(); 4].map(|()| w.command("trigger c").spawn().unwrap());
    let mut outputs = triggers.map(|child| child.wait_with_output().unwrap());
    outputs.sort_by_key(|output| output.status.code());
    assert_eq!(outputs[0].stdout, b"c-run-1\n");
    assert_eq!(outputs.map(|output| output.status.code().unwrap()), [0, 2, 2, 2]);
    w.expect("trigger cronjob/c", 2, &["c-run-1", "Forbid"]);

    patch("{schedule: '@every 1s'}");
    w.k.watch_until(&["events"], "{.reason}", |line| line == "JobAlreadyActive").unwrap();
    assert_eq!(list_jobs(), "c-run-1");
    w.k.watch_until(&["events"], "{.reason}", |line| line == "BlockedByUnreadyJob").unwrap();
    w.expect("why cronjob/c", 0, &["Forbid", "delete job/c-run-1", "c-run-1 is waiting"]);

    w.expect("suspend cronjob/c", 0, &[]);
    patch("{concurrencyPolicy: Replace}");
    w.expect("trigger c", 0, &["replaced job/c-run-1"]);
    assert_eq!(list_jobs(), "c-run-2");
    w.expect("resume cronjob/c", 0, &[]);
    w.expect("wait c-run-2 --timeout=60s", 1, &["deleted"]);
}

#[host_test(Root)]
fn apply_force_recreates_only_a_valid_job() {
    let w = Workspace::start(&["--no-agent"]);
    let write = |manifest: String| fs::write(w.home.path().join("j.yaml"), manifest).unwrap();
    let uid = || w.k.jsonpath(&["job/j"], "{.metadata.uid}");
    write(job("j", "", "Never", "echo old"));
    w.expect("apply -f j.yaml", 0, &["created"]);
    let original = uid();
    w.expect("apply -f j.yaml --force", 0, &["unchanged"]);
    write(job("j", "", "Always", "echo new"));
    w.expect("apply -f j.yaml --force", 2, &["restartPolicy"]);
    write(job("j", "", "Never", "echo new"));
    w.expect("apply -f j.yaml", 2, &["add --force"]);
    w.expect("apply -f j.yaml --force --dry-run=server", 0, &["recreated (server dry run)"]);
    assert_eq!(uid(), original);
    w.expect("apply -f j.yaml --force", 0, &["recreated"]);
    assert_ne!(uid(), original);

    let misspelled = job("b\n  annotations: {piecework.dev/after-sucess: a}", "", "Never", "true");
    write(job("a", "", "Never", "true") + "---\n" + &misspelled);
    w.expect("apply -f j.yaml", 2, &["piecework.dev/after-success"]);
    w.k.fails(&["get", "job/a"]);
}

#[host_test(Root)]
fn named_data_directory_does_not_fall_through_to_another_server() {
    let mut w = Workspace::start(&["--no-agent"]);
    let other = Workspace::start(&["--no-agent"]);
    w.k.apply(&job("local", "  completions: 0\n", "Never", "true"));
    other.k.apply(&job("remote", "", "Never", "true"));
    w.expect("wait local", 0, &[]);
    w.server.stop();
    fs::create_dir(w.home.path().join(".kube")).unwrap();
    fs::copy(other.server.kubeconfig(), w.home.path().join(".kube/config")).unwrap();

    w.expect("delete job/remote", 2, &["piecework server --data-dir data"]);
    w.expect("delete job/remote --kubeconfig .kube/config", 2, &["cannot be used with"]);
    w.expect("rerun local", 2, &["piecework server --data-dir data"]);
    w.expect("why remote", 2, &["--kubeconfig"]);
    expect(w.command("why local").env("KUBECONFIG", ".kube/config"), 0, &["is complete"]);
    expect(w.command("why local").env("KUBECONFIG", "data/kubeconfig"), 0, &["is complete"]);
}

#[host_test(Root)]
fn a_missed_start_and_its_dependents_are_explained() {
    let w = Workspace::start(&[]);
    w.expect("submit --name next --after big --image busybox -- true", 2, &["job/big is neither"]);
    w.k.fails(&["get", "job/next"]);
    w.expect("submit --name big --memory 900Ti --image busybox -- true", 0, &[]);
    w.k.watch_until(&["pods"], "{..message}", |line| line.contains("Insufficient")).unwrap();
    w.k.ok(&["annotate", "job/big", "piecework.dev/start-deadline=1s"]);
    w.expect("wait big", 1, &[]);
    w.expect("why big", 0, &["900Ti memory, but the largest node", "big --failed --memory"]);
    let why = text(&w.command("why big").output().unwrap());
    assert_eq!(why.matches("Insufficient memory").count(), 1, "{why}");

    let warning = ["job/big has already failed", "piecework rerun big --failed"];
    w.expect("submit --name next --after big --image busybox -- true", 0, &warning);
    w.expect("wait next", 1, &[]);
    w.expect("why next", 0, &["big"]);
    w.expect("rerun next --failed --detach", 0, &warning);
    w.expect("wait next", 1, &[]);

    w.k.ok(&["annotate", "job/big", "piecework.dev/start-deadline-"]);
    w.expect("rerun big --memory 64Mi", 0, &[]);
    w.expect("wait big-rerun-1", 0, &[]);
    // Deletion brings the record up to date.
    w.k.ok(&["delete", "job/big-rerun-1"]);
    wait_for_record(&w.k, "big-rerun-1", "Complete");
    w.expect("rerun next", 0, &[]);
    w.expect("wait next", 0, &[]);

    w.k.ok(&["delete", "job/big"]);
    w.k.ok(&["delete", "jobrecords", "big", "big-rerun-1"]);
    w.expect("rerun next", 0, &["Not waiting for job/big"]);
    w.expect("wait next", 0, &[]);
}

#[host_test(Root)]
fn cancel_reaches_a_temporary_run() {
    let mut w = Workspace::start(&["--no-agent"]);
    let mut command = w.command("run --name live --here --image busybox -- sh -c");
    let script = "echo up; while [ -e data ]; do sleep 0.1; done";
    let mut run = command.arg(script).spawn().unwrap();
    BufReader::new(run.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    w.server.stop();
    w.expect("cancel live", 0, &["job/live cancelled"]);
    assert_eq!(run.wait().unwrap().code(), Some(1));
}
