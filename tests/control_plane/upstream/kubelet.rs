//! A Kubernetes cluster without any part of piecework: kubeadm's control plane, CoreDNS, and one
//! node with the kubelet and containerd. Our own agent would understand our annotations, and could
//! hide a fault.

use std::{
    env, fs,
    path::Path,
    process::{Command, Stdio},
};

use nix::sched::{CloneFlags, unshare};
use piecework_fixture::{
    binary_path,
    containerd::Containerd,
    kubernetes::{Process, program},
    network::{self, SWITCH},
    text,
};
use piecework_harness::Requirement;
use serde_json::json;
use tempfile::TempDir;

use super::kubeadm::ControlPlane;

pub const REQUIREMENTS: &[Requirement] = &[
    Requirement::Root,
    Requirement::Program("containerd"),
    Requirement::Program("runc"),
    Requirement::Program("openssl"),
    Requirement::Program("/usr/lib/cni/bridge"),
    Requirement::KernelFile("/dev/kmsg"),
];

const SYSTEM_PATH: [&str; 3] = ["/usr/bin", "/bin", "/usr/sbin"];

/// Keeps the kubelet from changing the host's /var and its kernel parameters.
const ISOLATE: &str = r"
mount --make-rprivate /
mount -t tmpfs tmpfs /run
mount --make-shared /run
cd /run
mkdir runtime upper work vm kernel kernel/keys
mount -t overlay overlay -o lowerdir=/var,upperdir=upper,workdir=work /var
for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic{,_on_oops},keys/root_max{keys,bytes}}
do
    echo 0 > $name
    mount --bind $name /proc/sys/$name
done
";

/// A running cluster with the image `busybox`. Dropping it stops its containers.
pub struct Cluster {
    daemons: Vec<Process>,
    containerd: Containerd,
    _control_plane: ControlPlane,
    directory: TempDir,
}

impl Cluster {
    /// Moves the calling thread to new network and mount namespaces, and starts the cluster there.
    pub fn start() -> Self {
        // Building the image needs the network.
        piecework_fixture::busybox_layout();
        network::enter_own_network();
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        assert!(Command::new("bash").args(["-ec", ISOLATE]).status().unwrap().success());
        let directory = tempfile::Builder::new().prefix("piecework-kubelet-").tempdir().unwrap();
        let path = directory.path();
        let containerd = Containerd::start(Path::new("/run/runtime"));
        containerd.import("docker.io/library/busybox:latest", None);
        let control_plane = ControlPlane::start(path);
        let daemons = vec![start_kubelet(path), start_dns(path)];

        let k = &control_plane.kubectl;
        control_plane.create_user("user");
        super::credentials::use_plugin(path);
        k.ok(&["create", "rolebinding", "user", "--clusterrole=edit", "--user=user"]);
        k.wait("create", "node/control-plane");
        k.wait("condition=Ready", "node/control-plane");
        Cluster { daemons, containerd, _control_plane: control_plane, directory }
    }

    /// Returns an IP address of the calling thread that Pods can reach.
    pub fn address(&self) -> &'static str {
        SWITCH
    }

    /// Imports an OCI archive on the node.
    pub fn import_image(&self, archive: &Path) {
        self.containerd.ctr(&["images", "import", archive.to_str().unwrap()]);
    }

    /// Gives the busybox image another name on the node.
    pub fn import_busybox(&self, name: &str) {
        self.containerd.import(name, None);
    }

    /// Runs a Bash script in a scratch directory, as a user who can edit the namespace `default`.
    /// Asserts success and returns stdout.
    #[track_caller]
    pub fn check(&self, script: &str) -> String {
        run_script(self.directory.path(), &format!("export KUBECONFIG=~/user.conf\n{script}"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.daemons.clear();
        let stop = "ctr tasks ls -q | xargs -r ctr tasks rm -f";
        let _ = Command::new("sh")
            .args(["-c", stop])
            .env("CONTAINERD_ADDRESS", self.containerd.directory.join("socket"))
            .env("CONTAINERD_NAMESPACE", "k8s.io")
            .output();
    }
}

/// Runs a Bash script in `home/work`, asserts success and returns stdout.
#[track_caller]
pub fn run_script(home: &Path, script: &str) -> String {
    fs::create_dir_all(home.join("work")).unwrap();
    let programs = [binary_path().into(), program("kubectl")];
    let directories = programs.iter().filter_map(|program| program.parent());
    let prelude = include_str!("../../prelude.bash");
    let output = Command::new("timeout")
        .args(["--kill-after=15", "240", "bash", "-c"])
        .arg(format!("{prelude}trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\n{script}"))
        .env_clear()
        .env("PATH", env::join_paths(directories.chain(SYSTEM_PATH.map(Path::new))).unwrap())
        .env("HOME", home)
        .env("PIECEWORK_CONFIG", "/dev/null")
        .current_dir(home.join("work"))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}\n{}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn start_kubelet(directory: &Path) -> Process {
    let config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/runtime/socket",
        "authentication": {"x509": {"clientCAFile": directory.join("pki/ca.crt")}},
        "clusterDNS": [SWITCH], "clusterDomain": "cluster.local", "resolvConf": "",
        // Kubelets that share a host would remove the cgroups of each other's Pods.
        "cgroupsPerQOS": false, "enforceNodeAllocatable": [],
        "failSwapOn": false, "makeIPTablesUtilChains": false, "oomScoreAdj": 0,
        "evictionHard": {"nodefs.available": "0%"}, "imageGCHighThresholdPercent": 100,
        "nodeStatusUpdateFrequency": "1s",
    });
    let path = directory.join("kubelet.json");
    fs::write(&path, config.to_string()).unwrap();
    let flags = [
        &format!("--config={}", path.display()),
        &format!("--kubeconfig={}", directory.join("kubelet.conf").display()),
        &format!("--node-ip={SWITCH}"),
        "--hostname-override=control-plane",
        "--root-dir=/run/kubelet",
        "--volume-plugin-dir=/run/plugins",
    ];
    let log = fs::File::create(directory.join("kubelet.log")).unwrap();
    Process::start(&program("kubelet"), &flags, log)
}

fn start_dns(directory: &Path) -> Process {
    let path = directory.join("Corefile");
    let kubeconfig = directory.join("super-admin.conf");
    let plugin = format!("kubernetes cluster.local {{\nkubeconfig {}\n}}", kubeconfig.display());
    fs::write(&path, format!(". {{\nbind {SWITCH}\n{plugin}\n}}\n")).unwrap();
    let log = fs::File::create(directory.join("coredns.log")).unwrap();
    Process::start(&program("coredns"), &["-conf", path.to_str().unwrap()], log)
}
