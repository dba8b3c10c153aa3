//! Tests how a node handles its host: disk and PID exhaustion, the host image and existing network
//! configuration.
//!
//! Resources are exhausted only within a small filesystem or a cgroup, never on the host itself.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, objects::get_object,
    with_host_path,
};
use piecework_harness::{host_test, smoke_test};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde_json::Value;

/// A small tmpfs or loop-mounted filesystem, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(path: PathBuf, options: &str) -> Self {
        fs::create_dir(&path).unwrap();
        let options = std::ffi::CString::new(options).unwrap();
        mount("small-disk", &path, "tmpfs", MountFlags::empty(), &*options).unwrap();
        SmallDisk(path)
    }

    fn ext4(path: PathBuf, size: &str, options: &[&str]) -> Self {
        let file = path.with_extension("ext4");
        fs::create_dir(&path).unwrap();
        assert!(
            Command::new("mke2fs")
                .args(["-q", "-t", "ext4"])
                .args(options)
                .arg(&file)
                .arg(size)
                .output()
                .unwrap()
                .status
                .success()
        );
        assert!(
            Command::new("mount")
                .args(["-o", "loop"])
                .args([&file, &path])
                .status()
                .unwrap()
                .success()
        );
        SmallDisk(path)
    }

    fn fill(&self) {
        // Large writes leave a few blocks free, so continue with smaller ones.
        for (number, bytes) in
            (0..).zip(std::iter::successors(Some(1 << 20), |bytes| Some((bytes / 2).max(1024))))
        {
            let mut file = fs::File::create(self.0.join(format!("filling-{number}"))).unwrap();
            while std::io::Write::write_all(&mut file, &vec![0; bytes])
                .and_then(|()| file.sync_data())
                .is_ok()
            {}
            if file.metadata().unwrap().len() == 0 && bytes == 1024 {
                break;
            }
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// Of two Pods, only the one that fills the disk is evicted. Its Job continues once space is freed.
#[host_test(Root)]
fn evicts_pod_that_fills_the_disk() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::new(directory.path().join("data"), "size=300m,mode=0700");
    import_busybox(&disk.0);
    let arguments =
        ["--eviction-hard=nodefs.available<40%", "--eviction-pressure-transition-period=0s"];
    let mut server = Server::start_in(&disk.0, &arguments);
    let k = Kubectl::new(&newest_kubectl(), &server, "full");
    let bystander = job("modest", "  backoffLimit: 0\n", "Never", "sleep 100000");
    k.apply(&bystander);
    k.wait("jsonpath={.status.ready}=1", "job/modest");
    // The replacement Pod sees the marker file and succeeds.
    let shared_dir = directory.path().join("mark");
    fs::create_dir(&shared_dir).unwrap();
    let script = "test -e /mark/seen && exit 0; touch /mark/seen; echo > /small; \
         cat /dev/zero > /scratch/big; sleep 100000";
    let rules = "  podFailurePolicy:\n    rules:\n    - action: Ignore\n      \
         onPodConditions: [{type: DisruptionTarget}]\n";
    let greedy = with_host_path(&shared_dir, "/mark", &job("greedy", rules, "Never", script))
        .replace("volumes: [", "volumes: [{name: scratch, emptyDir: {}}, ")
        .replace("volumeMounts: [", "volumeMounts: [{name: scratch, mountPath: /scratch}, ");
    k.apply(&greedy);
    k.wait("condition=complete", "job/greedy");
    let pods = get_object(&k, &["pods", "-l", "job-name=greedy"]);
    let evicted = pods["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|pod| pod["status"]["reason"] == "Evicted")
        .unwrap_or_else(|| panic!("{pods:#}"));
    assert_eq!(evicted["status"]["phase"], "Failed");
    let message = evicted["status"]["message"].as_str().unwrap();
    assert!(
        message.starts_with(
            "The node was low on resource: ephemeral-storage. Threshold quantity: 120Mi, \
             available: "
        ),
        "{message}"
    );
    assert!(
        message.contains("Container main was using ")
            && message.ends_with("request is 0, has larger consumption of ephemeral-storage. "),
        "{message}"
    );
    let conditions = evicted["status"]["conditions"].as_array().unwrap();
    let target =
        conditions.iter().find(|condition| condition["type"] == "DisruptionTarget").unwrap();
    assert_eq!(
        (&target["status"], &target["reason"]),
        (&"True".into(), &"TerminationByKubelet".into())
    );
    let bystander = get_object(&k, &["pods", "-l", "job-name=modest"]);
    assert_eq!(
        (bystander["items"].as_array().unwrap().len(), &bystander["items"][0]["status"]["phase"]),
        (1, &"Running".into()),
        "{bystander:#}"
    );
    let node = get_object(&k, &["nodes"]);
    assert_eq!(
        node["items"][0]["spec"]["taints"],
        Value::Null,
        "disk pressure should have cleared: {node:#}"
    );
    let events = k.ok(&["get", "events", "-A"]);
    for reason in
        ["EvictionThresholdMet", "NodeHasDiskPressure", "NodeHasNoDiskPressure", "Evicted"]
    {
        assert!(events.contains(reason), "{reason}: {events}");
    }
    server.stop();
}

/// The first command is evicted, and the second runs out of space before the node notices.
#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn command_that_fills_the_disk_fails_once() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    // The node copies the binary there.
    let mebibytes = 300 + (fs::metadata(binary_path()).unwrap().len() >> 20);
    // A Pod is to blame only if it holds more than the threshold. The disk has over twice that much
    // room, so this is true whenever the node notices the shortage.
    let fill = "until [ $(df -Pm / | awk 'END { print $4 }') -lt 30 ]; do
        dd if=/dev/zero bs=1M count=10 >> /big
    done; sleep 100000";
    for (name, thresholds, script) in
        [("evicted", "nodefs.available<40Mi", fill), ("refused", "", "cat /dev/zero > /big")]
    {
        let disk = SmallDisk::ext4(directory.path().join(name), &format!("{mebibytes}M"), &[]);
        import_busybox(&disk.0);
        let mut server = Server::start_in(&disk.0, &[&format!("--eviction-hard={thresholds}")]);
        let k = Kubectl::new(&newest_kubectl(), &server, name);
        let mut submit = Command::new(binary_path());
        submit.env("KUBECONFIG", server.kubeconfig());
        submit.args(["submit", "-n", name, "--name", name, "--image", "busybox", "--"]);
        assert!(submit.args(["sh", "-c", script]).output().unwrap().status.success());
        k.wait("condition=failed", &format!("job/{name}"));
        let pods = get_object(&k, &["pods"]);
        assert_eq!(pods["items"].as_array().unwrap().len(), 1, "{pods:#}");
        server.stop();
    }
}

/// Logs of finished Pods are deleted to free space, and the running Pod is not evicted.
#[host_test(Root)]
fn reclaims_logs_before_evicting() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::new(directory.path().join("data"), "size=40m,mode=0700");
    import_busybox(&disk.0);
    let mut server = Server::start_in(
        &disk.0,
        &[
            "--eviction-hard=nodefs.available<8Mi",
            "--eviction-pressure-transition-period=0s",
            "--node-name=here",
        ],
    );
    let k = Kubectl::new(&newest_kubectl(), &server, "logs");
    k.apply(&job("running", "  backoffLimit: 0\n", "Never", "sleep 100000"));
    k.apply(&job("quiet", "", "Never", "echo kept"));
    k.apply(&job("loud", "", "Never", "yes $(seq -s . 300) | head -c 9000000"));
    k.wait("jsonpath={.status.ready}=1", "job/running");
    k.wait("condition=complete", "job/quiet");
    k.wait("condition=complete", "job/loud");
    let stats = rustix::fs::statvfs(&disk.0).unwrap();
    let filler = stats.f_bavail * stats.f_frsize - (7 << 20);
    fs::write(disk.0.join("filling"), vec![0; usize::try_from(filler).unwrap()]).unwrap();
    k.wait("condition=DiskPressure", "node/here");
    k.wait("condition=DiskPressure=false", "node/here");
    assert!(k.fails(&["logs", "job/loud"]).contains("is not on this node"));
    assert_eq!(k.ok(&["logs", "job/quiet"]).trim(), "kept");
    assert_eq!(k.jsonpath(&["job", "running"], "{.status.ready}"), "1");
    server.stop();
}

