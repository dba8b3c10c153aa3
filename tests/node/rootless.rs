//! Tests rootless mode: a server whose containers survive its restart, and `piecework run` with and
//! without subordinate IDs.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::Path,
    process::{Command, Output, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, busybox_layout, copy_program, job, newest_kubectl, repository, text, usage,
    webhook,
};
use piecework_harness::{host_test, smoke_test};
use tempfile::TempDir;

/// The UID of `nobody`, which exists on every host.
const USER: u32 = 65_534;

struct RootlessEnv {
    directory: TempDir,
}

impl RootlessEnv {
    /// `subuid` is the content of `/etc/subuid`.
    fn new(subuid: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
        let path = directory.path();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(path.join("ids"), subuid).unwrap();
        let program = path.join("piecework");
        copy_program(&program);
        fs::create_dir(path.join("home")).unwrap();
        fs::create_dir(path.join("tun")).unwrap();
        chown(path.join("home"), Some(USER), Some(USER)).unwrap();
        let env = Self { directory };
        let imported = env
            .piecework(&["image", "import", "--data-dir"])
            .arg(env.data_dir())
            .arg(env.copy_layout())
            .output()
            .unwrap();
        assert!(imported.status.success(), "{}", text(&imported));
        env
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn data_dir(&self) -> std::path::PathBuf {
        self.path().join("home/data")
    }

    /// Copies the image layout to where the user can read it.
    fn copy_layout(&self) -> std::path::PathBuf {
        let copy = self.path().join("layout");
        let copied =
            Command::new("cp").arg("-r").arg(busybox_layout()).arg(&copy).status().unwrap();
        let chmod = Command::new("chmod").args(["-R", "a+rX"]).arg(&copy).status().unwrap();
        assert!(copied.success() && chmod.success());
        copy
    }

    fn piecework(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation=private"])
            .arg(repository().join("testing/fixture/unprivileged-user"));
        command.arg(self.path()).arg(self.path().join("piecework")).args(arguments);
        command
            .env("HOME", self.path().join("home"))
            .env("PATH", "/usr/bin:/bin")
            .env_remove("KUBECONFIG")
            .stdin(Stdio::null());
        command
    }

    fn run(&self, manifest: &str) -> Output {
        let file = self.path().join("job.yaml");
        fs::write(&file, manifest).unwrap();
        self.piecework(&["run", "--data-dir"]).arg(self.data_dir()).arg(file).output().unwrap()
    }

    fn assert_no_leaks(&self) {
        assert!(!self.data_dir().join("namespaces.json").exists());
        let program = self.path().join("piecework");
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let running = fs::read_link(entry.path().join("exe")).unwrap_or_default();
            assert_ne!(
                running,
                program,
                "left running: {:?}",
                fs::read_to_string(entry.path().join("cmdline"))
            );
        }
    }
}

/// A cgroup delegated to the user, as a service manager would do.
struct DelegatedCgroup {
    name: String,
}

impl DelegatedCgroup {
    fn new(env: &RootlessEnv) -> Self {
        let name = format!("piecework-test-{}.service", std::process::id());
        fs::write(env.path().join("cgroup"), &name).unwrap();
        Self { name }
    }

    /// Returns the paths of the child cgroups. On a hybrid host, cgroup v2 is mounted at `unified`.
    fn list_children(&self) -> Vec<String> {
        let root = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"]
            .map(|root| Path::new(root).join(&self.name));
        let Some(root) = root.into_iter().find(|root| root.exists()) else { return Vec::new() };
        let children = fs::read_dir(root).unwrap().flatten().filter(|entry| entry.path().is_dir());
        children.map(|entry| entry.path().to_str().unwrap().to_owned()).collect()
    }
}

impl Drop for DelegatedCgroup {
    fn drop(&mut self) {
        for child in self.list_children() {
            let _ = fs::remove_dir(&child);
            let _ = fs::remove_dir(Path::new(&child).parent().unwrap());
        }
    }
}

/// An HTTP server outside the Pod network.
struct ExternalServer {
    address: std::net::SocketAddr,
}

impl ExternalServer {
    /// From a range reserved for documentation (RFC 5737).
    const ADDRESS: &str = "198.51.100.78";

    fn new() -> Self {
        let added = Command::new("ip")
            .args(["address", "add", &format!("{}/32", Self::ADDRESS), "dev", "lo"])
            .status()
            .unwrap();
        assert!(added.success());
        let listener = std::net::TcpListener::bind((Self::ADDRESS, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // Read to EOF, because closing with unread data resets the connection.
                let request = BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty());
                request.for_each(drop);
                let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\noutside\n");
                let _ = stream.shutdown(std::net::Shutdown::Write);
                let _ = stream.read_to_end(&mut Vec::new());
            }
        });
        Self { address }
    }
}

impl Drop for ExternalServer {
    fn drop(&mut self) {
        let _ = Command::new("ip")
            .args(["address", "delete", &format!("{}/32", Self::ADDRESS), "dev", "lo"])
            .status();
    }
}

