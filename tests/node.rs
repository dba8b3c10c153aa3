//! What a node does about its machine, with real containers and real kubectl: room and process numbers that run out, the machine as an
//! image.
//!
//! In: a server with a small filesystem of its own, or few processes. Out: nothing. Never: uses up the machine's.
#![allow(clippy::unwrap_used)]

mod fixture;

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use fixture::{Kubectl, PIECEWORK, Server, newest_kubectl, objects::object, sharing};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use piecework_harness::{host_test, main};
use serde_json::Value;

/// A filesystem in memory or in a file; it goes with this value.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(path: PathBuf, options: &str) -> Self {
        fs::create_dir(&path).unwrap();
        mount(Some("small-disk"), &path, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
        SmallDisk(path)
    }

    fn ext4(path: PathBuf, size: &str) -> Self {
        let file = path.with_extension("ext4");
        fs::create_dir(&path).unwrap();
        assert!(Command::new("mke2fs").args(["-q", "-t", "ext4"]).arg(&file).arg(size).output().unwrap().status.success());
        assert!(Command::new("mount").args(["-o", "loop"]).args([&file, &path]).status().unwrap().success());
        SmallDisk(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// Of two Pods the one that fills the disk, to the last byte, is evicted, and its Job goes on when there is room again.
#[host_test(Root)]
fn a_full_disk() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::new(directory.path().join("data"), "size=300m,mode=0700");
    fixture::import_busybox(&disk.0);
    let arguments = ["--eviction-hard=nodefs.available<40%", "--eviction-pressure-transition-period=0s"];
    let mut server = Server::start_in(&disk.0, &arguments);
    let k = Kubectl::new(&newest_kubectl(), &server, "full");
    let modest = fixture::job("modest", "  backoffLimit: 0\n", "Never", "sleep 100000");
    k.apply(&modest);
    k.wait("jsonpath={.status.ready}=1", "job/modest");
    // The second time it is content.
    let mark = directory.path().join("mark");
    fs::create_dir(&mark).unwrap();
    let script = "test -e /mark/seen && exit 0; touch /mark/seen; echo > /small; cat /dev/zero > /scratch/big; sleep 100000";
    let rules = "  podFailurePolicy:\n    rules:\n    - action: Ignore\n      onPodConditions: [{type: DisruptionTarget}]\n";
    let greedy = sharing(&mark, "/mark", &fixture::job("greedy", rules, "Never", script))
        .replace("volumes: [", "volumes: [{name: scratch, emptyDir: {}}, ")
        .replace("volumeMounts: [", "volumeMounts: [{name: scratch, mountPath: /scratch}, ");
    k.apply(&greedy);
    k.wait("condition=complete", "job/greedy");
    let pods = object(&k, &["pods", "-l", "job-name=greedy"]);
    let evicted =
        pods["items"].as_array().unwrap().iter().find(|pod| pod["status"]["reason"] == "Evicted").unwrap_or_else(|| panic!("{pods:#}"));
    assert_eq!(evicted["status"]["phase"], "Failed");
    let message = evicted["status"]["message"].as_str().unwrap();
    assert!(message.starts_with("The node was low on resource: ephemeral-storage. Threshold quantity: 120Mi, available: "), "{message}");
    assert!(
        message.contains("Container main was using ") && message.ends_with("request is 0, has larger consumption of ephemeral-storage. "),
        "{message}"
    );
    let conditions = evicted["status"]["conditions"].as_array().unwrap();
    let target = conditions.iter().find(|condition| condition["type"] == "DisruptionTarget").unwrap();
    assert_eq!((&target["status"], &target["reason"]), (&"True".into(), &"TerminationByKubelet".into()));
    let modest = object(&k, &["pods", "-l", "job-name=modest"]);
    assert_eq!((modest["items"].as_array().unwrap().len(), &modest["items"][0]["status"]["phase"]), (1, &"Running".into()), "{modest:#}");
    let node = object(&k, &["nodes"]);
    assert_eq!(node["items"][0]["spec"]["taints"], Value::Null, "the room is back: {node:#}");
    let events = k.ok(&["get", "events", "-A"]);
    for reason in ["EvictionThresholdMet", "NodeHasDiskPressure", "NodeHasNoDiskPressure", "Evicted"] {
        assert!(events.contains(reason), "{reason}: {events}");
    }
    server.stop();
}

/// Logs of Pods that have ended make room, and the Pod that runs stays.
#[host_test(Root)]
fn a_disk_full_of_logs() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::new(directory.path().join("data"), "size=40m,mode=0700");
    fixture::import_busybox(&disk.0);
    let mut server = Server::start_in(
        &disk.0,
        &["--eviction-hard=nodefs.available<8Mi", "--eviction-pressure-transition-period=0s", "--node-name=here"],
    );
    let k = Kubectl::new(&newest_kubectl(), &server, "logs");
    k.apply(&fixture::job("running", "  backoffLimit: 0\n", "Never", "sleep 100000"));
    k.apply(&fixture::job("quiet", "", "Never", "echo kept"));
    k.apply(&fixture::job("loud", "", "Never", "yes $(seq -s . 300) | head -c 9000000"));
    k.wait("jsonpath={.status.ready}=1", "job/running");
    k.wait("condition=complete", "job/quiet");
    k.wait("condition=complete", "job/loud");
    let room = nix::sys::statvfs::statvfs(&disk.0).unwrap();
    let filling = room.blocks_available() * room.fragment_size() - (7 << 20);
    fs::write(disk.0.join("filling"), vec![0; usize::try_from(filling).unwrap()]).unwrap();
    k.wait("condition=DiskPressure", "node/here");
    k.wait("condition=DiskPressure=false", "node/here");
    assert!(k.fails(&["logs", "job/loud"]).contains("is not on this node"));
    assert_eq!(k.ok(&["logs", "job/quiet"]).trim(), "kept");
    assert_eq!(k.jsonpath(&["job", "running"], "{.status.ready}"), "1");
    server.stop();
}

