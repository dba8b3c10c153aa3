//! Tests the exit codes and output of `piecework run`, which needs no server.

use std::{
    fs,
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use nix::{sys::signal::Signal, unistd::Pid};
use piecework_fixture::{binary_path, import_busybox, job, text, with_host_path};
use piecework_harness::{host_test, smoke_test};

struct RunEnv {
    directory: tempfile::TempDir,
}

impl RunEnv {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        import_busybox(directory.path());
        Self { directory }
    }

    fn command(&self, manifest: &str) -> Command {
        let file = self.directory.path().join("job.yaml");
        fs::write(&file, manifest).unwrap();
        let mut command = Command::new(binary_path());
        command
            .arg("run")
            .arg(file)
            .arg("--data-dir")
            .arg(self.directory.path())
            .stdin(Stdio::null());
        command.env_remove("KUBECONFIG");
        command
    }

    /// Sets the SIGHUP disposition (`default` or `ignore`) instead of inheriting it.
    fn command_with_hangup(&self, disposition: &str, manifest: &str) -> Command {
        let run = self.command(manifest);
        let mut command = Command::new("env");
        command
            .arg(format!("--{disposition}-signal=HUP"))
            .arg(run.get_program())
            .args(run.get_args())
            .stdin(Stdio::null());
        command.env_remove("KUBECONFIG");
        command
    }

    fn run(&self, manifest: &str) -> Output {
        let output = self.command(manifest).output().unwrap();
        self.assert_no_leaks();
        output
    }

    fn assert_no_leaks(&self) {
        let data_dir = self.directory.path().to_str().unwrap();
        let leftovers: Vec<_> = fs::read_dir(data_dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .filter(|name| name.to_string_lossy().starts_with("run-"))
            .collect();
        assert!(leftovers.is_empty(), "{leftovers:?}");
        let mounts = fs::read_to_string("/proc/mounts").unwrap();
        assert!(!mounts.contains(data_dir), "{mounts}");
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let command_line = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
            assert!(!command_line.contains(data_dir), "left running: {command_line:?}");
        }
    }
}

#[smoke_test(Root)]
fn a_job_that_completes_exits_0_with_its_log() {
    let output = RunEnv::new().run(&job("hello", "", "Never", "echo hello; echo there"));
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "hello\nthere\n", "{}", text(&output));
}

#[smoke_test(Root)]
fn a_job_that_fails_exits_1_with_the_reason_and_the_last_lines() {
    let output = RunEnv::new().run(&job(
        "bad",
        "  backoffLimit: 0\n",
        "Never",
        "echo before; echo the last words >&2; exit 9",
    ));
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        stderr.contains("BackoffLimitExceeded") && stderr.contains("the last words"),
        "{stderr}"
    );
}

#[host_test(Root)]
fn prints_each_container_attempt_once() {
    let script = "if [ -e /v/ran ]; then echo second; else echo first; touch /v/ran; exit 1; fi";
    let volume = "        volumeMounts: [{name: v, mountPath: /v}]\n      \
         volumes: [{name: v, emptyDir: {}}]\n";
    let output = RunEnv::new().run(&(job("again", "", "OnFailure", script) + volume));
    let mut lines: Vec<&str> = std::str::from_utf8(&output.stdout).unwrap().lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["first", "second"], "{}", text(&output));
}

#[host_test(Root)]
fn invalid_manifest_exits_2_and_names_the_field() {
    let output = RunEnv::new().run(&job("x", "", "Always", "true"));
    assert_eq!(output.status.code(), Some(2), "{}", text(&output));
    assert!(text(&output).contains("spec.template.spec.restartPolicy"), "{}", text(&output));
}

#[smoke_test(Root)]
fn ctrl_c_deletes_the_job_and_exits_130() {
    check_interrupt(Signal::SIGINT);
}

#[host_test(Root)]
fn a_closed_terminal_deletes_the_job_and_exits_130() {
    check_interrupt(Signal::SIGHUP);
}

