//! Private registries on another host: plain HTTP, a self-signed certificate, a credential helper
//! and proxies.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, busybox_layout, job,
    network::{SWITCH, TestHost, create_token, enter_own_network},
    newest_kubectl, text,
};

/// Creates a certificate, the user `robot` with the password `secret`, and credential helpers.
const PREPARE: &str = r#"
openssl req -x509 -newkey rsa:2048 -nodes -keyout self.key -out self.crt -subj /CN=registry -addext subjectAltName=IP:$HOST
mkdir -p certs.d/$HOST:5000 certs.d/$HOST:5001
echo "server = 'http://$HOST:5000'" > certs.d/$HOST:5000/hosts.toml
cp self.crt certs.d/$HOST:5001/ca.crt
echo 'robot:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW' > htpasswd
cat > docker-credential-sample <<END
#!/bin/sh
[ "\$1 \$(cat)" = "get $HOST:5003" ] || { echo credentials not found in native keychain; exit 1; }
echo '{"Username":"robot","Secret":"secret"}'
END
printf '#!/bin/sh\necho hunter2' > docker-credential-garbled
chmod +x docker-credential-*
"#;

/// Pushes busybox as `tool:1`.
const PUSH: &str = r#"
send() { curl -fsS --noproxy '*' "$@"; }
api=http://$HOST:5000/v2/tool
cd "$LAYOUT/blobs/sha256"
for blob in *; do
    upload=$(send -X POST -w '%header{location}' $api/blobs/uploads/)
    send -X PUT -H 'Content-Type: application/octet-stream' --data-binary @$blob "$upload&digest=sha256:$blob"
done
manifest=$(grep -oE '[0-9a-f]{64}' ../../index.json)
send -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' --data-binary @$manifest $api/manifests/1
"#;

/// Moves `tool:1` to an image without a shell, in the registry and on the node, during a Job.
const MOVE_TAG: &str = r#"
image=$HOST:5000/tool:1
flags="--data-dir $DATA --insecure-registry $HOST:5000"
cd "$WORK"
mkdir gate
timeout 120 "$PIECEWORK" run $flags --image $image --mount "$PWD/gate:/gate" --array 1-3 -j 1 -- \
    sh -c 'touch /gate/started; until [ -e /gate/moved ]; do sleep 0.05; done' &
timeout 60 sh -c 'until [ -e gate/started ]; do sleep 0.05; done'
LAYOUT=empty sh -ec "$PUSH"
"$PIECEWORK" image pull $flags $image
touch gate/moved
wait $!
timeout 60 "$PIECEWORK" run $flags --image $image -- sh -c true 2>&1 | grep 'sh.*not found'
"#;

/// Debian's `docker-registry`. All that are started in one directory share their images.
struct Registry(Child);