/// A container keeps running when neither its log nor the server's can be written. Its Job
/// completes once space is freed.
#[host_test(Root)]
fn container_survives_a_full_disk() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    // Too small for the store to preallocate its write-ahead log.
    let disk = SmallDisk::new(directory.path().join("data"), "size=40m,mode=0700");
    // The server's standard error goes there too.
    symlink(disk.0.join("log"), directory.path().join("data.log")).unwrap();
    import_busybox(&disk.0);
    // With any threshold, the Pod could be evicted while the disk is full.
    let mut server = Server::start_in(&disk.0, &["--eviction-hard="]);
    let k = Kubectl::new(&newest_kubectl(), &server, "no-room");
    let go = directory.path().join("go");
    let reply = directory.path().join("said");
    assert!(Command::new("mkfifo").args([&go, &reply]).status().unwrap().success());
    // If the shim exited, the container would be killed and never write `alive`.
    // The output exceeds the pipe's capacity and any space that the server happens to free.
    let script = "cat /mark/go; seq 200000; echo alive > /mark/said";
    let manifest = with_host_path(
        directory.path(),
        "/mark",
        &job("late", "  backoffLimit: 0\n", "Never", script),
    );
    k.apply(&manifest);
    k.wait("jsonpath={.status.ready}=1", "job/late");
    let filler = disk.0.join("filling");
    let full = std::io::copy(&mut std::io::repeat(0), &mut fs::File::create(&filler).unwrap())
        .unwrap_err();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    let stderr = k.fails(&[
        "create",
        "configmap",
        "large",
        &format!("--from-literal=key={}", "x".repeat(100_000)),
    ]);
    assert!(stderr.contains("database or disk is full"), "{stderr}");
    fs::write(&go, "go\n").unwrap();
    let output = Command::new("timeout").arg("60").arg("cat").arg(&reply).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "alive\n");
    fs::remove_file(&filler).unwrap();
    k.wait("condition=complete", "job/late");
    assert!(k.ok(&["logs", "job/late"]).contains(piecework_api::pod::LOG_LOSS));
    server.stop();
}

