//! Tests the server process: startup errors, authentication and crash recovery.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::TcpListener,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::{Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, copy_program, import_busybox, job, newest_kubectl, text,
    with_host_path,
};
use piecework_harness::{host_test, smoke_test};
use piecework_runtime::state::checksum;

/// Runs a server that must fail to start, and returns its one-line error.
fn expect_startup_error(arguments: &[&str], uid: Option<u32>) -> String {
    // Another user may not have access to the checkout.
    let programs = world_writable_tempdir();
    let program = programs.path().join("piecework");
    match uid {
        Some(_) => copy_program(&program),
        None => std::os::unix::fs::symlink(binary_path(), &program).unwrap(),
    }
    let mut command = Command::new(program);
    command.arg("server").args(arguments).stdin(Stdio::null());
    if let Some(uid) = uid {
        command.uid(uid).gid(uid).env_remove("XDG_DATA_HOME").env("HOME", "/nonexistent");
    }
    let output = command.output().unwrap();
    assert!(!output.status.success(), "{}", text(&output));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(stderr.trim_end().lines().count(), 1, "more than one line: {stderr}");
    stderr
}

fn world_writable_tempdir() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777)).unwrap();
    directory
}

#[host_test(Root)]
fn reports_port_in_use() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let stderr = expect_startup_error(
        &["--data-dir", directory.path().to_str().unwrap(), "--listen", &address],
        None,
    );
    assert!(
        stderr.contains(&address) && stderr.contains("in use") && stderr.contains("--listen"),
        "{stderr}"
    );
}

#[host_test(Root)]
fn reports_unusable_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    fs::write(&file, "").unwrap();
    let stderr = expect_startup_error(
        &["--data-dir", file.to_str().unwrap(), "--listen", "127.0.0.1:0"],
        None,
    );
    assert!(stderr.contains("--data-dir") && stderr.contains("file"), "{stderr}");
    let stderr = expect_startup_error(
        &["--data-dir", "/proc/nothing/here", "--listen", "127.0.0.1:0"],
        None,
    );
    assert!(stderr.contains("--data-dir"), "{stderr}");
}

#[host_test]
fn rejects_newer_store_without_modifying_it() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    Server::start_in(&data, &["--no-agent"]).stop();
    let file = data.join("store").join(piecework_store::DATABASE_FILE);
    let mut bytes = fs::read(&file).unwrap();
    // `user_version` in the header of an SQLite file.
    bytes[60..64].copy_from_slice(&99_u32.to_be_bytes());
    fs::write(&file, &bytes).unwrap();
    let stderr = expect_startup_error(
        &["--data-dir", data.to_str().unwrap(), "--listen", "127.0.0.1:0", "--no-agent"],
        None,
    );
    assert!(stderr.contains("newer piecework") && stderr.contains("99"), "{stderr}");
    assert!(fs::read(&file).unwrap() == bytes);
}

#[host_test(Root)]
fn reports_read_only_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    Server::start_in(&data, &["--no-agent"]).stop();
    let script =
        r#"mount --bind -o ro "$1" "$1" && exec "$0" server --listen 127.0.0.1:0 --data-dir "$1""#;
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", script, binary_path()])
        .arg(&data)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.trim().lines().count() == 1, "{stderr}");
    assert!(
        stderr.contains("Read-only file system") && stderr.contains(data.to_str().unwrap()),
        "{stderr}"
    );
}

#[host_test]
fn reports_data_directory_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let _server = Server::start_in(&data, &["--no-agent"]);
    let stderr = expect_startup_error(
        &["--data-dir", data.to_str().unwrap(), "--listen", "127.0.0.1:0", "--no-agent"],
        None,
    );
    assert!(stderr.contains("in use by another server"), "{stderr}");
}

#[host_test(Root)]
fn data_directory_keeps_its_node_name() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &["--node-name=first"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.apply(&job("done", "", "Never", "echo kept"));
    k.wait("condition=complete", "job/done");
    let second = Command::new(binary_path())
        .args(["agent", "--server", &server.url, "--data-dir"])
        .arg(&data)
        .output()
        .unwrap();
    assert!(text(&second).contains("in use by another server or agent"), "{}", text(&second));
    server.kill();
    let stderr = expect_startup_error(
        &["--data-dir", data.to_str().unwrap(), "--listen", "127.0.0.1:0", "--node-name=second"],
        None,
    );
    assert!(stderr.contains("--node-name first"), "{stderr}");
    // The stored name is used even though the hostname differs.
    let server = Server::start_in(&data, &[]);
    assert_eq!(
        Kubectl::new(&newest_kubectl(), &server, "default").ok(&["logs", "job/done"]),
        "kept\n"
    );
}

