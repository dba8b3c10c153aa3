//! `--check` against Kubernetes, whose admission decides whether a Job can create Pods.

use piecework_fixture::kubernetes::Kubernetes;

use super::kubelet::run_script;

pub async fn check(upstream: &Kubernetes) {
    let home = tempfile::tempdir().unwrap();
    let kubeconfig = upstream.kubeconfig();
    let script = include_str!("target_check.bash");
    run_script(home.path(), &format!("export KUBECONFIG='{}'\n{script}", kubeconfig.display()));
}
