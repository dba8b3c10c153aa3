//! `run`, `submit` and `rerun` with Job options.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use nix::{sys::signal, unistd::Pid};
use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl,
    objects::{list_attempts, wait_for_record},
    text, try_eventually,
    usage::poll_output,
};
use piecework_harness::{host_test, smoke_test};

/// A working directory and a data directory.
pub struct Workspace {
    directory: tempfile::TempDir,
}

impl Workspace {
    pub fn new() -> Self {
        let workspace = Self { directory: tempfile::tempdir().unwrap() };
        for name in ["work", "data"] {
            fs::create_dir(workspace.path(name)).unwrap();
        }
        import_busybox(&workspace.path("data"));
        workspace
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn write(&self, name: &str, contents: &str) {
        fs::write(self.path("work").join(name), contents).unwrap();
    }

    /// Builds a piecework command from arguments in shell syntax.
    pub fn command(&self, line: &str) -> Command {
        let (verb, rest) = line.split_once(' ').unwrap();
        let mut command = Command::new("sh");
        command.args([
            "-c",
            &format!("exec \"$0\" {verb} --data-dir ../data {rest}"),
            binary_path(),
        ]);
        command.current_dir(self.path("work")).env_remove("KUBECONFIG").stdin(Stdio::null());
        command.env("XDG_CACHE_HOME", self.path("cache"));
        command
    }

    /// Asserts the exit code and returns stdout and stderr.
    pub fn expect(&self, code: i32, line: &str) -> (String, String) {
        let output = self.command(line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output));
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap()).into()
    }

    /// Starts a command and waits for its first line of output.
    pub fn start(&self, line: &str) -> Child {
        let mut child = self.command(line).stdout(Stdio::piped()).spawn().unwrap();
        BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        child
    }
}

pub fn sort_lines(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines());
    lines.sort_unstable();
    lines
}

#[host_test(Root)]
fn input_lines_reach_the_command_unchanged() {
    let workspace = Workspace::new();
    let lines = " two  words\n$(PIECEWORK_INDEX) $$\n'quoted\" {} é\n";
    workspace.write("lines", lines);
    let (out, err) = workspace.expect(0, "run --image busybox --each-line - -- echo < lines");
    assert_eq!(sort_lines(&out), sort_lines(lines));
    assert!(err.ends_with("3 of 3 succeeded\n") && !err.contains("active"), "{err}");
}