#[host_test(Root)]
fn reports_missing_privileges() {
    let directory = world_writable_tempdir();
    let data = directory.path().join("data");
    // Containers can run rootless (tests/node/rootless.rs), but CNI plugins need root.
    let arguments = [
        "--data-dir",
        data.to_str().unwrap(),
        "--listen",
        "127.0.0.1:0",
        "--cni-conf-dir",
        "/etc/cni/net.d",
    ];
    let stderr = expect_startup_error(&arguments, Some(65534));
    assert!(stderr.contains("--cni-conf-dir needs root"), "{stderr}");
}

/// Covers a corporate `HTTPS_PROXY`, and a `KUBECONFIG` list with a missing file.
#[host_test]
fn client_commands_find_the_server() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let existing = server.kubeconfig().to_str().unwrap().to_owned();
    for (kubeconfig, proxy) in [
        (existing.clone(), "http://proxy.example:3128"),
        (format!("/nonexistent/first:{existing}"), ""),
    ] {
        let mut command = Command::new(binary_path());
        command
            .args(["get", "namespace", "default", "-o", "name"])
            .env("KUBECONFIG", &kubeconfig)
            .env("HTTPS_PROXY", proxy);
        let output = command.output().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "namespace/default\n",
            "{kubeconfig} {proxy}: {}",
            text(&output)
        );
        let output = Command::new(binary_path())
            .args(["token", "create"])
            .env("KUBECONFIG", &kubeconfig)
            .output()
            .unwrap();
        assert!(output.status.success(), "{kubeconfig}: {}", text(&output));
    }
}

/// A full store responds with 429 indefinitely, so the client must give up and show the reason.
#[host_test]
fn client_commands_report_a_full_store() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(
        &directory.path().join("data"),
        &["--no-agent", "--no-controllers", "--store-limit=1Mi"],
    );
    // The last-applied annotation doubles each object's size, so three fill the store.
    let manifest = directory.path().join("maps.yaml");
    let data = "x".repeat(200 << 10);
    let map = |name: &str| {
        format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{a: \
             {data}}}}}\n"
        )
    };
    fs::write(&manifest, ["a", "b", "c", "too-many"].map(map).concat()).unwrap();
    let output = Command::new(binary_path())
        .args(["apply", "-f"])
        .arg(manifest)
        .env("KUBECONFIG", server.kubeconfig())
        .output()
        .unwrap();
    assert!(
        !output.status.success() && text(&output).contains("--store-limit"),
        "{}",
        text(&output)
    );
    // One attempt and ten retries.
    let metrics =
        Kubectl::new(&newest_kubectl(), &server, "default").ok(&["get", "--raw", "/metrics"]);
    let rejected = metrics
        .lines()
        .find(|line| line.starts_with("apiserver_request_total") && line.contains("code=\"429\""));
    assert_eq!(rejected.and_then(|line| line.rsplit(' ').next()), Some("11"), "{metrics}");
}

/// The error names the missing file even if `HOME` is unset.
#[host_test(Root)]
fn a_missing_kubeconfig_is_named() {
    let programs = world_writable_tempdir();
    let program = programs.path().join("piecework");
    copy_program(&program);
    let mut command = Command::new(program);
    command
        .args(["get", "jobs"])
        .uid(65534)
        .gid(65534)
        .env_clear()
        .env("KUBECONFIG", "/nonexistent/kubeconfig");
    let output = command.output().unwrap();
    assert!(
        !output.status.success() && text(&output).contains("/nonexistent/kubeconfig"),
        "{}",
        text(&output)
    );
}

