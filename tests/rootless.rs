//! Containers of an ordinary user: a server whose containers outlive it, and `piecework run` for somebody without ids of his own.
#![allow(clippy::unwrap_used)]

mod fixture;

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::{Command, Output, Stdio},
};

use fixture::{Kubectl, Server, busybox_layout, job, newest_kubectl, text};
use piecework_harness::{host_test, main};
use tempfile::TempDir;

/// `nobody`, whom every machine knows.
const USER: u32 = 65_534;

struct Place {
    directory: TempDir,
}

impl Place {
    /// `ids`: what `/etc/subuid` says.
    fn new(ids: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
        let path = directory.path();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(path.join("ids"), ids).unwrap();
        let program = path.join("piecework");
        fixture::copy_program(&program);
        fs::create_dir(path.join("home")).unwrap();
        fs::create_dir(path.join("tun")).unwrap();
        chown(path.join("home"), Some(USER), Some(USER)).unwrap();
        let place = Self { directory };
        let imported = place.piecework(&["image", "import", "--data-dir"]).arg(place.data()).arg(place.layout()).output().unwrap();
        assert!(imported.status.success(), "{}", text(&imported));
        place
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn data(&self) -> std::path::PathBuf {
        self.path().join("home/data")
    }

    /// The image, where the user can read it.
    fn layout(&self) -> std::path::PathBuf {
        let copy = self.path().join("layout");
        let copied = Command::new("cp").arg("-r").arg(busybox_layout()).arg(&copy).status().unwrap();
        let opened = Command::new("chmod").args(["-R", "a+rX"]).arg(&copy).status().unwrap();
        assert!(copied.success() && opened.success());
        copy
    }

    fn piecework(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation=private"]).arg(fixture::repository().join("tests/fixture/unprivileged-user"));
        command.arg(self.path()).arg(self.path().join("piecework")).args(arguments);
        command.env("HOME", self.path().join("home")).env("PATH", "/usr/bin:/bin").env_remove("KUBECONFIG").stdin(Stdio::null());
        command
    }

    fn run(&self, manifest: &str) -> Output {
        let file = self.path().join("job.yaml");
        fs::write(&file, manifest).unwrap();
        self.piecework(&["run", "--data-dir"]).arg(self.data()).arg(file).output().unwrap()
    }

    fn nothing_is_left(&self) {
        assert!(!self.data().join("namespaces.json").exists());
        let program = self.path().join("piecework");
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let running = fs::read_link(entry.path().join("exe")).unwrap_or_default();
            assert_ne!(running, program, "left running: {:?}", fs::read_to_string(entry.path().join("cmdline")));
        }
    }
}

/// A cgroup that a service manager has given to the user.
struct Delegated {
    name: String,
}

impl Delegated {
    fn to(place: &Place) -> Self {
        let name = format!("piecework-test-{}.service", std::process::id());
        fs::write(place.path().join("cgroup"), &name).unwrap();
        Self { name }
    }

    /// What was made in it, from the top: the machine may have its version 2 beside version 1.
    fn content(&self) -> Vec<String> {
        let top = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(|top| Path::new(top).join(&self.name));
        let Some(top) = top.into_iter().find(|top| top.exists()) else { return Vec::new() };
        let children = fs::read_dir(top).unwrap().flatten().filter(|entry| entry.path().is_dir());
        children.map(|entry| entry.path().to_str().unwrap().to_owned()).collect()
    }
}

impl Drop for Delegated {
    fn drop(&mut self) {
        for child in self.content() {
            let _ = fs::remove_dir(&child);
            let _ = fs::remove_dir(Path::new(&child).parent().unwrap());
        }
    }
}

/// An address beyond the Pods' network where somebody answers.
struct Outside {
    address: std::net::SocketAddr,
}

impl Outside {
    /// Of a network for documentation.
    const ADDRESS: &str = "198.51.100.78";