/// The server must start, because only a running server can free space.
#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn killed_server_restarts_on_a_full_disk() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::ext4(directory.path().join("data"), "200m", &[]);
    let mut server = Server::start_in(&disk.0, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "restart");
    k.ok(&["create", "configmap", "old"]);
    server.kill();
    disk.fill();
    let mut server = Server::start_at(&disk.0, server.url.trim_start_matches("https://"), &[]);
    k.ok(&["delete", "configmap", "old"]);
    assert!(fs::read_to_string(disk.0.with_extension("log")).unwrap().contains("No space left"));
    server.stop();
}

/// With blocks smaller than a page, a few free KiB are enough to extend SQLite's mapped index, but
/// not to use it.
#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn history_is_readable_on_a_full_disk_with_small_blocks() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::ext4(directory.path().join("disk"), "64m", &["-b", "1024"]);
    let invoke = |arguments: &[&str]| {
        let mut command = Command::new(binary_path());
        command.arg(arguments[0]).arg("--data-dir").arg(disk.0.join("data"));
        command.args(&arguments[1..]).output().unwrap()
    };
    assert!(invoke(&["run", "--name", "early", "--host", "--", "true"]).status.success());
    let spare = fs::File::create(disk.0.join("spare")).unwrap();
    let spare_kib = 40;
    std::io::Write::write_all(&mut &spare, &vec![0; spare_kib << 10]).unwrap();
    spare.sync_all().unwrap();
    disk.fill();
    for free_kib in (0..=spare_kib).step_by(2) {
        spare.set_len(((spare_kib - free_kib) << 10) as u64).unwrap();
        spare.sync_all().unwrap();
        let output = invoke(&["history"]);
        assert!(output.status.success(), "with {free_kib} KiB free: {output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("early"), "{output:?}");
    }
}

/// A Pod that keeps forking gets at most 90% of the PIDs and is evicted, while another Pod keeps
/// running. Only the server sees the lowered `pid_max`.
#[host_test(Root)]
fn evicts_pod_that_exhausts_pids() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let [data, pid_max_file, shared_dir] =
        ["data", "pid_max", "mark"].map(|name| directory.path().join(name));
    let load = fs::read_to_string("/proc/loadavg").unwrap();
    let pid_max = 2 * load.split(['/', ' ']).nth(4).unwrap().parse::<u64>().unwrap() + 1000;
    fs::write(&pid_max_file, pid_max.to_string()).unwrap();
    fs::create_dir(&shared_dir).unwrap();
    import_busybox(&data);
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", r#"mount --bind "$0" /proc/sys/kernel/pid_max && exec "$@""#])
        .arg(&pid_max_file)
        .args([binary_path(), "server"]);
    let mut server = Server::launch(command, &data, "127.0.0.1:0", &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "forks");
    k.apply(&job("modest", "  backoffLimit: 0\n", "Never", "sleep 100000"));
    k.wait("jsonpath={.status.ready}=1", "job/modest");
    let script = format!(
        "(for n in $(seq {pid_max}); do sleep 100000 & echo >> /mark/forks; done); \
         exec sleep 100000"
    );
    k.apply(&with_host_path(
        &shared_dir,
        "/mark",
        &job("greedy", "  backoffLimit: 0\n", "Never", &script),
    ));
    k.wait("condition=failed", "job/greedy");
    let message = k.jsonpath(&["pods", "-l", "job-name=greedy"], "{.items[0].status.message}");
    assert!(message.starts_with("The node was low on resource: pids. "), "{message}");
    let forks = shared_dir.join("forks").metadata().unwrap().len();
    assert!(forks <= pid_max - pid_max / 10, "{forks} of {pid_max}");
    assert_eq!(
        k.jsonpath(&["pods", "-l", "job-name=modest"], "{.items[0].status.phase}"),
        "Running"
    );
    server.stop();
}

