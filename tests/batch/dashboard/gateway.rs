//! Tests of `piecework ui` and `run --ui` over HTTP: security, actions and lifecycle.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, objects::wait_for_record,
    text, wrap_in_terminal,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};
use tempfile::TempDir;

pub struct Reply {
    pub status: u16,
    head: String,
    pub body: Value,
}

/// A process that serves the dashboard, and a signed-in client.
pub struct Session {
    child: Child,
    stdout: BufReader<ChildStdout>,
    address: String,
    token: String,
}

impl Session {
    pub fn open(data: &Path) -> Self {
        Self::start(build_command("ui", data).arg("--print-url"))
    }

    pub fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let mut session = Self { child, stdout, address: String::new(), token: String::new() };
        let link = session.read_until("#code=");
        session.address = link.split('/').nth(2).unwrap().to_owned();
        session.token = session.log_in(&link).body["token"].as_str().unwrap().to_owned();
        session
    }

    fn read_until(&mut self, part: &str) -> String {
        (&mut self.stdout).lines().map(Result::unwrap).find(|line| line.contains(part)).expect(part)
    }

    fn press(&mut self, key: u8) {
        self.child.stdin.as_mut().unwrap().write_all(&[key]).unwrap();
    }

    fn send(&self, request: &str) -> Reply {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let body = serde_json::from_str(body).unwrap_or_default();
        Reply { status: head[9..12].parse().unwrap(), head: head.to_owned(), body }
    }

    fn log_in(&self, link: &str) -> Reply {
        self.send(&format_login(link))
    }

    pub fn get(&self, path: &str) -> Reply {
        self.send(&format_request(&format!("GET /ui/api/{path}"), &self.token, ""))
    }

    /// Returns the head of a successful response and a reader of its body.
    pub fn open_stream(&self, path: &str) -> (String, BufReader<TcpStream>) {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let request = format_request(&format!("GET /ui/api/{path}"), &self.token, "");
        stream.write_all(request.as_bytes()).unwrap();
        let mut head = String::new();
        let mut body = BufReader::new(stream);
        while body.read_line(&mut head).unwrap() > "\r\n".len() {}
        assert_eq!(&head[9..12], "200", "{path}: {:?}", std::io::read_to_string(body));
        (head, body)
    }

    /// Posts to a path of the default namespace, checks the status and returns the body.
    #[track_caller]
    pub fn post(&self, path: &str, body: Value, status: u16) -> Value {
        let target = format!("POST /ui/api/namespaces/default/{path}");
        let reply = self.send(&format_request(&target, &self.token, &body.to_string()));
        assert_eq!(reply.status, status, "{path}: {}", reply.body);
        reply.body
    }

    #[track_caller]
    fn submit(&self, manifest: &str, status: u16) -> Value {
        self.post("submit", json!({"manifest": manifest, "dryRun": false}), status)
    }

    fn count_permissions(&self) -> usize {
        let reply = self.get("namespaces/default/permissions");
        assert_eq!(reply.status, 200, "{}", reply.body);
        reply.body.as_object().unwrap().values().filter(|value| **value == true).count()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The port differs from the listener's, as it may through an SSH tunnel.
const HOST: &str = "Host: localhost:9";

fn format_request(target: &str, token: &str, body: &str) -> String {
    format!(
        "{target} HTTP/1.0\r\n{HOST}\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn format_login(link: &str) -> String {
    let body = json!({"code": link.trim().split_once("#code=").unwrap().1});
    format_request("POST /ui/api/login", "", &body.to_string())
}

pub fn build_command(subcommand: &str, data: &Path) -> Command {
    let mut command = Command::new(binary_path());
    command.args([subcommand, "--data-dir"]).arg(data).env("KUBECONFIG", "");
    command
}

pub fn start_server() -> (TempDir, Server, Kubectl) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    (directory, server, kubectl)
}

#[smoke_test]
fn rejects_strangers_and_other_sites() {
    let (_directory, server, _) = start_server();
    let mut ui = Session::open(&server.data);
    ui.press(b'\n');
    let link = ui.read_until("");
    assert!(link.starts_with("http://127.0.0.1:"), "{link}");
    assert_eq!([ui.log_in(&link).status, ui.log_in(&link).status], [200, 401]);
    assert_eq!(ui.log_in("#code=").status, 401);
    assert_eq!(ui.log_in(&format!("#code={}", "0".repeat(2000))).status, 413);
    for target in ["GET /ui/api/jobs", "POST /ui/api/namespaces/default/jobs/a/delete"] {
        for token in ["", &ui.token[1..], link.split_once('=').unwrap().1] {
            assert_eq!(ui.send(&format_request(target, token, "")).status, 401, "{target}");
        }
    }
    let navigation = "Host: localhost\r\nSec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document";
    for (headers, statuses) in [
        ("Host: localhost:9\r\nOrigin: http://localhost:9", [200, 200]),
        ("Host: localhost:9\r\nOrigin: http://localhost:10", [403, 403]),
        ("Host: localhost:9\r\nOrigin: null", [403, 403]),
        ("Host: localhost:9\r\nSec-Fetch-Site: same-site", [403, 403]),
        ("Host: localhost.example.com:9", [403, 403]),
        ("Accept: */*", [403, 403]),
        (navigation, [200, 403]),
    ] {
        for (target, status) in ["GET /nodes", "GET /ui/api/session"].into_iter().zip(statuses) {
            let reply = ui.send(&format_request(target, &ui.token, "").replace(HOST, headers));
            assert_eq!(reply.status, status, "{target} {headers}");
            assert!(reply.head.contains("default-src 'none'"), "{}", reply.head);
        }
    }
    for path in ["namespaces/../jobs/a", "namespaces/a/jobs/a%2Fstatus", "jobs?namespace=.."] {
        assert_eq!(ui.get(path).status, 400, "{path}");
    }
    assert_eq!(ui.get("api/v1/secrets").status, 404);
}

#[host_test(Root, Program("bash"))]
fn link_on_the_browser_command_line_is_useless_to_other_users() {
    let (directory, server, k) = start_server();
    let mut submit = build_command("submit", &server.data);
    assert!(submit.args(["--name=a", "--image=busybox", "--", "true"]).status().unwrap().success());
    let file = directory.path().join("link");
    // This browser fails, so a second link is printed once it has run.
    let browser = format!("echo %s > {} && false", file.display());
    let ui = Session::start(build_command("ui", &server.data).arg("job/a").env("BROWSER", browser));
    let link = fs::read_to_string(file).unwrap();
    let uid = k.jsonpath(&["job/a"], "{.metadata.uid}");
    assert!(link.contains(&format!("/jobs/default/{uid}#code=")), "{link}");
    let script = r#"exec 3<>"/dev/tcp/$0"; printf %s "$1" >&3; cat <&3"#;
    let arguments = ["-c", script, &ui.address.replace(':', "/"), &format_login(&link)];
    let stranger = Command::new("bash").args(arguments).uid(65534).output().unwrap();
    assert!(text(&stranger).contains("401 Unauthorized"), "{}", text(&stranger));
    assert_eq!(ui.log_in(&link).status, 200);
}

#[host_test]
fn the_form_submits_a_command_with_the_checks_of_submit() {
    let (_directory, server, k) = start_server();
    let ui = Session::open(&server.data);
    let form = json!({
        "name": "a", "image": "busybox", "command": "echo {}", "inputs": "x\ny", "count": "",
        "parallelism": "", "cpus": "", "memory": "", "gpus": "", "timeout": "",
    });
    ui.post("submit", json!({"form": form, "dryRun": true}), 200);
    k.fails(&["get", "job/a"]);
    ui.post("submit", json!({"form": form}), 200);
    let command = k.jsonpath(&["job/a"], r"{.metadata.annotations.piecework\.dev/command-line}");
    assert_eq!(command, "echo {}");
    assert_eq!(k.jsonpath(&["configmaps"], "{..ownerReferences[0].name}"), "a");
}

#[host_test]
fn submit_validates_everything_first() {
    let (_directory, server, k) = start_server();
    let ui = Session::open(&server.data);
    let config = "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}\n---\n";
    let build = |name, spec| format!("{config}{}", job(name, spec, "Never", "true"));
    let error = ui.submit(&build("a", "  paralelism: 1\n  backoffLimit: -1\n"), 422);
    for (index, field) in ["spec.paralelism", "spec.backoffLimit"].into_iter().enumerate() {
        assert_eq!(error["causes"][index]["field"], field, "{error}");
        assert_eq!(error["causes"][index]["line"], 8 + index, "{error}");
    }
    assert_eq!(ui.submit("a: 1\nb: c: d\n", 422)["causes"][0]["line"], 2);
    ui.submit("", 400);
    ui.post("submit", json!({"manifest": build("a", ""), "dryRun": true}), 200);
    ui.submit(&job("a", "", "Never", "true"), 200);
    assert_eq!(ui.submit(&build("a", ""), 422)["causes"][0]["field"], "metadata.name");
    k.fails(&["get", "configmap/settings"]);

    let result = ui.submit(&build("b", ""), 200);
    let uid = k.jsonpath(&["job/b"], "{.metadata.uid}");
    assert_eq!(result["created"], json!([{"namespace": "default", "name": "b", "uid": uid}]));
    k.ok(&["get", "configmap/settings", "job/b"]);
}

#[host_test]
fn actions_change_only_the_job_that_they_name() {
    let (_directory, server, k) = start_server();
    let ui = Session::open(&server.data);
    assert_eq!(ui.count_permissions(), 9);
    let manifest = job("a", "", "Never", "true");
    ui.submit(&manifest, 200);
    let uid = k.jsonpath(&["job/a"], "{.metadata.uid}");
    let act = |action: &str, body, status| ui.post(&format!("jobs/{uid}/{action}"), body, status);
    let read_spec = || k.jsonpath(&["job/a"], "{.spec.suspend} {.spec.parallelism}");
    act("suspend", json!({}), 200);
    act("scale", json!({"parallelism": 3}), 200);
    act("scale", json!({"parallelism": -1}), 422);
    assert_eq!(read_spec(), "true 3");
    act("resume", json!({}), 200);
    assert_eq!(read_spec(), "false 3");
    act("rerun", json!({"failedOnly": true}), 400);
    act("cancel", json!({}), 200);
    k.wait("condition=Failed", "job/a");
    let answer = act("cancel", json!({}), 200);
    assert_eq!(
        answer["warnings"],
        json!(["job.batch/a has already finished; nothing was cancelled"])
    );
    act("delete", json!({}), 200);
    wait_for_record(&k, "a", "Failed");

    ui.submit(&manifest, 200);
    ui.submit(&job(&uid, "", "Never", "true"), 200);
    for action in ["suspend", "resume", "scale", "cancel", "delete"] {
        act(action, json!({"parallelism": 5}), 404);
    }
    k.ok(&["delete", "job", &uid]);
    assert_eq!(read_spec(), "false 1");
    act("rerun", json!({"failedOnly": true, "filename": ["a.yaml"]}), 422);
    act("rerun", json!({"failedOnly": true, "memory": "64Mi"}), 200);
    assert_eq!(k.jsonpath(&["job/a-rerun-1"], "{.spec.parallelism} {..limits.memory}"), "3 64Mi");
    // The UID of the deleted original still reaches its rerun.
    act("cancel", json!({}), 200);
    k.wait("condition=Failed", "job/a-rerun-1");
    assert_eq!(k.jsonpath(&["job/a"], "{.status.conditions}"), "");
}

#[host_test]
fn creates_suspends_and_triggers_a_cron_job() {
    let (_directory, server, k) = start_server();
    let ui = Session::open(&server.data);
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "busybox"}]});
    let cron_job = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": "rare"},
        "spec": {
            "schedule": "0 0 29 2 *",
            "concurrencyPolicy": "Forbid",
            "jobTemplate": {"spec": {"template": {"spec": pod}}},
        },
    });
    assert_eq!(ui.submit(&cron_job.to_string(), 200)["created"], json!([]));
    ui.post("cronjobs/rare/suspend", json!({}), 200);
    assert_eq!(k.jsonpath(&["cronjob/rare"], "{.spec.suspend}"), "true");
    let result = ui.post("cronjobs/rare/trigger", json!({}), 200);
    k.ok(&["get", "job", result["created"][0]["name"].as_str().unwrap()]);
    ui.post("cronjobs/rare/trigger", json!({}), 400);
}