#[smoke_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn rootless_server_runs_containers_across_a_restart() {
    let env = RootlessEnv::new("nobody:200000:65536\n");
    let start = || Server::launch(env.piecework(&["server"]), &env.data_dir(), "127.0.0.1:0", &[]);
    let mut server = start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    kubectl.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: \
         {terminationGracePeriodSeconds: 1, containers: [{name: c, image: busybox, command: [sh, \
         -c, 'mkdir /w; echo served > /w/index.html; exec httpd -f -p 8080 -h /w'], \
         readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}]}}",
    );
    kubectl.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, \
         ports: [{port: 80, targetPort: 8080}]}}",
    );
    kubectl.ok(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]);
    let external = ExternalServer::new();
    // Covers runAsUser, fsGroup, DNS, Services, the API server and external traffic.
    let script = "id -u; ls -ldn /v | cut -d ' ' -f 1; until wget -q -O - http://web; do :; done; \
         test -s /var/run/secrets/kubernetes.io/serviceaccount/token && echo token; \
         wget -q -O - http://kubernetes:443 2>&1 | grep -c response; wget -q -O - http://OUTSIDE; \
         until test -e /v/end; do :; done";
    let spec =
        "securityContext: {runAsUser: 1000, fsGroup: 2000}, volumes: [{name: v, emptyDir: {}}]";
    let manifest = format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: user}}, spec: {{template: {{spec: \
         {{restartPolicy: Never, {spec}, containers: [{{name: c, image: busybox, command: [sh, \
         -c, {}], volumeMounts: [{{name: v, mountPath: /v}}]}}]}}}}}}}}",
        serde_json::to_string(&script.replace("OUTSIDE", &external.address.to_string())).unwrap()
    );
    kubectl.apply(&manifest);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "-l", "job-name=user", "--timeout=60s"]);
    server.kill();
    let mut server = start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    let pod = kubectl.jsonpath(&["pods", "-l", "job-name=user"], "{.items[*].metadata.name}");
    usage::wait_for_usage(&kubectl, &pod, |usage| {
        usage.cpu_nanocores > 0 && usage.memory_bytes > 0
    });
    // The container may exit and kill `touch` before it reports success.
    let touched = kubectl.output(&["exec", &pod, "--", "touch", "/v/end"]);
    assert!(matches!(touched.status.code(), Some(0 | 137)), "{}", text(&touched));
    kubectl.ok(&["wait", "--for=condition=Complete", "job/user", "--timeout=60s"]);
    assert_eq!(kubectl.ok(&["logs", &pod]), "1000\ndrwxrwsrwx\nserved\ntoken\n1\noutside\n");
    assert_eq!(kubectl.jsonpath(&["job", "user"], "{.status.succeeded} {.status.failed}"), "1 ");
    server.stop();
    env.assert_no_leaks();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn calls_a_webhook_behind_a_service() {
    let env = RootlessEnv::new("nobody:200000:65536\n");
    let mut server =
        Server::launch(env.piecework(&["server"]), &env.data_dir(), "127.0.0.1:0", &[]);
    webhook::check_service_webhook(&Kubectl::new(&newest_kubectl(), &server, "default"), None);
    server.stop();
    env.assert_no_leaks();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn only_uid_0_is_available_without_subordinate_ids() {
    let env = RootlessEnv::new("");
    let output = env.run(&job("hello", "", "Never", "id -u; wc -l < /proc/self/uid_map"));
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "0\n1\n", "{}", text(&output));
    let rejected =
        env.run(&job("other", "  backoffLimit: 0\n", "Never", "id").replace(
            "      containers:",
            "      securityContext: {runAsUser: 7}\n      containers:",
        ));
    assert_eq!(rejected.status.code(), Some(1), "{}", text(&rejected));
    assert!(
        String::from_utf8_lossy(&rejected.stderr).contains("/etc/subuid"),
        "{}",
        text(&rejected)
    );
    let rejected = env.run(&job("group", "", "Never", "id").replace(
        "      containers:",
        "      securityContext: {fsGroup: 7}\n      volumes: [{name: v, emptyDir: {}}]\n      \
         containers:",
    ));
    let message = text(&rejected);
    assert_eq!(rejected.status.code(), Some(2), "{message}");
    assert!(message.contains("fsGroup 7") && message.contains("/etc/subuid"), "{message}");
    assert!(!message.contains("--volume"), "{message}");
    env.assert_no_leaks();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"), Program("jq"))]
fn injects_devices_and_runs_hooks() {
    let env = RootlessEnv::new("nobody:200000:65536\n");
    let hook = "echo hooked >$(jq -r .root.path $(jq -r .bundle)/config.json)/mark";
    let spec = serde_json::json!({
        "cdiVersion": "0.6.0",
        "kind": "example.com/gpu",
        "devices": [{"name": "0", "containerEdits": {
            "deviceNodes": [{"path": "/dev/gpu/0", "hostPath": "/dev/zero"}],
            "hooks": [
                {"hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", hook]},
            ],
        }}],
    });
    let specs = env.path().join("cdi");
    let manifest = env.path().join("job.yaml");
    fs::create_dir(&specs).unwrap();
    fs::write(specs.join("gpu.json"), spec.to_string()).unwrap();
    fs::write(
        &manifest,
        "apiVersion: batch/v1\nkind: Job\nmetadata: {name: gpu}\nspec: {backoffLimit: 0, template: \
         {spec: {restartPolicy: Never, containers: [{name: c, image: busybox, command: [sh, -c, \
         'cat /mark; head -c 3 /dev/gpu/0 | wc -c'], \
         resources: {limits: {example.com/gpu: 1}}}]}}}",
    )
    .unwrap();
    let mut run = env.piecework(&["run", "--data-dir"]);
    run.arg(env.data_dir()).arg("--cdi-spec-dir").args([specs, manifest]);
    let output = run.output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "hooked\n3\n", "{}", text(&output));
    env.assert_no_leaks();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn enforces_network_policies() {
    let env = RootlessEnv::new("nobody:200000:65536\n");
    let policy = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: dns}\n\
                  spec: {podSelector: {}, egress: [{ports: [{port: 53, protocol: UDP}]}]}\n---\n";
    let script = "nc -w 1 $KUBERNETES_SERVICE_HOST 443 2>&1 | grep 'timed out' && \
                  nslookup -type=a kubernetes.default.svc.cluster.local";
    let output =
        env.run(&[policy, &job("isolated", "  backoffLimit: 0\n", "Never", script)].concat());
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    env.assert_no_leaks();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn uses_a_delegated_cgroup() {
    let env = RootlessEnv::new("nobody:200000:65536\n");
    let delegated = DelegatedCgroup::new(&env);
    // Killing a container's leftover processes requires a cgroup.
    let manifest = job(
        "hello",
        "",
        "Never",
        "sleep 100000 & ps -o comm | head -n 2 | tail -n 1; cat /proc/self/cgroup | tail -n 1",
    );
    let output = env.run(
        &manifest
            .replace("      containers:", "      shareProcessNamespace: true\n      containers:"),
    );
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "pause\n0::/\n", "{}", text(&output));
    let leftovers: Vec<_> = delegated
        .list_children()
        .into_iter()
        .filter(|child| !child.ends_with("/piecework-server"))
        .collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
    env.assert_no_leaks();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn rootless_containers_pass_the_container_cases() {
    let env = RootlessEnv::new("nobody:200000:65536\n");
    let cases = repository().join("tests/cases/containers");
    let layout = env.path().join("with-volume");
    let built = Command::new(cases.join("with-volume-image")).arg(&layout).output().unwrap();
    assert!(built.status.success(), "{}", text(&built));
    let imported = env
        .piecework(&["image", "import", "--data-dir"])
        .arg(env.data_dir())
        .arg(layout)
        .output()
        .unwrap();
    assert!(imported.status.success(), "{}", text(&imported));
    let i386 = cfg!(target_arch = "x86_64").then_some("i386-calls");
    for name in ["sidecar-resolver", "image-volume", "image-volume-content", "open-files"]
        .into_iter()
        .chain(i386)
    {
        let output = env.run(&fs::read_to_string(cases.join(format!("{name}.yaml"))).unwrap());
        assert!(output.status.success(), "{name}: {}", text(&output));
    }
    env.assert_no_leaks();
}