/// A cgroup that limits its members' processes and threads, removed on drop.
struct PidsCgroup(PathBuf);

impl PidsCgroup {
    fn new() -> Self {
        let root = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"]
            .into_iter()
            .map(Path::new)
            .find(|root| root.exists())
            .unwrap();
        let path = root.join(format!("piecework-test-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        PidsCgroup(path)
    }

    fn write(&self, file: &str, value: &str) {
        fs::write(self.0.join(file), value).unwrap();
    }
}

impl Drop for PidsCgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// The server keeps working with its existing threads while no PID is available for longer than the
/// idle thread timeout.
#[host_test(Root)]
fn works_when_no_thread_can_be_spawned() {
    let cgroup = PidsCgroup::new();
    let mut server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "no-thread");
    k.apply(&job("early", "  backoffLimit: 0\n", "Never", "true"));
    k.wait("condition=complete", "job/early");
    cgroup.write("cgroup.procs", &server.pid().to_string());
    cgroup.write("pids.max", "0");
    // The first line is the current Lease, which is renewed every ten seconds.
    let mut updates = 0;
    let renewed =
        k.watch_until(&["leases", "--namespace=kube-node-lease"], "{.spec.renewTime}", |_| {
            updates += 1;
            updates == 4
        });
    assert!(renewed.is_some(), "{}", server.log());
    k.apply(&job("late", "  backoffLimit: 0\n", "Never", "echo alive"));
    k.wait("condition=complete", "job/late");
    assert_eq!(k.ok(&["logs", "job/late"]).trim(), "alive");
    cgroup.write("pids.max", "max");
    server.stop();
}

/// The host image runs the host's binaries without modifying the host or exposing the data
/// directory. It requires `--allow-host-image`.
#[smoke_test(Root)]
fn runs_the_host_image() {
    let directory =
        tempfile::Builder::new().prefix("piecework-test-").tempdir_in("/var/tmp").unwrap();
    // Not below /var/tmp, which is hidden anyway.
    let data = tempfile::Builder::new().prefix("piecework-test-").tempdir_in("/var").unwrap();
    let state = data.path().join("data");
    let mut server = Server::start_in(&state, &["--allow-host-image"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "host");
    let script = format!(
        "test -z \"$(ls -A {0})\" && echo hidden; ls -A /proc/1/root/tmp; \
         rm -rf /etc/passwd /usr/bin/env && echo changed > /etc/piecework-test && \
         cat /etc/piecework-test; /usr/bin/perl -e 'print 6 * 7, \"\\n\"'",
        state.display()
    );
    k.apply(
        &job("perl", "  backoffLimit: 0\n", "Never", &script)
            .replace("image: busybox", "image: piecework.dev/host"),
    );
    k.wait("condition=complete", "job/perl");
    assert_eq!(k.ok(&["logs", "job/perl"]), "hidden\nchanged\n42\n");
    assert!(
        fs::exists("/etc/passwd").unwrap()
            && fs::exists("/usr/bin/env").unwrap()
            && !fs::exists("/etc/piecework-test").unwrap()
    );
    // Each new Pod sees the host's current files.
    let file = data.path().join("file");
    let next = data.path().join("next");
    for content in ["none", "one", "two"] {
        let pod = format!("sees-{content}");
        let script = format!("cat {} 2>/dev/null || echo none", file.display());
        k.ok(&[
            "run",
            &pod,
            "--image=piecework.dev/host",
            "--restart=Never",
            "--",
            "sh",
            "-c",
            &script,
        ]);
        k.wait("jsonpath={.status.phase}=Succeeded", &format!("pod/{pod}"));
        assert_eq!(k.ok(&["logs", &pod]).trim(), content);
        fs::write(&next, if content == "none" { "one" } else { "two" }).unwrap();
        fs::rename(&next, &file).unwrap();
    }
    k.ok(&["create", "namespace", "guarded"]);
    k.ok(&["label", "namespace", "guarded", "pod-security.kubernetes.io/enforce=baseline"]);
    let stderr =
        k.fails(&["run", "-n", "guarded", "x", "--image=piecework.dev/host", "--restart=Never"]);
    assert!(
        stderr.contains("host image (container \"x\" must not use the image piecework.dev/host)"),
        "{stderr}"
    );
    server.stop();
    drop(server);

    let mut server = Server::start_in(&directory.path().join("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "host");
    k.ok(&["run", "off", "--image=piecework.dev/host", "--restart=Never", "--", "true"]);
    k.wait("jsonpath={.status.containerStatuses[0].state.waiting.reason}=ErrImagePull", "pod/off");
    let message =
        k.jsonpath(&["pod", "off"], "{.status.containerStatuses[0].state.waiting.message}");
    assert!(message.contains("enable it with --allow-host-image"), "{message}");
    k.wait(
        "jsonpath={.status.containerStatuses[0].state.waiting.reason}=ImagePullBackOff",
        "pod/off",
    );
    server.stop();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(
        !mounts.contains("host-image") || !mounts.contains(state.to_str().unwrap()),
        "{mounts}"
    );
}

/// Simulates dnsmasq listening on all addresses, and the route of another cluster's node.
#[host_test(Root)]
fn coexists_with_host_resolver_and_routes() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    // Applies to this thread and its children. No package can be downloaded after this.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    let network = "ip link set lo up; ip link add one type veth peer name two; \
         ip link set one up; ip link set two up; ip address add 192.0.2.1/24 dev one; \
         ip route add 10.250.0.0/22 via 192.0.2.2 proto 112";
    assert!(Command::new("sh").args(["-ec", network]).status().unwrap().success());
    let _dns_sockets = (
        std::net::UdpSocket::bind("0.0.0.0:53").unwrap(),
        std::net::TcpListener::bind("0.0.0.0:53").unwrap(),
    );
    let server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "names");
    for (name, network) in [
        ("asks", ""),
        ("on-host", "hostNetwork: true\n      dnsPolicy: ClusterFirstWithHostNet\n      "),
    ] {
        let job = job(
            name,
            "",
            "Never",
            "nslookup -type=a kubernetes.default.svc.cluster.local | grep 10.96.0.1",
        );
        k.apply(&job.replace("restartPolicy:", &format!("{network}restartPolicy:")));
        k.wait("condition=complete", &format!("job/{name}"));
    }
    // The other node's route must not be removed.
    assert!(
        !Command::new("ip")
            .args(["route", "show", "proto", "112"])
            .output()
            .unwrap()
            .stdout
            .is_empty()
    );
}

#[host_test(Root)]
fn a_node_with_a_read_only_disk_takes_no_pods_until_it_works_again() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    fs::create_dir_all(data.join("node")).unwrap();
    let disk = SmallDisk::new(data.join("node/volumes"), "size=16m");
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let piecework = |line: &str| {
        let mut command = Command::new(binary_path());
        command.args(line.split(' ')).env("KUBECONFIG", server.kubeconfig());
        command.stdin(std::process::Stdio::null());
        command
    };
    rustix::mount::mount_remount(&disk.0, MountFlags::RDONLY, "").unwrap();
    let log = directory.path().join("run.log");
    let mut run = piecework("run --attach --name once --image busybox -- true");
    let mut run = run.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();

    let reason = "volumes: Read-only file system";
    let is_explained = |text: &str| text.contains("takes no Pods") && text.contains(reason);
    piecework_fixture::usage::poll_output(&mut piecework("why once"), is_explained);
    assert!(is_explained(&piecework_fixture::text(&piecework("queue").output().unwrap())));
    assert!(k.ok(&["describe", "nodes"]).contains(reason));
    piecework_fixture::eventually(|| {
        let printed = fs::read_to_string(&log).unwrap();
        if is_explained(&printed) { Ok(()) } else { Err(printed) }
    });

    rustix::mount::mount_remount(&disk.0, MountFlags::empty(), "").unwrap();
    assert!(run.wait().unwrap().success(), "{}", fs::read_to_string(&log).unwrap());
    server.stop();
}
