//! Which server a command chooses, and which Job a name means.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Command, Stdio},
};

use piecework_fixture::{Kubectl, Server, binary_path, import_busybox, job, newest_kubectl};
use piecework_harness::{host_test, smoke_test};
use tempfile::TempDir;

use super::control::expect;

const LOCAL: &str = "in the local history";

/// A user with the default data directory `~/data`, and a team's server in `$KUBECONFIG`.
struct User {
    team: Server,
    k: Kubectl,
    home: TempDir,
}

impl User {
    fn start(server_arguments: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        import_busybox(&home.path().join("data"));
        import_busybox(&home.path().join("team"));
        let team = Server::start_in(&home.path().join("team"), server_arguments);
        let k = Kubectl::new(&newest_kubectl(), &team, "vision");
        fs::create_dir(home.path().join(".kube")).unwrap();
        fs::write(home.path().join(".kube/config"), k.ok(&["config", "view", "--raw"])).unwrap();
        Self { team, k, home }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary_path());
        command.args(shlex::split(line).unwrap()).current_dir(&self.home).stdin(Stdio::null());
        command.env("HOME", self.home.path()).env("PIECEWORK_DATA_DIR", self.path("data"));
        command.env("KUBECONFIG", self.path(".kube/config"));
        command
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32, phrases: &[&str]) {
        expect(&mut self.command(line), code, phrases);
    }

    fn run_succeeding(&self, name: &str) {
        self.expect(&format!("run --name {name} --image busybox -- echo trial"), 0, &[]);
    }

    fn submit_failing(&self, name: &str) {
        let line = format!("submit --name {name} --image busybox -- sh -c 'echo real; exit 3'");
        self.expect(&line, 0, &["created on https://", "(context ", ", namespace vision)"]);
    }

    fn read_dashboard_note(&self, job: &str) -> String {
        let mut command = self.command(&format!("ui --print-url {job}"));
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(child.stderr.take().unwrap()).lines().next();
        child.kill().unwrap();
        child.wait().unwrap();
        line.unwrap().unwrap()
    }
}

#[smoke_test(Root)]
fn a_local_run_does_not_hide_a_later_submission() {
    let user = User::start(&[]);
    let url = &*user.team.url;
    user.run_succeeding("exp");
    user.submit_failing("exp");
    user.expect("wait exp", 1, &[url]);
    user.expect("why exp", 0, &[url, "exit code 3"]);
    for line in ["logs exp", "logs job/exp", "logs exp --all", "history exp --manifest"] {
        user.expect(line, 0, &[url, "real"]);
    }
    user.expect("cancel exp", 0, &[url, "already finished"]);
    user.expect("rerun exp", 1, &[url, "real"]);
    user.expect("history", 0, &["exp ", "For local runs, add --data-dir"]);
    assert!(user.read_dashboard_note("exp").contains(url));
    assert!(user.read_dashboard_note("").contains(url));
    user.expect("delete job/exp", 0, &[]);
    user.expect("wait exp", 1, &[url]);
    user.expect("logs exp --data-dir data", 0, &["trial"]);
}

#[host_test(Root)]
fn a_submission_does_not_hide_a_later_local_run() {
    let user = User::start(&["--no-agent"]);
    user.run_succeeding("exp");
    user.submit_failing("other");
    user.submit_failing("exp");
    user.run_succeeding("exp");
    fs::write(user.path("exp.yaml"), job("exp", "", "Never", "true")).unwrap();
    for (line, code, phrase) in [
        ("wait exp --timeout 0", 0, "completed"),
        ("wait -f exp.yaml --timeout 0", 0, "completed"),
        ("why exp", 0, "is complete"),
        ("logs exp", 0, "trial"),
        ("history exp --manifest", 0, "trial"),
        ("rerun exp", 0, "trial"),
        ("get job exp", 0, &user.team.url),
        ("wait exp other --timeout 0", 2, "one command for each"),
        ("wait job/exp --for condition=Complete", 2, "--context"),
        ("results exp-rerun-0", 0, "trial"),
        ("delete exp-rerun-0", 2, "--context"),
        ("cancel exp-rerun-0", 2, "--context"),
        ("cancel exp", 2, "--context"),
        ("suspend exp", 2, "--context"),
        ("resume exp", 2, "--context"),
        ("delete exp", 2, "--context"),
        ("delete job/exp", 2, "--context"),
        ("delete jobs other exp", 2, "--context"),
        ("delete -f exp.yaml", 2, "--context"),
        ("apply --force -f exp.yaml", 2, "--context"),
        ("submit --after exp --image busybox -- true", 2, "--context"),
    ] {
        user.expect(line, code, &[LOCAL, phrase]);
    }
    let manifest = fs::File::open(user.path("exp.yaml")).unwrap();
    expect(user.command("delete -f -").stdin(manifest), 2, &[LOCAL]);
    user.expect("run -n vision --name other --host -- true", 0, &[]);
    user.expect("delete other", 2, &[LOCAL]);
    assert!(user.read_dashboard_note("exp").contains(LOCAL));
    user.expect("cancel exp --kubeconfig .kube/config", 0, &["cancelled"]);
}

