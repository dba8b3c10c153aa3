//! Tests the sources that `run` reads, the order of its stages, and its handling of services.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::{Command, Output, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, text, with_host_path,
};
use piecework_harness::{host_test, smoke_test};

const SERVE: &str = "echo served > /tmp/index.html; exec httpd -f -p 8080 -h /tmp";

/// A working directory with a data directory inside.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        import_busybox(&directory.path().join("data"));
        Self(directory)
    }

    fn write(&self, name: &str, objects: &[String]) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, objects.join("---\n")).unwrap();
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary_path());
        command.args(arguments).arg("--data-dir").arg(self.0.path().join("data"));
        command.current_dir(self.0.path()).env_remove("KUBECONFIG").stdin(Stdio::null());
        command
    }

    fn run_from_stdin(&self, objects: &[String]) -> Output {
        self.write("input", objects);
        let input = fs::File::open(self.0.path().join("input")).unwrap();
        self.command(&["run", "-"]).stdin(input).output().unwrap()
    }
}

fn annotated_job(name: &str, annotations: &str, script: &str) -> String {
    job(name, "  backoffLimit: 0\n", "Never", script)
        .replace("metadata:\n", &format!("metadata:\n  annotations: {{{annotations}}}\n"))
}

/// Returns a workload whose Pod is ready when it listens on port 8080, and its Service.
fn service(kind: &str, name: &str, script: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: {kind}
metadata: {{name: {name}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      containers:
      - name: main
        image: busybox
        command: [sh, -c, {script:?}]
        readinessProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 1}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 8080}}]}}
"
    )
}