    fn new() -> Self {
        let added = Command::new("ip").args(["address", "add", &format!("{}/32", Self::ADDRESS), "dev", "lo"]).status().unwrap();
        assert!(added.success());
        let listener = std::net::TcpListener::bind((Self::ADDRESS, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // All of the request, and its end: to close with something unread resets the connection.
                let request = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                request.for_each(drop);
                let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\noutside\n");
                let _ = stream.shutdown(std::net::Shutdown::Write);
                let _ = stream.read_to_end(&mut Vec::new());
            }
        });
        Self { address }
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["address", "delete", &format!("{}/32", Self::ADDRESS), "dev", "lo"]).status();
    }
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn a_server_of_an_ordinary_user_and_its_containers() {
    let place = Place::new("nobody:200000:65536\n");
    let start = || Server::launch(place.piecework(&["server"]), &place.data(), "127.0.0.1:0", &[]);
    let mut server = start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    kubectl.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {terminationGracePeriodSeconds: 1, containers: [{name: c, image: busybox, \
         command: [sh, -c, 'mkdir /w; echo served > /w/index.html; exec httpd -f -p 8080 -h /w'], readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}]}}",
    );
    kubectl.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}",
    );
    kubectl.ok(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]);
    let outside = Outside::new();
    // Another user inside, files of a group, names and Services, the API and the world.
    let script = "id -u; ls -ldn /v | cut -d ' ' -f 1; until wget -q -O - http://web; do :; done; test -s /var/run/secrets/kubernetes.io/serviceaccount/token && echo token; \
                  wget -q -O - http://kubernetes:443 2>&1 | grep -c response; wget -q -O - http://OUTSIDE; until test -e /v/end; do :; done";
    let spec = "securityContext: {runAsUser: 1000, fsGroup: 2000}, volumes: [{name: v, emptyDir: {}}]";
    let manifest = format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: user}}, spec: {{template: {{spec: {{restartPolicy: Never, {spec}, containers: [{{name: c, image: busybox, \
         command: [sh, -c, {}], volumeMounts: [{{name: v, mountPath: /v}}]}}]}}}}}}}}",
        serde_json::to_string(&script.replace("OUTSIDE", &outside.address.to_string())).unwrap()
    );
    kubectl.apply(&manifest);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod", "-l", "job-name=user", "--timeout=60s"]);
    server.kill();
    let mut server = start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    let pod = kubectl.jsonpath(&["pods", "-l", "job-name=user"], "{.items[*].metadata.name}");
    // The container can end, and `touch` with it, before that has said that it is done.
    let touched = kubectl.output(&["exec", &pod, "--", "touch", "/v/end"]);
    assert!(matches!(touched.status.code(), Some(0 | 137)), "{}", text(&touched));
    kubectl.ok(&["wait", "--for=condition=Complete", "job/user", "--timeout=60s"]);
    assert_eq!(kubectl.ok(&["logs", &pod]), "1000\ndrwxrwsrwx\nserved\ntoken\n1\noutside\n");
    assert_eq!(kubectl.jsonpath(&["job", "user"], "{.status.succeeded} {.status.failed}"), "1 ");
    server.stop();
    place.nothing_is_left();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn somebody_without_ids_has_containers_of_root() {
    let place = Place::new("");
    let output = place.run(&job("hello", "", "Never", "id -u; wc -l < /proc/self/uid_map"));
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "0\n1\n", "{}", text(&output));
    let refused = place.run(
        &job("other", "  backoffLimit: 0\n", "Never", "id")
            .replace("      containers:", "      securityContext: {runAsUser: 7}\n      containers:"),
    );
    assert_eq!(refused.status.code(), Some(1), "{}", text(&refused));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("/etc/subuid"), "{}", text(&refused));
    place.nothing_is_left();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn a_service_of_an_ordinary_user_has_cgroups() {
    let place = Place::new("nobody:200000:65536\n");
    let delegated = Delegated::to(&place);
    // Only with a cgroup can what the container leaves running be ended with it.
    let manifest = job("hello", "", "Never", "sleep 100000 & ps -o comm | head -n 2 | tail -n 1; cat /proc/self/cgroup | tail -n 1");
    let output = place.run(&manifest.replace("      containers:", "      shareProcessNamespace: true\n      containers:"));
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "pause\n0::/\n", "{}", text(&output));
    let left: Vec<_> = delegated.content().into_iter().filter(|child| !child.ends_with("/piecework-server")).collect();
    assert!(left.is_empty(), "{left:?}");
    place.nothing_is_left();
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn rootless_containers_pass_the_container_cases() {
    let place = Place::new("nobody:200000:65536\n");
    let cases = fixture::repository().join("tests/cases/containers");
    let layout = place.path().join("with-volume");
    let built = Command::new(cases.join("with-volume-image")).arg(&layout).output().unwrap();
    assert!(built.status.success(), "{}", text(&built));
    let imported = place.piecework(&["image", "import", "--data-dir"]).arg(place.data()).arg(layout).output().unwrap();
    assert!(imported.status.success(), "{}", text(&imported));
    let i386 = cfg!(target_arch = "x86_64").then_some("i386-calls");
    for name in ["sidecar-resolver", "image-volume", "image-volume-content", "open-files"].into_iter().chain(i386) {
        let output = place.run(&fs::read_to_string(cases.join(format!("{name}.yaml"))).unwrap());
        assert!(output.status.success(), "{name}: {}", text(&output));
    }
    place.nothing_is_left();
}