#[host_test]
fn handles_write_errors_on_stdout() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let _server = Server::start_in(&data, &["--no-agent"]);
    let backup = directory.path().join("backup");
    // A command whose output is only informational still succeeds.
    for (arguments, code, lines) in
        [(vec!["kubeconfig"], 2, 1), (vec!["store", "backup", backup.to_str().unwrap()], 0, 0)]
    {
        let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let output = Command::new(binary_path())
            .args(&arguments)
            .arg("--data-dir")
            .arg(&data)
            .stdout(full)
            .output()
            .unwrap();
        let stderr_lines = String::from_utf8_lossy(&output.stderr).lines().count();
        assert_eq!(
            (output.status.code(), stderr_lines),
            (Some(code), lines),
            "{arguments:?}: {}",
            text(&output)
        );
    }
    assert!(backup.exists());
}

#[host_test]
fn the_data_directory_and_the_kubeconfig_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let server = Server::start_in(&data, &["--no-agent"]);
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&data), 0o700);
    assert_eq!(mode(&server.kubeconfig()), 0o600);
    for entry in fs::read_dir(data.join("pki")).unwrap() {
        let path = entry.unwrap().path();
        if fs::read_to_string(&path).unwrap_or_default().contains("PRIVATE KEY") {
            assert_eq!(mode(&path), 0o600, "{}", path.display());
        }
    }
}