/// With no room for its log, nor for anybody's complaints, a container still ends as it does: its Job is complete when there is room again.
#[host_test(Root)]
fn a_disk_without_any_room() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    // Too small for the store to take room for its log in advance.
    let disk = SmallDisk::new(directory.path().join("data"), "size=40m,mode=0700");
    // The server's standard error goes there too.
    symlink(disk.0.join("log"), directory.path().join("data.log")).unwrap();
    fixture::import_busybox(&disk.0);
    // With any threshold the Pod would be evicted, if the node happened to look while the disk is full.
    let mut server = Server::start_in(&disk.0, &["--eviction-hard="]);
    let k = Kubectl::new(&newest_kubectl(), &server, "no-room");
    let (go, said) = (directory.path().join("go"), directory.path().join("said"));
    assert!(Command::new("mkfifo").args([&go, &said]).status().unwrap().success());
    // A shim that ends takes its container along, so the last word does not come then.
    let script = "cat /mark/go; echo lost; sleep 0.5; echo alive > /mark/said";
    let manifest = sharing(directory.path(), "/mark", &fixture::job("late", "  backoffLimit: 0\n", "Never", script));
    k.apply(&manifest);
    k.wait("jsonpath={.status.ready}=1", "job/late");
    let filling = disk.0.join("filling");
    let full = std::io::copy(&mut std::io::repeat(0), &mut fs::File::create(&filling).unwrap()).unwrap_err();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    let refused = k.fails(&["create", "configmap", "large", &format!("--from-literal=key={}", "x".repeat(100_000))]);
    assert!(refused.contains("database or disk is full"), "{refused}");
    fs::write(&go, "go\n").unwrap();
    let heard = Command::new("timeout").arg("60").arg("cat").arg(&said).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&heard.stdout), "alive\n");
    fs::remove_file(&filling).unwrap();
    k.wait("condition=complete", "job/late");
    server.stop();
}

/// Only a server that runs can make room.
#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn a_server_that_was_killed_starts_on_a_full_disk() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let disk = SmallDisk::ext4(directory.path().join("data"), "200m");
    let mut server = Server::start_in(&disk.0, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "restart");
    k.ok(&["create", "configmap", "old"]);
    server.kill();
    // Large files leave a few blocks.
    for (number, bytes) in (0..).zip(std::iter::successors(Some(1 << 20), |bytes| Some((bytes / 2).max(1024)))) {
        let mut file = fs::File::create(disk.0.join(format!("filling-{number}"))).unwrap();
        while std::io::Write::write_all(&mut file, &vec![0; bytes]).and_then(|()| file.sync_data()).is_ok() {}
        if file.metadata().unwrap().len() == 0 && bytes == 1024 {
            break;
        }
    }
    let mut server = Server::start_at(&disk.0, server.url.trim_start_matches("https://"), &[]);
    k.ok(&["delete", "configmap", "old"]);
    assert!(fs::read_to_string(disk.0.with_extension("log")).unwrap().contains("No space left"));
    server.stop();
}

