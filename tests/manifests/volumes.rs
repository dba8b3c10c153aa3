//! Volumes whose content comes from an image or from a storage driver.

use piecework_harness::host_test;
use serde_json::{Value, json};

use super::cases::{Case, assert_blocked, assert_prints};

/// Builds a Job that runs `script` with the volume `data` at `/data`, and its `bin` at `/part`.
fn build_job(name: &str, mut volume: Value, script: &str) -> Value {
    volume["name"] = json!("data");
    let mounts = json!([
        {"name": "data", "mountPath": "/data"},
        {"name": "data", "mountPath": "/part", "subPath": "bin"},
    ]);
    let command = ["sh", "-ec", script];
    let main = json!({"name": "a", "image": "busybox", "command": command, "volumeMounts": mounts});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": {
        "backoffLimit": 0,
        "activeDeadlineSeconds": 60,
        "template": {"spec": {"restartPolicy": "Never", "volumes": [volume], "containers": [main]}},
    }})
}

#[host_test(Root)]
fn an_image_volume_is_read_only_and_keeps_its_owners() {
    let script = "touch /data/new || /part/busybox stat -c owner=%u /data/bin/busybox";
    let mut job = build_job("a", json!({"image": {"reference": "busybox"}}), script);
    for host_users in [true, false] {
        job["spec"]["template"]["spec"]["hostUsers"] = json!(host_users);
        assert_prints(&Case::new(&job.to_string()).run(""), "owner=0\n");
    }
}

#[host_test]
fn the_host_image_is_not_a_volume() {
    let job = build_job("a", json!({"image": {"reference": "piecework.dev/host"}}), "true");
    assert_blocked(&Case::new(&job.to_string()).invoke("--check"), &["cannot be a volume"]);
}