#[smoke_test]
fn viewer_cannot_change_anything() {
    let (directory, server, k) = start_server();
    k.apply(&job("a", "", "Never", "true"));
    k.ok(&["create", "rolebinding", "viewer", "--clusterrole=view", "--user=viewer"]);
    let issued = build_command("kubeconfig", &server.data).arg("--user=viewer").output().unwrap();
    let file = directory.path().join("viewer");
    fs::write(&file, issued.stdout).unwrap();
    let ui = Session::start(
        Command::new(binary_path()).args(["ui", "--print-url"]).env("KUBECONFIG", file),
    );
    let session = ui.get("session").body;
    assert_eq!((&session["user"], &session["namespaces"]), (&json!("viewer"), &json!(["default"])));
    assert_eq!(ui.count_permissions(), 0);
    let uid = k.jsonpath(&["job/a"], "{.metadata.uid}");
    for action in ["suspend", "scale", "cancel", "delete"] {
        ui.post(&format!("jobs/{uid}/{action}"), json!({"parallelism": 5}), 403);
    }
    ui.submit(&job("b", "", "Never", "true"), 403);
}

#[host_test]
fn follows_the_server_to_a_new_port() {
    let (_directory, mut server, _) = start_server();
    let ui = Session::open(&server.data);
    server.kill();
    assert_eq!(ui.get("session").body["reason"], "Unreachable");
    let _restarted = Server::start_in(&server.data, &["--no-agent"]);
    // The first request may still go to the old port.
    ui.get("session");
    assert_eq!(ui.get("session").body["mode"], "server");
}