/// A Pod that starts processes without end gets nine tenths of the machine's numbers at most, and is evicted; its neighbour stays. Only the
/// server is told that there are so few.
#[host_test(Root)]
fn a_pod_that_forks_without_end() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let [data, told, mark] = ["data", "pid_max", "mark"].map(|name| directory.path().join(name));
    let load = fs::read_to_string("/proc/loadavg").unwrap();
    let numbers = 2 * load.split(['/', ' ']).nth(4).unwrap().parse::<u64>().unwrap() + 1000;
    fs::write(&told, numbers.to_string()).unwrap();
    fs::create_dir(&mark).unwrap();
    fixture::import_busybox(&data);
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", r#"mount --bind "$0" /proc/sys/kernel/pid_max && exec "$@""#])
        .arg(&told)
        .args([PIECEWORK, "server"]);
    let mut server = Server::launch(command, &data, "127.0.0.1:0", &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "forks");
    k.apply(&fixture::job("modest", "  backoffLimit: 0\n", "Never", "sleep 100000"));
    k.wait("jsonpath={.status.ready}=1", "job/modest");
    let script = format!("(for n in $(seq {numbers}); do sleep 100000 & echo >> /mark/forks; done); exec sleep 100000");
    k.apply(&sharing(&mark, "/mark", &fixture::job("greedy", "  backoffLimit: 0\n", "Never", &script)));
    k.wait("condition=failed", "job/greedy");
    let message = k.jsonpath(&["pods", "-l", "job-name=greedy"], "{.items[0].status.message}");
    assert!(message.starts_with("The node was low on resource: pids. "), "{message}");
    let forks = mark.join("forks").metadata().unwrap().len();
    assert!(forks <= numbers - numbers / 10, "{forks} of {numbers}");
    assert_eq!(k.jsonpath(&["pods", "-l", "job-name=modest"], "{.items[0].status.phase}"), "Running");
    server.stop();
}

/// A cgroup that limits the processes and threads of whoever is in it; it goes with this value.
struct Processes(PathBuf);

impl Processes {
    fn new() -> Self {
        let root = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"].into_iter().map(Path::new).find(|root| root.exists()).unwrap();
        let place = root.join(format!("piecework-test-{}", std::process::id()));
        fs::create_dir(&place).unwrap();
        Processes(place)
    }