#[host_test(Root)]
fn runs_batches_in_the_host_image() {
    let env = RootlessEnv::new("");
    let mut command = env.piecework(&[
        "run",
        "--image=piecework.dev/host",
        "--allow-host-image",
        "--array=1-3",
        "--batch=3",
        "--data-dir",
    ]);
    command.arg(env.data_dir()).args(["--", "echo", "{}"]).current_dir(env.path().join("home"));
    let output = command.output().unwrap();
    assert!(output.status.success() && output.stdout == b"1\n2\n3\n", "{}", text(&output));
    env.assert_no_leaks();
}

#[host_test(Root)]
fn host_programs_write_files_as_the_caller() {
    let env = RootlessEnv::new("");
    let home = env.path().join("home");
    let output = env
        .piecework(&["run", "--host", "--here", "--data-dir"])
        .arg(env.data_dir())
        .args(["--", "cp", "/etc/os-release", "copy"])
        .current_dir(&home)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(fs::metadata(home.join("copy")).unwrap().uid(), USER);
    env.assert_no_leaks();
}

#[host_test(Root)]
fn rootless_containers_get_allocated_devices() {
    let env = RootlessEnv::new("");
    let spec = repository().join("tests/batch/sharing/specs/nvidia.yaml");
    fs::copy(spec, env.path().join("nvidia.yaml")).unwrap();
    let script = "ls /dev/nvidia*; head -c 3 /dev/nvidia0 | wc -c; test -s /opt/driver/*.so.1";
    let output = env
        .piecework(&["run", "--image", "busybox", "--gpus", "1", "--data-dir"])
        .arg(env.data_dir())
        .arg("--cdi-spec-dir")
        .arg(env.path())
        .args(["--", "sh", "-ec", script])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "/dev/nvidia0\n/dev/nvidiactl\n3\n");
    env.assert_no_leaks();
}