#[host_test(Root)]
fn jobs_of_other_clients_are_ordered_by_time() {
    let user = User::start(&[]);
    user.run_succeeding("exp");
    user.k.apply(&job("exp", "  backoffLimit: 0\n", "Never", "false"));
    user.expect("wait exp", 1, &[&user.team.url]);
    user.run_succeeding("exp");
    user.expect("wait exp", 0, &[LOCAL]);
}

#[host_test(Root)]
fn a_local_run_never_answers_for_an_unavailable_job() {
    let mut user = User::start(&["--no-agent"]);
    user.run_succeeding("mine");
    user.run_succeeding("exp");
    user.submit_failing("exp");
    let expect_refusals = |user: &User| {
        for verb in ["wait", "why", "logs", "history", "rerun", "cancel", "ui --print-url"] {
            user.expect(&format!("{verb} exp"), 2, &[&user.team.url, "--data-dir"]);
        }
        user.expect("wait exp --data-dir data", 0, &[]);
        user.expect("logs mine", 0, &["trial"]);
    };
    user.expect("delete job/exp", 0, &[]);
    user.k.ok(&["delete", "jobrecords", "--all", "--all-namespaces"]);
    expect_refusals(&user);

    user.team.stop();
    expect_refusals(&user);
    user.expect("why mine", 0, &[LOCAL, "warning: there may be a later job/mine"]);
    user.expect("wait mine", 2, &["--data-dir"]);
    user.expect("history", 2, &["For local runs, add --data-dir"]);
    user.expect("delete mine", 2, &["cannot tell"]);

    expect(user.command("wait exp").env_remove("KUBECONFIG"), 2, &[&user.team.url]);
    expect(user.command("wait mine").env_remove("KUBECONFIG"), 0, &[]);
}

#[host_test(Root)]
fn the_job_of_the_current_directory_comes_first_wherever_it_is() {
    let user = User::start(&["--no-agent"]);
    fs::create_dir(user.path("other")).unwrap();
    let expect_in_other = |line: &str, code, phrases: &[&str]| {
        expect(user.command(line).current_dir(user.path("other")), code, phrases);
    };
    user.run_succeeding("a");
    expect_in_other("submit --name a --image busybox -- true", 0, &[]);
    user.expect("delete a", 2, &[LOCAL]);
    expect_in_other("delete a", 0, &[&user.team.url]);

    user.submit_failing("b");
    expect_in_other("run --name b --host -- true", 0, &[]);
    user.expect("cancel b", 0, &[&user.team.url]);
}

#[host_test(Root)]
fn a_job_of_the_own_server_is_found_but_not_changed_while_another_is_chosen() {
    let user = User::start(&["--no-agent"]);
    user.submit_failing("exp");
    let local = Server::start_in(&user.path("data"), &[]);
    user.expect("submit --data-dir data --name exp --image busybox -- true", 0, &[&local.url]);
    user.expect("wait exp --data-dir data", 0, &[]);
    user.expect("delete exp", 2, &["to use that directory's server, add --data-dir"]);
    user.expect("rerun exp", 0, &[&local.url]);
    user.expect("wait exp", 0, &[LOCAL]);
}

#[host_test(Root)]
fn logs_prefers_a_pod_to_a_job_of_the_same_name() {
    let user = User::start(&[]);
    user.submit_failing("exp");
    user.k.ok(&["run", "exp", "--image=busybox", "--restart=Never", "--", "echo", "from a Pod"]);
    user.k.wait("jsonpath={.status.phase}=Succeeded", "pod/exp");
    user.expect("logs exp", 0, &["from a Pod"]);
    user.expect("logs typo", 2, &["typo"]);
}