    fn write(&self, file: &str, value: &str) {
        fs::write(self.0.join(file), value).unwrap();
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// While somebody else has all process numbers, for longer than an idle thread lives, the server works with the threads that it has.
#[host_test(Root)]
fn no_thread_can_be_started() {
    let processes = Processes::new();
    let mut server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "no-thread");
    k.apply(&fixture::job("early", "  backoffLimit: 0\n", "Never", "true"));
    k.wait("condition=complete", "job/early");
    processes.write("cgroup.procs", &server.pid().to_string());
    processes.write("pids.max", "0");
    // The first is the Lease as it is; it is renewed every ten seconds.
    let mut seen = 0;
    let renewed = k.watch_until(&["leases", "--namespace=kube-node-lease"], "{.spec.renewTime}", |_| {
        seen += 1;
        seen == 4
    });
    assert!(renewed.is_some(), "{}", server.log());
    k.apply(&fixture::job("late", "  backoffLimit: 0\n", "Never", "echo alive"));
    k.wait("condition=complete", "job/late");
    assert_eq!(k.ok(&["logs", "job/late"]).trim(), "alive");
    processes.write("pids.max", "max");
    server.stop();
}

/// The machine's programs run without any image, change nothing, and see nothing of the server; without the flag they do not run.
#[host_test(Root)]
fn the_machine_as_an_image() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir_in("/var/tmp").unwrap();
    // Not below /var/tmp, which is hidden anyway.
    let data = tempfile::Builder::new().prefix("piecework-test-").tempdir_in("/var").unwrap();
    let state = data.path().join("data");
    let mut server = Server::start_in(&state, &["--allow-host-image"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "host");
    let script = format!(
        "test -z \"$(ls -A {0})\" && echo hidden; ls -A /proc/1/root/tmp; rm -rf /etc/passwd /usr/bin/env && echo changed > /etc/piecework-test && cat /etc/piecework-test; /usr/bin/perl -e 'print 6 * 7, \"\\n\"'",
        state.display()
    );
    k.apply(&fixture::job("perl", "  backoffLimit: 0\n", "Never", &script).replace("image: busybox", "image: piecework.dev/host"));
    k.wait("condition=complete", "job/perl");
    assert_eq!(k.ok(&["logs", "job/perl"]), "hidden\nchanged\n42\n");
    assert!(fs::exists("/etc/passwd").unwrap() && fs::exists("/usr/bin/env").unwrap() && !fs::exists("/etc/piecework-test").unwrap());
    // What has changed since somebody looked is seen by the next.
    let (file, next) = (data.path().join("file"), data.path().join("next"));
    for content in ["none", "one", "two"] {
        let pod = format!("sees-{content}");
        let script = format!("cat {} 2>/dev/null || echo none", file.display());
        k.ok(&["run", &pod, "--image=piecework.dev/host", "--restart=Never", "--", "sh", "-c", &script]);
        k.wait("jsonpath={.status.phase}=Succeeded", &format!("pod/{pod}"));
        assert_eq!(k.ok(&["logs", &pod]).trim(), content);
        fs::write(&next, if content == "none" { "one" } else { "two" }).unwrap();
        fs::rename(&next, &file).unwrap();
    }
    k.ok(&["create", "namespace", "guarded"]);
    k.ok(&["label", "namespace", "guarded", "pod-security.kubernetes.io/enforce=baseline"]);
    let refused = k.fails(&["run", "-n", "guarded", "x", "--image=piecework.dev/host", "--restart=Never"]);
    assert!(refused.contains("host image (container \"x\" must not use the image piecework.dev/host)"), "{refused}");
    server.stop();
    drop(server);

    let mut server = Server::start_in(&directory.path().join("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "host");
    k.ok(&["run", "off", "--image=piecework.dev/host", "--restart=Never", "--", "true"]);
    k.wait("jsonpath={.status.containerStatuses[0].state.waiting.reason}=ErrImagePull", "pod/off");
    let message = k.jsonpath(&["pod", "off"], "{.status.containerStatuses[0].state.waiting.message}");
    assert!(message.contains("unless it is started with --allow-host-image"), "{message}");
    k.wait("jsonpath={.status.containerStatuses[0].state.waiting.reason}=ImagePullBackOff", "pod/off");
    server.stop();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains("host-image") || !mounts.contains(state.to_str().unwrap()), "{mounts}");
}

/// Beside dnsmasq, which listens on all addresses, and beside the node of another cluster.
#[host_test(Root)]
fn the_machine_has_a_resolver_and_routes() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    fixture::import_busybox(&data);
    // Of this thread, and of what it starts: from here on no package can be had.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    let network = "ip link set lo up; ip link add one type veth peer name two; ip link set one up; ip link set two up; \
                   ip address add 192.0.2.1/24 dev one; ip route add 10.250.0.0/22 via 192.0.2.2 proto 112";
    assert!(Command::new("sh").args(["-ec", network]).status().unwrap().success());
    let _taken = (std::net::UdpSocket::bind("0.0.0.0:53").unwrap(), std::net::TcpListener::bind("0.0.0.0:53").unwrap());
    let server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "names");
    for (name, network) in [("asks", ""), ("on-host", "hostNetwork: true\n      dnsPolicy: ClusterFirstWithHostNet\n      ")] {
        let job = fixture::job(name, "", "Never", "nslookup -type=a kubernetes.default.svc.cluster.local | grep 10.96.0.1");
        k.apply(&job.replace("restartPolicy:", &format!("{network}restartPolicy:")));
        k.wait("condition=complete", &format!("job/{name}"));
    }
    // The route of a node that runs beside this one is not this one's to remove.
    assert!(!Command::new("ip").args(["route", "show", "proto", "112"]).output().unwrap().stdout.is_empty());
}
