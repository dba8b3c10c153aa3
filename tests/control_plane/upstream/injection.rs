//! Commands on a cluster that adds containers to every Pod, as a service mesh does.

use piecework_fixture::Bucket;

use super::{bucket_files, kubelet::Cluster, portable_jobs};

/// Makes kube-apiserver serve the kind of `POLICY`.
pub const API_SERVER_FLAGS: [&str; 2] = [
    "--feature-gates=MutatingAdmissionPolicy=true",
    "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
];
const POLICY: &str = include_str!("injection/policy.yaml");
const ITEMS: &str = include_str!("injection/items.bash");

fn install_policy(cluster: &Cluster) {
    cluster.check(&format!(
        "kubectl --kubeconfig ~/super-admin.conf create -f - <<'END'\n{POLICY}END
        eventually 'kubectl run a --image=a --dry-run=server -o yaml | grep mesh-agent'"
    ));
}

/// Checks what is particular to such a cluster, without and with a bucket.
pub fn check_items(cluster: &Cluster) {
    install_policy(cluster);
    cluster.check(ITEMS);
    let bucket = Bucket::start_at(cluster.address());
    cluster.check(&format!("{}{ITEMS}", bucket_files::prepare(cluster, &bucket)));
}

/// Repeats the checks of commands on a bare cluster.
pub fn check_commands(cluster: &Cluster) {
    install_policy(cluster);
    portable_jobs::check(cluster);
}

/// Repeats the checks of a bucket on a bare cluster.
pub fn check_bucket(cluster: &Cluster) {
    install_policy(cluster);
    bucket_files::check(cluster);
}