#[smoke_test(Root)]
fn piped_output_is_exact_and_keeps_its_stream() {
    let workspace = Workspace::new();
    let (out, err) =
        workspace.expect(0, r#"run --host -- sh -c 'printf "a\r\n\0b"; echo problem >&2'"#);
    assert_eq!(out, "a\r\n\0b");
    assert!(err.contains("\nproblem\n"), "{err}");
    let script = r#"head -c 1000000 /dev/zero | tr "\0" {}; echo"#;
    let (out, _) =
        workspace.expect(0, &format!("run --image busybox --array 1-3 -j3 -- sh -c '{script}'"));
    assert!(sort_lines(&out) == ["1", "2", "3"].map(|digit| digit.repeat(1_000_000)));
}

#[host_test(Root)]
fn bad_input_exits_2_and_starts_no_server() {
    let workspace = Workspace::new();
    for (line, fix) in [
        ("run --image busybox --array 5-1 -- true", "use 1-5"),
        ("run --image busybox -- echo ::: a b", "--each NAME=a,b"),
        ("run --image busybox --each-line absent -- true", "pass a readable file"),
        ("run --image busybox echo hello", "put -- before"),
        ("run --image busybox --after other -- true", "piecework submit"),
        ("run --attach --no-history job.yaml", "piecework server"),
    ] {
        let (_, err) = workspace.expect(2, line);
        assert!(err.contains(fix), "{line}: {err}");
    }
    assert!(!workspace.path("data/history").exists());
}

#[host_test(Root)]
fn interrupt_does_not_wait_for_the_manifest() {
    let workspace = Workspace::new();
    let pipe = workspace.path("work/pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut child = workspace.command("run pipe").spawn().unwrap();
    let _writer = fs::File::create(pipe).unwrap();
    signal::kill(Pid::from_raw(child.id() as i32), signal::SIGINT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
}

#[host_test(Root)]
fn rerun_of_a_manifest_reads_its_secret_again_and_keeps_indexes() {
    let workspace = Workspace::new();
    let spec = "  completionMode: Indexed\n  completions: 3\n  backoffLimitPerIndex: 0\n";
    let manifest =
        job("a", spec, "Never", "echo $JOB_COMPLETION_INDEX; [ $JOB_COMPLETION_INDEX$FIXED != 1 ]")
            + "        envFrom: [{secretRef: {name: key}}]\n\
           ---\n{apiVersion: v1, kind: Secret, metadata: {name: key}}\n";
    workspace.write("job.yaml", &manifest);
    assert!(workspace.expect(1, "run job.yaml").1.contains("piecework rerun a --failed"));
    assert_eq!(workspace.expect(1, "rerun a --failed").0, "1\n");
    assert_eq!(workspace.expect(0, "rerun a --failed --stale keep -e FIXED=yes").0, "1\n");
    assert!(workspace.expect(0, "rerun a --failed").1.contains("nothing to rerun"));

    let (_, err) = workspace.expect(1, "run - < job.yaml");
    assert!(err.contains("repeat the `piecework run`") && !err.contains("rerun"), "{err}");
    assert!(workspace.expect(2, "rerun a --failed").1.contains("needs Secret key"));
    assert_eq!(
        workspace.expect(0, "rerun a --failed --stale keep -f job.yaml -e FIXED=yes").0,
        "1\n"
    );
}

#[host_test(Root)]
fn claims_and_finished_items_survive_a_killed_run() {
    let workspace = Workspace::new();
    let script = "touch /v/item-$JOB_COMPLETION_INDEX; \
         if [ $JOB_COMPLETION_INDEX$FIXED = 1 ]; then echo stuck; sleep 1000; fi";
    let manifest = job("a", "  completionMode: Indexed\n  completions: 2\n", "Never", script)
        + "        volumeMounts: [{name: v, mountPath: /v}]\n      \
           volumes: [{name: v, persistentVolumeClaim: {claimName: results}}]\n\
           ---\n{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: results}, \
           spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}\n";
    workspace.write("job.yaml", &manifest);
    let mut child = workspace.start("run job.yaml");
    let while_running = workspace.command("rerun a --failed").output().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    let (_, err) = workspace.expect(0, "rerun a --failed --stale keep -f job.yaml -e FIXED=yes");
    assert!(text(&while_running).contains("has not finished"), "{}", text(&while_running));
    let files_in_claims: Vec<usize> = err
        .lines()
        .filter(|line| line.contains("kept the contents of claim"))
        .map(|line| fs::read_dir(line.rsplit(' ').next().unwrap()).unwrap().count())
        .collect();
    assert_eq!(files_in_claims, [2, 1], "{err}");
    let earlier = err.lines().find_map(|line| line.strip_prefix("their earlier contents are in "));
    assert!(PathBuf::from(earlier.expect(&err)).join("results/item-0").exists());
}

#[host_test(Root)]
fn next_run_archives_the_attempts_of_a_killed_run() {
    let workspace = Workspace::new();
    let pipe = workspace.path("work/pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let script = "case {} in 1) cat pipe;; 2) echo stuck; sleep 1000;; esac";
    let mut child = workspace.start(&format!(
        "run --name a --image busybox --here --array 0-2 -j2 --line-buffer -- sh -c '{script}'"
    ));
    let mut writer = fs::File::create(pipe).unwrap();
    let explain = || text(&workspace.command("why a").output().unwrap());
    let check_progress = || explain().find("1 of 3 succeeded").ok_or(());
    let shows_progress = try_eventually(Duration::from_secs(60), check_progress).is_ok();
    // Item 1 succeeds, but the server never learns of it.
    signal::kill(Pid::from_raw(child.id() as i32), signal::SIGSTOP).unwrap();
    let count_exits = "find ../data -name exit.json | wc -l";
    let mut counting = Command::new("sh");
    counting.args(["-c", count_exits]).current_dir(workspace.path("work"));
    let exits = text(&counting.output().unwrap());
    std::io::Write::write_all(&mut writer, b"late\n").unwrap();
    drop(writer);
    poll_output(&mut counting, |count| count.trim() != exits.trim());
    child.kill().unwrap();
    child.wait().unwrap();
    let before = explain();
    let missing = workspace.command("logs job/a --index 2").output().unwrap();
    workspace.expect(0, "run --no-history --image busybox -- true");
    assert!(shows_progress && before.contains("1 of 3 succeeded"), "{before}");
    assert!(!missing.status.success() && text(&missing).contains("was killed"));
    assert_eq!(workspace.expect(0, "logs job/a --index 1").0, "late\n");
    assert_eq!(workspace.expect(0, "logs job/a --index 2").0, "stuck\n");
    let after = explain();
    assert!(after.contains("2 of 3 succeeded") && !after.contains("was killed"), "{after}");
}

#[host_test(Root)]
fn next_run_is_silent_about_keys_that_were_never_synced() {
    check_next_run_after_damage("truncate -s0 pki/*/*");
}

#[host_test(Root)]
fn next_run_is_silent_about_a_store_that_a_power_loss_has_torn() {
    check_next_run_after_damage(
        "echo earlier-boot >records-history; truncate -s0 store/*; seq 9999 >store/store.db",
    );
}

/// Kills a run, and applies `script` to its working directory.
fn check_next_run_after_damage(script: &str) {
    let workspace = Workspace::new();
    let mut child = workspace.start("run --host --shell -- 'echo started; exec sleep 1000'");
    child.kill().unwrap();
    child.wait().unwrap();
    let mut damage = Command::new("sh");
    damage.args(["-ec", &format!("cd run-*; {script}")]).current_dir(workspace.path("data"));
    assert!(damage.status().unwrap().success());
    let (out, err) = workspace.expect(0, "run --name next --host -- echo next");
    assert_eq!(out, "next\n");
    assert!(err.lines().all(|line| line.starts_with("job/next ")), "{err}");
}

#[host_test(Root)]
fn forced_quit_archives_output_and_the_original_ttl() {
    let workspace = Workspace::new();
    let spec = "  backoffLimit: 0\n  ttlSecondsAfterFinished: 7\n";
    let manifest = job("a", spec, "Never", "echo stuck; sleep 1000; true");
    workspace.write("job.yaml", &manifest.replace("PeriodSeconds: 1", "PeriodSeconds: 1000"));
    let mut child = workspace.command("run job.yaml 2>&1").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for expected in ["stuck", "Ctrl-C again"] {
        assert!(lines.any(|line| line.unwrap().contains(expected)));
        signal::kill(Pid::from_raw(child.id() as i32), signal::SIGINT).unwrap();
    }
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(workspace.expect(0, "logs job/a --all").0, "stuck\n");
    assert!(workspace.expect(1, "wait job/a").0.contains("interrupted"));
    for command in ["history a --manifest -o json", "rerun a --dry-run -o json"] {
        let (out, _) = workspace.expect(0, command);
        assert!(out.replace(' ', "").contains("\"ttlSecondsAfterFinished\":7"), "{out}");
    }
}

#[smoke_test(Root)]
fn submit_and_rerun_use_the_local_server() {
    let workspace = Workspace::new();
    let server = Server::start_in(&workspace.path("data"), &[]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "batch");
    let list_inputs = || kubectl.ok(&["get", "cm", "-l", "piecework.dev/inputs", "-o", "name"]);
    workspace.write("lines", "a\nb\n");
    // The Job keeps its name only while it runs, so the first item waits for this pipe.
    let pipe = workspace.path("work/a");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let submit = "submit -n batch --name cat --here --each-line lines";
    let (_, err) = workspace.expect(2, &format!("{submit} --host -- cat"));
    assert!(err.contains("--allow-host-processes"), "{err}");
    let (out, err) = workspace.expect(0, &format!("{submit} --image busybox -- cat"));
    assert!(out == "cat\n" && err.contains(&server.url), "{out}{err}");
    workspace.expect(2, &format!("{submit} --image busybox -- cat"));
    fs::write(pipe, "first\n").unwrap();
    assert_eq!(list_inputs().lines().count(), 1);
    assert_eq!(workspace.expect(0, "run --image busybox -- echo beside").0, "beside\n");

    workspace.expect(1, "wait -n batch job/cat");
    assert_eq!(workspace.expect(0, "rerun -n batch cat --failed --detach").0, "cat-rerun-1\n");
    workspace.expect(1, "wait -n batch job/cat-rerun-1");
    let owners = kubectl.jsonpath(&["cm"], "{.items[*].metadata.ownerReferences[*].name}");
    // The names of inputs are random.
    assert_eq!(sort_lines(&owners.replace(' ', "\n")), ["cat", "cat-rerun-1"]);
    kubectl.ok(&["delete", "jobs", "--all", "--cascade=foreground"]);
    wait_for_record(&kubectl, "cat", "Failed");
    wait_for_record(&kubectl, "cat-rerun-1", "Failed");
    workspace.write("b", "second\n");
    let (out, err) = workspace.expect(0, "rerun -n batch cat --failed --prefix");
    assert!(out == "[b] second\n" && err.contains("cat-rerun-2"), "{out}{err}");

    workspace.write("lines", &"data/some-file.csv\n".repeat(20_000));
    let (manifest, _) = workspace.expect(0, &format!("{submit} --dry-run --image busybox -- cat"));
    let applied = kubectl.run_with_stdin(&["apply", "--dry-run=server", "-f", "-"], &manifest);
    assert!(applied.status.success(), "{}", text(&applied));
}

#[host_test(Root)]
fn output_of_removed_pods_comes_from_history() {
    let workspace = Workspace::new();
    let server = Server::start_in(&workspace.path("data"), &[]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "batch");
    // The first item fills the pipe and the buffers, so the later Pods are not observed in time.
    let script = "case {} in 0) seq 300000;; *) echo item {};; esac";
    let child = workspace.start(&format!(
        "run --attach -n batch --name a --image busybox --array 0-5 -j1 -- sh -c '{script}'"
    ));
    workspace.expect(0, "wait -n batch job/a");
    kubectl.ok(&["delete", "pods", "--all"]);
    let out = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!((out.matches("item").count(), out.matches("\n300000\n").count()), (5, 1));
}

#[host_test(Root)]
fn interrupted_items_that_exit_with_0_are_rerun() {
    let workspace = Workspace::new();
    let script = r#"[ $FIXED ] && exec echo again; trap "exit 0" INT; echo up; sleep 999 & wait"#;
    let mut child = workspace.start(&format!(
        "run --name a --image busybox --array 0-1 --line-buffer -- sh -c '{script}'"
    ));
    signal::kill(Pid::from_raw(child.id() as i32), signal::SIGINT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    let (out, _) = workspace.expect(0, "history a");
    assert!(out.contains("Stopped") && !out.contains("Completed"), "{out}");
    assert_eq!(workspace.expect(0, "rerun a --failed -e FIXED=1").0, "again\nagain\n");
}

#[host_test(Root)]
fn stopped_item_neither_overlaps_its_replacement_nor_succeeds() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let pipe = workspace.path("work/pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let script = r#"trap "cat pipe; exit 0" TERM; echo > pipe; sleep 999 & wait"#;
    let options = "--name a --image busybox --here --array 0 --grace-period 5m --dry-run";
    let (manifest, _) = workspace.expect(0, &format!("submit {options} -- sh -c '{script}'"));
    k.apply(&manifest);
    fs::read(&pipe).unwrap();
    workspace.expect(0, "suspend a");
    k.wait("condition=suspended", "job/a");
    workspace.expect(0, "resume a");
    k.wait("condition=suspended=false", "job/a");
    assert_eq!(k.ok(&["get", "pods", "-o", "name"]).lines().count(), 1);
    fs::write(&pipe, "").unwrap();

    fs::read(&pipe).unwrap();
    k.ok(&["delete", "pods", "--all", "--wait=false"]);
    fs::write(&pipe, "").unwrap();

    fs::read(&pipe).unwrap();
    workspace.expect(0, "cancel a");
    fs::write(&pipe, "").unwrap();
    k.wait("condition=failed", "job/a");
    assert_eq!(k.jsonpath(&["job", "a"], "{.status.succeeded}{.status.failed}"), "");
    let attempts = list_attempts(&k, "default", "a");
    assert!(attempts.iter().all(|run| run["interrupted"] == true && run["failed"] == false));
    assert_eq!([&attempts[0]["reason"], &attempts[2]["reason"]], ["Suspended", "Cancelled"]);
    server.stop();
}

#[host_test(Root)]
fn rejected_pod_has_one_attempt() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let node = k.jsonpath(&["nodes"], "{.items[0].metadata.name}");
    let manifest = job("a", "  backoffLimit: 0\n", "Never", "true")
        + "        resources: {requests: {cpu: 9999}}\n"
        + &format!("      nodeName: \"{node}\"\n");
    workspace.write("job.yaml", &manifest);
    let (_, err) = workspace.expect(1, "run --attach job.yaml");
    assert!(err.contains("OutOfcpu") && !err.contains("is terminated"), "{err}");
    let attempts = list_attempts(&k, "default", "a");
    assert!(attempts.len() == 1 && attempts[0]["reason"] == "OutOfcpu", "{attempts:?}");
    server.stop();
}