fn check_interrupt(signal: Signal) {
    let env = RunEnv::new();
    let marks = tempfile::tempdir().unwrap();
    let script =
        "trap 'echo stopped > /marks/stopped; exit 0' TERM; echo started; sleep 1000 & wait";
    let manifest = job("long", "", "Never", script)
        .replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 20");
    let manifest = with_host_path(marks.path(), "/marks", &manifest);
    let mut child = env
        .command_with_hangup("default", &manifest)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    nix::sys::signal::kill(Pid::from_raw(child.id() as i32), signal).unwrap();
    let status = child.wait().unwrap();
    let mut stderr = String::new();
    child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert_eq!(status.code(), Some(130), "{stderr}");
    assert!(
        Path::new(&marks.path().join("stopped")).exists(),
        "the container did not receive SIGTERM: {stderr}"
    );
    env.assert_no_leaks();
}

/// Starts a run and waits until its container has printed `bytes`, all unread. The container then
/// runs `after`.
fn start_with_unread_output(env: &RunEnv, bytes: u64, after: &str) -> Child {
    let marks = tempfile::tempdir().unwrap();
    let [begin, printed] = ["begin", "printed"].map(|name| marks.path().join(name));
    assert!(Command::new("mkfifo").args([&begin, &printed]).status().unwrap().success());
    // Throttle the output, because a debug build on a busy host cannot keep up with /dev/zero.
    let steps = format!(
        "for step in $(seq {}); do head -c 1048576 /dev/zero; usleep 20000; done",
        bytes >> 20
    );
    let manifest = with_host_path(
        marks.path(),
        "/marks",
        &job(
            "much",
            "",
            "Never",
            &format!("echo; cat /marks/begin; {steps}; echo > /marks/printed; {after}"),
        ),
    );
    let mut child =
        env.command(&manifest).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    fs::write(begin, "").unwrap();
    fs::read(printed).unwrap();
    child
}

#[host_test(Root)]
fn slow_reader_gets_output_beyond_the_log_limit() {
    let env = RunEnv::new();
    let bytes = 160 << 20;
    let mut child = start_with_unread_output(&env, bytes, "true");
    let read = std::io::copy(child.stdout.as_mut().unwrap(), &mut std::io::sink()).unwrap();
    assert_eq!((child.wait().unwrap().code(), read), (Some(0), bytes));
}

#[host_test(Root)]
fn can_be_interrupted_while_stdout_is_blocked() {
    let env = RunEnv::new();
    let mut child = start_with_unread_output(&env, 16 << 20, "exec sleep 1000");
    nix::sys::signal::kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    env.assert_no_leaks();
}

/// As under `nohup`.
#[host_test(Root)]
fn ignored_sighup_does_not_interrupt() {
    let env = RunEnv::new();
    let manifest = job("steady", "", "Never", "echo started; echo done");
    let mut child = env
        .command_with_hangup("ignore", &manifest)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut output = String::new();
    stdout.read_line(&mut output).unwrap();
    nix::sys::signal::kill(Pid::from_raw(child.id() as i32), Signal::SIGHUP).unwrap();
    // The kernel has discarded the signal if it is still ignored, however soon the Job ends.
    let status = procfs::process::Process::new(child.id() as i32).unwrap().status().unwrap();
    assert_eq!(status.sigign & 1, 1);
    stdout.read_to_string(&mut output).unwrap();
    assert_eq!((child.wait().unwrap().code(), output.as_str()), (Some(0), "started\ndone\n"));
}

/// A killed run leaves its container running. The next run stops it and removes its state.
#[host_test(Root)]
fn next_run_cleans_up_after_a_killed_run() {
    let env = RunEnv::new();
    let mut child = env
        .command(&job("long", "", "Never", "echo started; exec sleep 1000"))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    child.kill().unwrap();
    child.wait().unwrap();
    let output = env.run(&job("next", "", "Never", "echo next"));
    assert_eq!(
        (output.status.code(), &*String::from_utf8_lossy(&output.stdout)),
        (Some(0), "next\n"),
        "{}",
        text(&output)
    );
}
