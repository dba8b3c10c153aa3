//! Commands on a real kubelet that keep their files and records in a bucket.

use std::process::Command;

use piecework_fixture::{Bucket, binary_path, repository, text};

use super::{kubelet::Cluster, portable_jobs::KEEPS_FINISHED_ITEMS};

const FILES: &str = include_str!("bucket_files/files.bash");

const BENCHMARK: &str = r#"
measure() {
    local start=$EPOCHREALTIME
    piecework run --attach -j 4 --image busybox --array "1-$1" "${@:2}" -- echo {} |
        sort -n | cmp - <(seq "$1")
    awk "BEGIN { print $1 / ($EPOCHREALTIME - $start) }"
}
single=$(measure 24)
batched=$(measure 2000 --batch 250)
ratio=$(awk "BEGIN { print $batched / $single }")
echo "items per second: $single with a Pod each, $batched in batches ($ratio times)"
"#;

/// Imports the transfer image. Returns the shell code that selects it and `bucket`.
pub fn prepare(cluster: &Cluster, bucket: &Bucket) -> String {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("piecework.oci.tar");
    let mut build = Command::new(repository().join("testing/fixture/transfer-image"));
    let output = build.arg(binary_path()).arg(&archive).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    cluster.import_image(&archive);
    let mut variables = bucket.variables();
    variables.push(("PIECEWORK_BUCKET".into(), bucket.url()));
    variables.push(("PIECEWORK_TRANSFER_IMAGE".into(), "localhost/piecework:test".into()));
    let exports = variables.iter().map(|(name, value)| format!("export {name}='{value}'\n"));
    exports.collect()
}

pub fn check(cluster: &Cluster) {
    let bucket = Bucket::start_garage_at(cluster.address());
    let exports = prepare(cluster, &bucket);
    cluster.check(&format!("{exports}{FILES}"));
    cluster.check(&format!("{exports}{KEEPS_FINISHED_ITEMS}"));
    let sweep = repository().join("tests/control_plane/upstream/bucket_sweep.bash");
    cluster.check(&format!("{exports}source '{}'", sweep.display()));
}

/// Prints the rates of short items with and without batches.
pub fn measure_batches(cluster: &Cluster) {
    let bucket = Bucket::start_at(cluster.address());
    println!("{}", cluster.check(&format!("{}{BENCHMARK}", prepare(cluster, &bucket))));
}