#[smoke_test]
fn requires_a_trusted_client_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let other_server = Server::start_in(&directory.path().join("other"), &["--no-agent"]);
    let kubectl = newest_kubectl();
    let get_raw = |kubeconfig: &Path, path: &str| {
        Command::new(&kubectl)
            .args(["--server", &server.url, "--kubeconfig"])
            .arg(kubeconfig)
            .args(["get", "--raw", path])
            .env("HOME", directory.path())
            .output()
            .unwrap()
    };
    let get_anonymously = |path: &str| {
        let address = format!("{}{path}", server.url);
        let output = Command::new("curl")
            .args([
                "--silent",
                "--show-error",
                "--insecure",
                "--write-out",
                "%{http_code}",
                &address,
            ])
            .output()
            .unwrap();
        assert!(output.status.success(), "{path}: {}", text(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    for path in ["/healthz", "/livez", "/readyz"] {
        assert_eq!(get_anonymously(path), "ok200", "{path}");
    }
    // Anonymous access is limited to upstream's system:public-info-viewer role.
    assert!(get_anonymously("/version").ends_with("200"), "{}", get_anonymously("/version"));
    for path in [
        "/api/v1/namespaces",
        "/apis",
        "/openapi/v3",
        "/metrics",
        "/api/v1/namespaces/default/secrets",
        "/nowhere",
    ] {
        let response = get_anonymously(path);
        assert!(
            response.contains("system:anonymous") && response.ends_with("403"),
            "{path}: {response}"
        );
    }
    assert!(get_raw(&server.kubeconfig(), "/api/v1/namespaces").status.success());
    let output = get_raw(&other_server.kubeconfig(), "/api/v1/namespaces");
    assert!(
        !output.status.success() && text(&output).contains("certificate"),
        "another CA's server: {}",
        text(&output)
    );
}

/// Kills the server during a burst of creates. Every acknowledged object must exist afterwards.
#[smoke_test]
fn a_crash_loses_no_acknowledged_write() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut server = Server::start_in(&data, &["--no-agent", "--no-controllers"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let mut manifest = String::new();
    for number in 0..400 {
        manifest +=
            &format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c-{number}}}\n");
    }
    let path = directory.path().join("many.yaml");
    fs::write(&path, manifest).unwrap();
    let mut child = k
        .command(&["create", "--validate=false", "-o", "name", "-f", path.to_str().unwrap()])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut acknowledged: Vec<String> = lines.by_ref().take(130).collect();
    server.kill();
    acknowledged.extend(lines);
    child.wait().unwrap();
    let server = Server::start_in(&data, &["--no-agent", "--no-controllers"]);
    let existing = Kubectl::new(&newest_kubectl(), &server, "default").ok(&[
        "get",
        "configmaps",
        "-o",
        "name",
    ]);
    let missing: Vec<_> =
        acknowledged.iter().filter(|name| !existing.lines().any(|line| line == *name)).collect();
    assert!(
        acknowledged.len() >= 130 && missing.is_empty(),
        "{} acknowledged, missing: {missing:?}",
        acknowledged.len()
    );
}

/// Containers survive a killed server, and none runs twice.
///
/// All Pods of an Indexed Job run at once. Each records its start, logs a counter until it is
/// released, and exits with a code derived from its index. Even indexes are released while the
/// server is down, odd ones after the restarted server has caught up.
#[host_test(Root)]
fn a_crash_under_two_hundred_containers_loses_nothing() {
    let count: usize = 200;
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    let shared = directory.path().join("shared");
    fs::create_dir(&shared).unwrap();
    let fifo_path = shared.join("ended");
    nix::unistd::mkfifo(&fifo_path, nix::sys::stat::Mode::from_bits_truncate(0o600)).unwrap();
    // Open both ends so that writers never block.
    let fifo = fs::OpenOptions::new().read(true).write(true).open(&fifo_path).unwrap();
    import_busybox(&data);
    let mut server = Server::start_in(&data, &[]);
    let script = "n=$JOB_COMPLETION_INDEX; echo start >> /shared/$n.starts; i=0; \
         until test -e /shared/release.$((n % 2)); do echo $i; i=$((i + 1)); sleep 0.5; done; \
         echo last $i; echo $n > /shared/ended; exit $((n % 3))";
    let spec = format!(
        "  completions: {count}\n  parallelism: {count}\n  completionMode: Indexed\n  \
         backoffLimitPerIndex: 0\n"
    );
    let manifest = with_host_path(&shared, "/shared", &job("many", &spec, "Never", script));
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.apply(&manifest);
    k.wait(&format!("jsonpath={{.status.ready}}={count}"), "job/many");
    server.kill();
    fs::write(shared.join("release.0"), "").unwrap();
    let mut lines = BufReader::new(fifo).lines().map(Result::unwrap);
    assert!(
        lines.by_ref().take(count.div_ceil(2)).all(|line| line.parse::<usize>().unwrap() % 2 == 0)
    );
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.wait(&format!("jsonpath={{.status.ready}}={}", count / 2), "job/many");
    fs::write(shared.join("release.1"), "").unwrap();
    k.wait("condition=failed", "job/many");
    let expected = (0..count).filter(|index| index % 3 == 0).count();
    assert_eq!(
        k.jsonpath(&["job", "many"], "{.status.succeeded} {.status.failed}"),
        format!("{expected} {}", count - expected)
    );
    let pods: serde_json::Value =
        serde_json::from_str(&k.ok(&["get", "pods", "-l", "job-name=many", "-o", "json"])).unwrap();
    let pods = pods["items"].as_array().unwrap();
    assert_eq!(pods.len(), count, "no Pod may be replaced");
    for pod in pods {
        let index: usize =
            pod["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
        assert_eq!(
            fs::read_to_string(shared.join(format!("{index}.starts"))).unwrap(),
            "start\n",
            "{index} ran more than once"
        );
        let code = &pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"];
        assert_eq!(*code, index % 3, "{index}");
        let log = k.ok(&["logs", pod["metadata"]["name"].as_str().unwrap()]);
        let last = log.lines().count() - 1;
        let expected_log: String = (0..last)
            .map(|number| format!("{number}\n"))
            .chain([format!("last {last}\n")])
            .collect();
        assert_eq!(log, expected_log, "{index}");
    }
    k.ok(&["delete", "jobs", "--all"]);
    server.stop();
}

/// Simulates a reboot: kills the server, shims and containers, drops the tmpfs state and changes
/// the boot ID in durable records.
fn reboot(server: &mut Server) {
    let runtime = server.data.join("runtime");
    server.kill();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        // Shims inherit the spawner's log as stderr. Killing a shim also kills its container.
        if fs::read_link(entry.path().join("fd/2")).is_ok_and(|log| log.starts_with(&runtime)) {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(pid),
                nix::sys::signal::Signal::SIGKILL,
            );
        }
    }
    let unmounted =
        Command::new("umount").arg("--lazy").arg(runtime.join("live")).output().unwrap();
    assert!(unmounted.status.success(), "{}", text(&unmounted));
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    for entry in fs::read_dir(runtime.join("intents")).unwrap() {
        let path = entry.unwrap().path();
        let content = fs::read(&path).unwrap();
        let Some(record) = checksum::verify(&content).map(String::from_utf8_lossy) else {
            continue;
        };
        assert!(record.contains(boot.trim()));
        fs::write(&path, checksum::wrap(record.replace(boot.trim(), "a-boot-that-is-over").into()))
            .unwrap();
    }
}