impl Registry {
    fn start(directory: &Path, port: u16, options: &str) -> Self {
        let config = directory.join(format!("{port}.yml"));
        fs::write(
            &config,
            format!(
                "version: 0.1\nstorage: {{filesystem: {{rootdirectory: blobs}}}}\nhttp:\n  \
                 addr: 0.0.0.0:{port}\n{options}"
            ),
        )
        .unwrap();
        let mut command = Command::new("docker-registry");
        let mut registry = Self(
            command
                .arg("serve")
                .arg(config)
                .current_dir(directory)
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        let mut log =
            BufReader::new(registry.0.stderr.take().unwrap()).lines().map_while(Result::ok);
        assert!(
            log.any(|line| line.contains("listening on")),
            "the registry on port {port} did not start"
        );
        std::thread::spawn(move || log.for_each(drop));
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the registries and pulls from them with `image pull`, `run`, `server` and `agent`.
pub fn private_registries() {
    // Network namespaces are per thread, so this does not disturb the other trials.
    let trial = std::thread::spawn(|| {
        enter_own_network();
        let work = tempfile::tempdir().unwrap();
        let directory = work.path();
        run_script(directory, PREPARE);
        let _registries = [
            Registry::start(directory, 5000, ""),
            Registry::start(directory, 5001, "  tls: {certificate: self.crt, key: self.key}"),
            Registry::start(directory, 5003, "auth: {htpasswd: {realm: r, path: htpasswd}}"),
        ];
        run_script(directory, PUSH);
        run_script(directory, &PUSH.replace("v2/tool", "v2/cache/team/tool"));
        check_image_pull(directory);
        check_run_and_server(directory);
        check_agent(directory);
        check_job_keeps_its_version(directory);
        check_proxies(directory);
    });
    trial.join().unwrap();
}

fn run_script(directory: &Path, script: &str) {
    let output = Command::new("sh")
        .args(["-ec", script])
        .env("HOST", SWITCH)
        .env("LAYOUT", busybox_layout())
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

/// Configures `command` to run in `directory`, which also holds its Docker configuration and
/// helpers.
fn configure(mut command: Command, directory: &Path) -> Command {
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
    command
        .current_dir(directory)
        .env("PATH", path)
        .env("DOCKER_CONFIG", directory)
        .env("NO_PROXY", "*")
        .stdin(Stdio::null());
    command
}

fn write_docker_config(directory: &Path, config: &str) {
    fs::write(directory.join("config.json"), config.replace("HOST", SWITCH)).unwrap();
}

fn check_image_pull(directory: &Path) {
    const PULLED: &str = "tool:1 pulled";
    let check = |environment: &[(&str, &str)], arguments: &str, expected: &str| {
        let mut command = configure(Command::new(binary_path()), directory);
        command
            .args(["image", "pull", "--data-dir", "data"])
            .args(arguments.replace("HOST", SWITCH).split(' '));
        let output = command.envs(environment.iter().copied()).output().unwrap();
        let printed = text(&output).replace(SWITCH, "HOST");
        assert!(
            printed.contains(expected) && !printed.contains("hunter2"),
            "{arguments}: {printed}"
        );
        assert_eq!(output.status.success(), expected == PULLED, "{arguments}: {printed}");
    };
    check(&[("SSL_CERT_FILE", "self.crt")], "HOST:5001/tool:1", PULLED);
    check(
        &[("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "/nonexistent")],
        "HOST:5000/tool:1 --hosts-dir certs.d",
        PULLED,
    );
    for (arguments, expected) in [
        (
            "HOST:5000/tool:1",
            "does not speak TLS; to allow plain HTTP, pass --insecure-registry HOST:5000",
        ),
        ("HOST:5000/tool:1 --insecure-registry HOST:5001", "does not speak TLS"),
        ("HOST:5000/tool:1 --insecure-registry HOST:5000", PULLED),
        ("HOST:5000/tool:1 --hosts-dir absent", "No such file"),
        ("HOST:5001/tool:1", "HOST:5001/ca.crt in the --hosts-dir directory or set SSL_CERT_FILE"),
        ("HOST:5001/tool:1 --insecure-registry HOST/24", PULLED),
        ("HOST:5001/tool:1 --hosts-dir certs.d", PULLED),
        ("127.0.0.1:5001/tool:1", PULLED),
        ("r.invalid/team/tool:1 --registry-mirror r.invalid=http://HOST:5000/cache", PULLED),
        ("r.invalid/team/tool:1 --registry-mirror r.invalid=http://HOST:5000/v2/cache/", PULLED),
        ("r.invalid/tool:1 --registry-mirror r.invalid=http://HOST:5000", PULLED),
        ("r.invalid/tool:1 --registry-mirror r.invalid=HOST:5001 --hosts-dir certs.d", PULLED),
    ] {
        check(&[], arguments, expected);
    }
    for (config, port, expected) in [
        (r#"{"credHelpers": {"HOST:5003": "sample"}, "credsStore": "garbled"}"#, 5003, PULLED),
        (r#"{"credsStore": "sample", "auths": {"HOST:5003": {}}}"#, 5003, PULLED),
        (r#"{"credHelpers": {"HOST:5000": "sample"}}"#, 5003, "access is denied"),
        (r#"{"credsStore": "absent"}"#, 5003, "docker-credential-absent could not be run"),
        (r#"{"credsStore": "absent"}"#, 5000, PULLED),
        (r#"{"credsStore": "garbled"}"#, 5003, "docker-credential-garbled did not print JSON"),
        (r#"{"auths": "hunter2"}"#, 5003, "config.json is malformed"),
    ] {
        write_docker_config(directory, config);
        check(&[], &format!("HOST:{port}/tool:1 --insecure-registry HOST:{port}"), expected);
    }
}

fn registry_job(name: &str, port: u16) -> String {
    job(name, "", "Never", "true")
        .replace("image: busybox", &format!("image: {SWITCH}:{port}/tool:1"))
}

fn check_run_and_server(directory: &Path) {
    let node = TestHost::bare(directory, "single", 1);
    let insecure = format!("--insecure-registry={SWITCH}/24");
    write_docker_config(directory, "{}");
    let manifest = directory.join("job.yaml");
    fs::write(&manifest, registry_job("plain", 5000)).unwrap();
    let mut command = configure(node.command("timeout"), directory);
    let output = command
        .args(["120", binary_path(), "run", &insecure])
        .arg(manifest)
        .arg("--data-dir")
        .arg(&node.data)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));

    let mut command = configure(node.command(binary_path()), directory);
    command.arg("server");
    let server =
        Server::launch(command, &node.data, &format!("{}:6443", node.address), &[&insecure]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    // A credential helper is ignored in a Secret but used in the node's configuration.
    let config = r#"{"auths": {}, "credsStore": "sample"}"#;
    let literal = format!("--from-literal=.dockerconfigjson={config}");
    kubectl.ok(&[
        "create",
        "secret",
        "generic",
        "pull",
        "--type=kubernetes.io/dockerconfigjson",
        &literal,
    ]);
    kubectl.apply(&(registry_job("secret", 5003) + "      imagePullSecrets: [{name: pull}]\n"));
    let denied = kubectl.watch_until(
        &["pods"],
        "{.status.containerStatuses[*].state.waiting.message}",
        |message| message.contains("access is denied"),
    );
    assert!(denied.is_some(), "{}", server.log());
    write_docker_config(directory, config);
    kubectl.apply(&registry_job("node", 5003));
    kubectl.wait("condition=complete", "job/node");
}

fn check_agent(directory: &Path) {
    let mut node = TestHost::bare(directory, "worker", 2);
    let server =
        Server::start_at(&directory.join("server"), &format!("{SWITCH}:6443"), &["--no-agent"]);
    let (token, _) = create_token(directory, &server.data);
    node.start_agent(&[
        "--token-file",
        token.to_str().unwrap(),
        "--hosts-dir",
        directory.join("certs.d").to_str().unwrap(),
    ]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    kubectl.apply(&registry_job("tls", 5001));
    kubectl.wait("condition=complete", "job/tls");
    server.delete_workloads();
    node.stop_agent();
}

fn check_job_keeps_its_version(directory: &Path) {
    piecework_images::write_empty_layout(&directory.join("empty")).unwrap();
    let node = TestHost::bare(directory, "pinned", 3);
    let output = configure(node.command("sh"), directory)
        .args(["-exc", MOVE_TAG])
        .envs([("HOST", SWITCH), ("PIECEWORK", binary_path()), ("PUSH", PUSH)])
        .env("WORK", directory)
        .env("DATA", &node.data)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

fn check_proxies(directory: &Path) {
    let node = TestHost::bare(directory, "proxied", 4);
    let server =
        Server::start_at(&directory.join("remote"), &format!("{SWITCH}:6444"), &["--no-agent"]);
    let (token, _) = create_token(directory, &server.data);
    let output = configure(node.command("timeout"), directory)
        .args(["180", "sh", "-exc", include_str!("proxies.sh")])
        .envs([("HOST", SWITCH), ("PIECEWORK", binary_path())])
        .env("WORK", directory)
        .env("DATA", &node.data)
        .env("TOKEN", token)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
}