/// Checks the exit code and that stderr has `notes` in this order, and returns stdout.
#[track_caller]
fn check(output: &Output, code: i32, notes: &[&str]) -> String {
    assert_eq!(output.status.code(), Some(code), "{}", text(output));
    let mut rest = std::str::from_utf8(&output.stderr).unwrap();
    for note in notes {
        rest = rest.split_once(note).unwrap_or_else(|| panic!("no {note:?}: {}", text(output))).1;
    }
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[smoke_test(Root)]
fn hooks_run_in_order_around_a_cron_job_until_one_fails() {
    let spec =
        |script| format!("containers: [{{name: c, image: busybox, command: [sh, -c, {script}]}}]");
    let output = Project::new().run_from_stdin(&[
        "# Source: c/wipe.yaml\n".to_owned()
            + &annotated_job("wipe", "helm.sh/hook: pre-delete", "echo wiped"),
        annotated_job("test", "helm.sh/hook: test", "echo tested"),
        annotated_job("fill", "helm.sh/hook: post-install", "echo second"),
        format!(
            "apiVersion: batch/v1\nkind: CronJob\nmetadata: {{name: nightly}}\nspec:\n  \
             schedule: '* * * * *'\n  suspend: false\n  \
             jobTemplate: {{spec: {{backoffLimit: 0, \
             template: {{spec: {{restartPolicy: Never, {}}}}}}}}}\n",
            spec("echo third; exit 1")
        ),
        format!(
            "apiVersion: v1\nkind: Pod\n\
             metadata: {{name: prepare, annotations: {{helm.sh/hook: pre-install}}}}\n\
             spec: {{{}}}\n",
            spec("echo first")
        ),
    ]);
    let notes = [
        "standard input:2 (c/wipe.yaml): job/wipe: skipped",
        "cronjob/nightly: running its Job template once",
        "stage 4 of 4 did not run: job/test",
    ];
    assert_eq!(check(&output, 1, &notes), "first\nsecond\nthird\n");
}

#[host_test(Root)]
fn a_service_that_waits_in_an_init_container_does_not_hold_up_its_migration() {
    let project = Project::new();
    let shared = project.0.path().display();
    let volume = format!("volumes: [{{name: v, hostPath: {{path: {shared}}}}}]");
    let init = format!(
        "{volume}
      initContainers:
      - name: wait
        image: busybox
        command: [sh, -c, 'until test -e /v/migrated; do sleep 0.1; done']
        volumeMounts: [{{name: v, mountPath: /v}}]
      containers:"
    );
    let probe = "startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 500}
        readinessProbe:";
    let script = "until wget -qO- http://db:8080; do sleep 0.1; done; touch /v/migrated";
    let job = annotated_job("migrate", "helm.sh/hook: post-install", script);
    let output = project.run_from_stdin(&[
        with_host_path(project.0.path(), "/v", &job),
        service("Deployment", "app", SERVE)
            .replace("containers:", &init)
            .replace("readinessProbe:", probe),
        service("StatefulSet", "db", SERVE),
    ]);
    let notes = ["db is ready", "wait has not finished", "migrate complete", "app is ready"];
    assert_eq!(check(&output, 0, &notes), "served\n");
}

#[host_test(Root)]
fn a_service_that_a_job_has_crashed_fails_the_run_even_if_it_recovers() {
    let script = "httpd -p 8080; echo bad schema | nc -l -p 9000; echo cannot go on; exit 3";
    let application = service("Deployment", "app", script)
        .replace("[{port: 8080}]", "[{name: a, port: 8080}, {name: b, port: 9000}]");
    let job = annotated_job("migrate", "", "until nc app 9000; do sleep 0.1; done");
    let output = Project::new().run_from_stdin(&[application, job]);
    check(
        &output,
        1,
        &["migrate complete", "app crashed after it was", "code 3", "| cannot go on"],
    );
}

#[host_test(Root)]
fn services_get_time_to_stop_only_if_one_keeps_something() {
    let project = Project::new();
    let shared = project.0.path().display();
    let build = |name: &str, seconds: u8, end: &str| {
        // The pause is work that fits into the grace period of three seconds.
        let trap = format!("trap 'sleep {seconds}; {end}; exit' TERM");
        service("StatefulSet", name, &format!("{trap}; echo up; httpd -p 8080; sleep 99 & wait"))
    };
    let read_log = |pod| check(&project.command(&["logs", pod]).output().unwrap(), 0, &[]);
    let job = annotated_job("work", "", "true");
    let cache = build("cache", 2, "echo stopped");
    check(&project.run_from_stdin(&[cache, job.clone()]), 0, &["cache deleted"]);
    let log = read_log("cache-0");
    assert!(log.contains("up") && !log.contains("stopped"), "{log}");

    let volume = format!("volumes: [{{name: v, hostPath: {{path: {shared}}}}}]\n      containers:");
    let mount = "volumeMounts: [{name: v, mountPath: /v}]\n        readinessProbe:";
    let database = build("db", 1, "touch /v/flushed")
        .replace("containers:", &volume)
        .replace("readinessProbe:", mount);
    let shipper = build("shipper", 1, "echo stopped");
    check(&project.run_from_stdin(&[database, shipper, job]), 0, &["db deleted"]);
    assert!(project.0.path().join("flushed").exists());
    assert!(read_log("shipper-0").contains("stopped"));
}

#[host_test(Root)]
fn a_failed_hook_ends_the_job_that_waits_for_it() {
    let output = Project::new().run_from_stdin(&[
        annotated_job("work", "", "sleep 1000"),
        annotated_job("fill", "helm.sh/hook: post-install", "echo no queue; exit 4"),
    ]);
    check(&output, 1, &["work was stopped before it finished", "no queue"]);
}

#[host_test(Root)]
fn a_failed_hook_leaves_all_jobs_on_a_lasting_server() {
    let project = Project::new();
    let server = Server::start();
    for (namespace, later_hook) in [("one", false), ("two", true)] {
        let kubectl = Kubectl::new(&newest_kubectl(), &server, namespace);
        let hook = "helm.sh/hook: post-install";
        let mut objects = vec![
            annotated_job("work", "", "sleep 1000"),
            annotated_job("fill", hook, "seq 5000; exit 4"),
        ];
        objects.extend(later_hook.then(|| annotated_job("later", hook, "true")));
        project.write("all.yaml", &objects);
        let mut command = Command::new(binary_path());
        command.args(["run", "--attach", "-n", namespace]).arg(project.0.path().join("all.yaml"));
        let output = command.env("KUBECONFIG", server.kubeconfig()).output().unwrap();
        let stdout = check(&output, 1, &["work keeps running; to stop it: ", "cancel"]);
        assert_eq!(stdout.lines().count(), 5000);
        let jobs = kubectl.ok(&["get", "jobs", "-o", "name"]);
        assert_eq!(jobs.trim(), "job.batch/fill\njob.batch/work");
    }
}

#[host_test(Root)]
fn an_ordinary_job_and_the_hooks_can_wait_for_each_other() {
    let project = Project::new();
    let step = |name, annotations, awaited| {
        let script = format!(
            "touch /v/{name}; until test -e /v/{awaited}; do sleep 0.1; done; echo {name} ended"
        );
        with_host_path(project.0.path(), "/v", &annotated_job(name, annotations, &script))
    };
    let hook = "helm.sh/hook: post-install";
    let objects = [step("work", "", "b"), step("a", hook, "work"), step("b", hook, "a")];
    let stdout = check(&project.run_from_stdin(&objects), 0, &["a complete", "work complete"]);
    assert_eq!(stdout.matches("work ended").count(), 1, "{stdout}");
}

#[host_test(Root)]
fn a_bare_pod_is_a_service_whose_last_wait_the_timeout_limits() {
    let project = Project::new();
    for (script, code, note) in
        [(SERVE, 0, "pod/app is ready"), ("echo no licence; exit 3", 1, "pod/app is not ready")]
    {
        let pod = format!(
            "apiVersion: v1\nkind: Pod
metadata: {{name: app, annotations: {{argocd.argoproj.io/sync-wave: '1'}}}}
spec:
  containers:
  - name: main
    image: busybox
    command: [sh, -c, {script:?}]
    readinessProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 1}}\n"
        );
        project.write("all.yaml", &[annotated_job("work", "", "true"), pod]);
        let output = project.command(&["run", "--timeout", "15s", "all.yaml"]).output().unwrap();
        check(&output, code, &["waiting up to 15s (--timeout) for pod/app", note, "app deleted"]);
    }
}

