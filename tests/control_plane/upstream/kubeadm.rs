//! A control plane whose certificates, flags and bootstrap roles all come from kubeadm.
//!
//! There is no kubelet, so the commands of the static Pod manifests run as plain processes. Start
//! it inside the network namespace of `network::enter_own_network`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use piecework_fixture::{
    Kubectl,
    etcd::Etcd,
    kubernetes::{Process, program},
    network::SWITCH,
    text,
};
use serde_json::json;

use super::injection;

/// Disjoint from piecework's default, so that an agent which assumes the default fails.
pub const SERVICE_CIDR: &str = "10.128.0.0/12";

/// A running kubeadm control plane, killed on drop.
pub struct ControlPlane {
    /// Has cluster-admin permissions.
    pub kubectl: Kubectl,
    directory: PathBuf,
    _processes: [Process; 3],
    _etcd: Etcd,
}

impl ControlPlane {
    /// Starts the control plane and waits until Pods can be created. The PKI is in `directory/pki`.
    pub fn start(directory: &Path) -> Self {
        let etcd = Etcd::start(1, None);
        write_config(directory, &etcd);
        let run_phase = |phase: &str| {
            run_kubeadm(directory, &format!("init phase {phase} --config=kubeadm.yaml"))
        };
        run_phase("certs all");
        run_phase("kubeconfig all --kubeconfig-dir=.");
        run_phase("control-plane all --dry-run");
        let api_server =
            start_static_pod(directory, "kube-apiserver", &injection::API_SERVER_FLAGS);
        // Retries until the API server is up.
        run_phase("bootstrap-token --kubeconfig=super-admin.conf");
        let kubectl = Kubectl::with_kubeconfig(
            &program("kubectl"),
            &directory.join("super-admin.conf"),
            "default",
        );
        // kubeadm creates this binding only when its kubeconfigs are in /etc/kubernetes.
        kubectl.ok(&[
            "create",
            "clusterrolebinding",
            "kubeadm:cluster-admins",
            "--clusterrole=cluster-admin",
            "--group=kubeadm:cluster-admins",
        ]);
        // Among the last default objects. kube-controller-manager exits if it starts long before
        // them.
        kubectl.ok(&[
            "wait",
            "--for=create",
            "--timeout=5m",
            "--namespace=kube-public",
            "rolebinding/system:controller:bootstrap-signer",
        ]);
        let flags = ["--leader-elect=false", "--secure-port=0", "--kube-api-qps=1000"];
        let [controllers, scheduler] = ["kube-controller-manager", "kube-scheduler"]
            .map(|name| start_static_pod(directory, name, &flags));
        for object in ["serviceaccount/default", "configmap/kube-root-ca.crt"] {
            kubectl.wait("create", object);
        }
        ControlPlane {
            kubectl,
            directory: directory.to_owned(),
            _processes: [scheduler, controllers, api_server],
            _etcd: etcd,
        }
    }

    /// Creates a bootstrap token and translates kubeadm's join command into agent flags.
    pub fn create_join_flags(&self) -> [String; 3] {
        let command = run_kubeadm(
            &self.directory,
            "token create --print-join-command --config=kubeadm.yaml --kubeconfig=super-admin.conf",
        );
        let flag_value = |flag: &str| {
            command.split_whitespace().skip_while(|word| *word != flag).nth(1).unwrap()
        };
        let file = self.directory.join("token");
        fs::write(&file, flag_value("--token")).unwrap();
        [
            format!("--token-file={}", file.display()),
            format!("--ca-cert-hash={}", flag_value("--discovery-token-ca-cert-hash")),
            format!("--service-cidr={SERVICE_CIDR}"),
        ]
    }

    /// Returns a kubectl with a client certificate for a new user without roles.
    pub fn create_user(&self, name: &str) -> Kubectl {
        let path = self.directory.join(format!("{name}.conf"));
        fs::write(
            &path,
            run_kubeadm(
                &self.directory,
                &format!("kubeconfig user --config=kubeadm.yaml --client-name={name}"),
            ),
        )
        .unwrap();
        Kubectl::with_kubeconfig(&program("kubectl"), &path, "default")
    }
}

fn write_config(directory: &Path, etcd: &Etcd) {
    let init = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": SWITCH},
        "nodeRegistration": {"name": "control-plane", "criSocket": "unix:///dev/null"},
        "timeouts": {"kubernetesAPICall": "5m"},
    });
    let cluster = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration",
        "kubernetesVersion": run_kubeadm(directory, "version --output=short").trim(),
        "certificatesDir": directory.join("pki"),
        "etcd": {"external": {"endpoints": etcd.urls()}},
        "networking": {"serviceSubnet": SERVICE_CIDR},
    });
    fs::write(directory.join("kubeadm.yaml"), format!("{init}\n---\n{cluster}\n")).unwrap();
}

fn run_kubeadm(directory: &Path, arguments: &str) -> String {
    let mut command = Command::new(program("kubeadm"));
    command
        .args(arguments.split(' '))
        .current_dir(directory)
        .env("KUBEADM_INIT_DRYRUN_DIR", directory.join("manifests"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "kubeadm {arguments}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn start_static_pod(directory: &Path, name: &str, overrides: &[&str]) -> Process {
    let manifest = fs::read_to_string(directory.join(format!("manifests/{name}.yaml"))).unwrap();
    let manifest = manifest.replace("/etc/kubernetes", directory.to_str().unwrap());
    let items = manifest.lines().filter_map(|line| line.trim().strip_prefix("- "));
    let flags: Vec<&str> =
        items.filter(|item| item.starts_with("--")).chain(overrides.iter().copied()).collect();
    Process::start(
        &program(name),
        &flags,
        fs::File::create(directory.join(format!("{name}.log"))).unwrap(),
    )
}
