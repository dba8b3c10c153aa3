//! `piecework run`: the front door without a server, by its exit codes and what it prints.
#![allow(clippy::unwrap_used)]

mod fixture;

use std::{
    fs,
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use fixture::{PIECEWORK, import_busybox, job, sharing, text};
use nix::{sys::signal::Signal, unistd::Pid};
use piecework_harness::{host_test, main};

struct Place {
    directory: tempfile::TempDir,
}

impl Place {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        import_busybox(directory.path());
        Self { directory }
    }

    fn command(&self, manifest: &str) -> Command {
        let file = self.directory.path().join("job.yaml");
        fs::write(&file, manifest).unwrap();
        let mut command = Command::new(PIECEWORK);
        command.arg("run").arg(file).arg("--data-dir").arg(self.directory.path()).stdin(Stdio::null());
        command.env_remove("KUBECONFIG");
        command
    }

    /// With SIGHUP as `how` says (`default`, `ignore`), whatever the tests were started with.
    fn command_with_hangup(&self, how: &str, manifest: &str) -> Command {
        let run = self.command(manifest);
        let mut command = Command::new("env");
        command.arg(format!("--{how}-signal=HUP")).arg(run.get_program()).args(run.get_args()).stdin(Stdio::null());
        command.env_remove("KUBECONFIG");
        command
    }

    fn run(&self, manifest: &str) -> Output {
        let output = self.command(manifest).output().unwrap();
        self.nothing_is_left();
        output
    }

    fn nothing_is_left(&self) {
        let here = self.directory.path().to_str().unwrap();
        let left: Vec<_> = fs::read_dir(here)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .filter(|name| name.to_string_lossy().starts_with("run-"))
            .collect();
        assert!(left.is_empty(), "{left:?}");
        let mounts = fs::read_to_string("/proc/mounts").unwrap();
        assert!(!mounts.contains(here), "{mounts}");
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let command_line = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
            assert!(!command_line.contains(here), "left running: {command_line:?}");
        }
    }
}

#[host_test(Root)]
fn a_job_that_completes_exits_0_with_its_log() {
    let output = Place::new().run(&job("hello", "", "Never", "echo hello; echo there"));
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "hello\nthere\n", "{}", text(&output));
}

#[host_test(Root)]
fn a_job_that_fails_exits_1_with_the_reason_and_the_last_lines() {
    let output = Place::new().run(&job("bad", "  backoffLimit: 0\n", "Never", "echo before; echo the last words >&2; exit 9"));
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(said.contains("BackoffLimitExceeded") && said.contains("the last words"), "{said}");
}

#[host_test(Root)]
fn a_run_that_is_restarted_at_once_is_printed_once() {
    let script = "if [ -e /v/ran ]; then echo second; else echo first; touch /v/ran; exit 1; fi";
    let volume = "        volumeMounts: [{name: v, mountPath: /v}]\n      volumes: [{name: v, emptyDir: {}}]\n";
    let output = Place::new().run(&(job("again", "", "OnFailure", script) + volume));
    let mut lines: Vec<&str> = std::str::from_utf8(&output.stdout).unwrap().lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["first", "second"], "{}", text(&output));
}

#[host_test(Root)]
fn a_volume_that_cannot_be_made_is_told() {
    let volume = "        volumeMounts: [{name: v, mountPath: /v}]\n      volumes: [{name: v, secret: {secretName: absent}}]\n";
    let output = Place::new().run(&(job("held", "  activeDeadlineSeconds: 5\n", "Never", "true") + volume));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.lines().any(|line| line.contains("cannot start yet") && line.contains("absent")), "{said}");
}

#[host_test(Root)]
fn a_refused_manifest_exits_2_with_the_field() {
    let place = Place::new();
    for (from, to, word) in [
        ("restartPolicy: Never", "restartPolicy: Always", "spec.template.spec.restartPolicy"),
        ("name: x", "name: x\n  nonsense: 1", "nonsense"),
        ("image: busybox", "image: busybox\n        livenessProbe: {exec: {command: [a]}, tcpSocket: {port: 1}}", "livenessProbe"),
    ] {
        let output = place.run(&job("x", "", "Never", "true").replace(from, to));
        assert_eq!(output.status.code(), Some(2), "{word}: {}", text(&output));
        assert!(text(&output).contains(word), "{}", text(&output));
    }
    let output = place.run("not: [a, manifest");
    assert_eq!(output.status.code(), Some(2), "{}", text(&output));
}