#[host_test(Root)]
fn an_interrupted_run_removes_only_its_own_services_and_submit_rejects_stages() {
    let project = Project::new();
    let server = Server::start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "inputs");
    let existing = service("Deployment", "old", SERVE)
        .replace("  selector: {m", "  replicas: 0\n  selector: {m");
    kubectl.apply(&existing);
    project.write(
        "all.yaml",
        &[
            existing,
            service("Deployment", "new", SERVE),
            annotated_job("work", "", "echo started; sleep 1000"),
            annotated_job("report", "argocd.argoproj.io/sync-wave: '1'", "true"),
        ],
    );
    let command = |arguments: &[&str]| {
        let mut command = Command::new(binary_path());
        command.args(arguments).args(["-n", "inputs"]).arg(project.0.path().join("all.yaml"));
        command.env("KUBECONFIG", server.kubeconfig());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    };
    let list = || kubectl.ok(&["get", "deployments,jobs,pods", "-o", "name"]);
    check(&command(&["submit"]).output().unwrap(), 2, &["before job/report", "run --attach"]);
    assert_eq!(list().trim(), "deployment.apps/old");

    let mut child = command(&["run", "--attach"]).spawn().unwrap();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT).unwrap();
    check(&child.wait_with_output().unwrap(), 130, &["did not run: job/report", "new deleted"]);
    assert_eq!(list().trim(), "deployment.apps/old");
}

#[host_test(Root)]
fn kustomize_directories_are_built_by_kubectl() {
    let project = Project::new();
    project.write("k8s/app/job.yaml", &[annotated_job("a", "", "echo built")]);
    project.write("k8s/app/kustomization.yaml", &["namePrefix: x-\nresources: [job.yaml]".into()]);
    let run = || {
        let mut command = project.command(&["run", "--dry-run", "-R", "k8s"]);
        command.env("PATH", project.0.path()).output().unwrap()
    };
    check(&run(), 2, &["neither kustomize nor kubectl"]);
    std::os::unix::fs::symlink(newest_kubectl(), project.0.path().join("kubectl")).unwrap();
    assert!(check(&run(), 0, &[]).contains("name: x-a\n"));
}

#[host_test(Root)]
fn urls_are_downloaded_with_redirects_and_through_a_proxy() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let (status, body) = match head[0].split(' ').nth(1).unwrap() {
                "/moved" => ("302 Found\r\nLocation: /job", String::new()),
                "/job" | "http://proxied.invalid/" => ("200 OK", annotated_job("a", "", "true")),
                "/page" => ("200 OK", "<html>".into()),
                "/large" => ("200 OK", "#".repeat(33 << 20)),
                _ => ("404 Not Found", String::new()),
            };
            let _ = write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}");
        }
    });
    let run = |urls: &[String]| {
        let mut command = Command::new(binary_path());
        command.args(["run", "--dry-run"]).args(urls).env_clear();
        command.env("http_proxy", &base).env("no_proxy", "127.0.0.1").output().unwrap()
    };
    let output = run(&[format!("{base}/moved"), "http://proxied.invalid/".into()]);
    assert_eq!(check(&output, 0, &[]).matches("kind: Job").count(), 2);
    let output = run(&["none?token=x", "page", "large"].map(|path| format!("{base}/{path}")));
    check(&output, 2, &["/none: the server returned 404", "web page", "exceeds the limit"]);
}