#[host_test(Root)]
fn a_reboot_fails_pods_and_their_jobs_replace_them() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    let shared = directory.path().join("shared");
    fs::create_dir(&shared).unwrap();
    import_busybox(&data);
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let script =
        "echo start >> /shared/starts; test $(wc -l < /shared/starts) -gt 1 || sleep 100000";
    let manifest =
        with_host_path(&shared, "/shared", &job("again", "  backoffLimit: 3\n", "Never", script));
    k.apply(&manifest);
    k.wait("jsonpath={.status.ready}=1", "job/again");
    reboot(&mut server);
    let mut server = Server::start_in(&data, &["--job-backoff-cap=1s"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.wait("condition=complete", "job/again");
    assert_eq!(fs::read_to_string(shared.join("starts")).unwrap(), "start\nstart\n");
    assert_eq!(k.jsonpath(&["job", "again"], "{.status.succeeded} {.status.failed}"), "1 1");
    let lost = k.jsonpath(
        &["pods", "-l", "job-name=again", "--field-selector=status.phase=Failed"],
        "{.items[*].status.containerStatuses[0].state.terminated.reason}",
    );
    assert_eq!(lost, "ContainerStatusUnknown");
    k.ok(&["delete", "jobs", "--all"]);
    server.stop();
}

#[smoke_test]
fn issued_kubeconfig_is_subject_to_rbac() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    let create_kubeconfig = |arguments: &[&str]| {
        let output = Command::new(binary_path())
            .arg("kubeconfig")
            .args(arguments)
            .arg("--data-dir")
            .arg(&data)
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stdout).unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let (succeeded, _, stderr) = create_kubeconfig(&["--user", "ann"]);
    assert!(
        !succeeded && stderr.lines().count() == 1 && stderr.contains("--data-dir"),
        "no server ever ran here: {stderr}"
    );
    fs::create_dir(&data).unwrap();
    let log = directory.path().join("audit");
    let server = Server::start_in(&data, &["--no-agent", "--audit-log", log.to_str().unwrap()]);
    let (succeeded, config, stderr) = create_kubeconfig(&[
        "--user",
        "ann",
        "--group",
        "dev",
        "--group",
        "ops",
        "--group",
        "all hands",
    ]);
    assert!(succeeded, "{stderr}");
    let path = directory.path().join("ann");
    fs::write(&path, config).unwrap();
    let kubectl_as_ann = |arguments: &[&str]| {
        let home = tempfile::tempdir().unwrap();
        Command::new(newest_kubectl())
            .args(arguments)
            .env("HOME", home.path())
            .env("KUBECONFIG", &path)
            .output()
            .unwrap()
    };
    let rejected = kubectl_as_ann(&["get", "jobs"]);
    assert!(
        text(&rejected)
            .contains("User \"ann\" cannot list resource \"jobs\" in API group \"batch\""),
        "{}",
        text(&rejected)
    );
    let admin = Kubectl::new(&newest_kubectl(), &server, "default");
    admin.ok(&["create", "rolebinding", "hands", "--clusterrole=edit", "--group=all hands"]);
    let created = kubectl_as_ann(&["create", "job", "hello", "--image=busybox"]);
    assert!(created.status.success(), "{}", text(&created));
    assert!(
        !kubectl_as_ann(&[
            "create",
            "rolebinding",
            "more",
            "--clusterrole=cluster-admin",
            "--user=ann"
        ])
        .status
        .success()
    );
    assert_eq!(admin.ok(&["get", "job", "hello", "-o", "name"]), "job.batch/hello\n");
    drop(server);
    let log = fs::read_to_string(&log).unwrap();
    let user_events: Vec<&str> =
        log.lines().filter(|line| line.contains("\"username\":\"ann\"")).collect();
    let is_job_creation = |line: &&&str| {
        line.contains("\"verb\":\"create\"")
            && line.contains("\"resource\":\"jobs\"")
            && line.contains("\"code\":201")
    };
    assert_eq!(user_events.iter().filter(is_job_creation).count(), 1, "{user_events:#?}");
}