#[host_test(Root)]
fn ctrl_c_deletes_the_job_and_exits_130() {
    an_interrupt_deletes_the_job_and_exits_130(Signal::SIGINT);
}

#[host_test(Root)]
fn a_closed_terminal_deletes_the_job_and_exits_130() {
    an_interrupt_deletes_the_job_and_exits_130(Signal::SIGHUP);
}

fn an_interrupt_deletes_the_job_and_exits_130(signal: Signal) {
    let place = Place::new();
    let marks = tempfile::tempdir().unwrap();
    let script = "trap 'echo stopped > /marks/stopped; exit 0' TERM; echo started; while :; do sleep 1; done";
    let manifest = job("long", "", "Never", script).replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 20");
    let manifest = sharing(marks.path(), "/marks", &manifest);
    let mut child = place.command_with_hangup("default", &manifest).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    nix::sys::signal::kill(Pid::from_raw(child.id() as i32), signal).unwrap();
    let status = child.wait().unwrap();
    let mut said = String::new();
    child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert_eq!(status.code(), Some(130), "{said}");
    assert!(Path::new(&marks.path().join("stopped")).exists(), "the container was not asked to stop: {said}");
    place.nothing_is_left();
}

/// A run whose container has printed so many bytes, of which nobody has read any. Then the container does `after`.
fn unread(place: &Place, bytes: u64, after: &str) -> Child {
    let marks = tempfile::tempdir().unwrap();
    let [begin, printed] = ["begin", "printed"].map(|name| marks.path().join(name));
    assert!(Command::new("mkfifo").args([&begin, &printed]).status().unwrap().success());
    // In steps: on a busy machine a development build is no match for the kernel's zeros.
    let steps = format!("for step in $(seq {}); do head -c 1048576 /dev/zero; usleep 20000; done", bytes >> 20);
    let manifest = sharing(
        marks.path(),
        "/marks",
        &job("much", "", "Never", &format!("echo; cat /marks/begin; {steps}; echo > /marks/printed; {after}")),
    );
    let mut child = place.command(&manifest).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    fs::write(begin, "").unwrap();
    fs::read(printed).unwrap();
    child
}

#[host_test(Root)]
fn more_output_than_a_log_holds_waits_for_its_reader() {
    let (place, bytes) = (Place::new(), 160 << 20);
    let mut child = unread(&place, bytes, "true");
    let read = std::io::copy(child.stdout.as_mut().unwrap(), &mut std::io::sink()).unwrap();
    assert_eq!((child.wait().unwrap().code(), read), (Some(0), bytes));
}

#[host_test(Root)]
fn a_run_whose_output_nobody_reads_can_be_interrupted() {
    let place = Place::new();
    let mut child = unread(&place, 16 << 20, "exec sleep 1000");
    nix::sys::signal::kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    place.nothing_is_left();
}

/// As below `nohup`.
#[host_test(Root)]
fn an_ignored_hangup_interrupts_nothing() {
    let place = Place::new();
    let manifest = job("steady", "", "Never", "echo started; sleep 1; echo done");
    let mut child = place.command_with_hangup("ignore", &manifest).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut said = String::new();
    stdout.read_line(&mut said).unwrap();
    nix::sys::signal::kill(Pid::from_raw(child.id() as i32), Signal::SIGHUP).unwrap();
    stdout.read_to_string(&mut said).unwrap();
    assert_eq!((child.wait().unwrap().code(), said.as_str()), (Some(0), "started\ndone\n"));
}

/// A run that was killed leaves its container running; the next run ends it and removes everything of it.
#[host_test(Root)]
fn the_next_run_collects_a_killed_one() {
    let place = Place::new();
    let mut child = place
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
    let output = place.run(&job("next", "", "Never", "echo next"));
    assert_eq!((output.status.code(), &*String::from_utf8_lossy(&output.stdout)), (Some(0), "next\n"), "{}", text(&output));
}