#[host_test(Root, Program("script"))]
fn shows_a_run_and_then_its_history() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let build_run = |command: &[&str]| {
        let mut run = build_command("run", &data);
        run.args(["--ui", "--print-url", "--image=busybox", "--"]).args(command);
        run
    };
    let piped = build_run(&["echo", "hello"]).output().unwrap();
    assert!(piped.status.success() && piped.stdout == b"hello\n", "{}", text(&piped));
    assert!(text(&piped).contains("`piecework ui --data-dir"), "{}", text(&piped));

    // Unlike dash, bash survives a Ctrl-C that its child handles.
    let mut terminal = wrap_in_terminal(&build_run(&["false"]));
    let mut ui = Session::start(terminal.env("SHELL", "/bin/bash"));
    ui.read_until("The run has ended");
    assert_eq!(ui.get("session").body["mode"], "run");
    ui.submit(&job("a", "", "Never", "true"), 403);
    ui.press(b'\x03');
    assert_eq!(ui.child.wait().unwrap().code(), Some(1));

    let ui = Session::open(&data);
    assert_eq!(ui.get("session").body["mode"], "history");
    assert_eq!(ui.get("jobs?archived=true").body["jobs"].as_array().unwrap().len(), 2);
    assert_eq!(ui.count_permissions(), 0);
    ui.submit(&job("a", "", "Never", "true"), 403);
}
