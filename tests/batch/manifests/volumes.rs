//! Volumes whose content comes from an image or from a storage driver.

use std::process::Command;

use piecework_fixture::binary_path;
use piecework_harness::{host_test, smoke_test};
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

/// Imports `data:1`, whose second layer changes one file and deletes another. `$0` is piecework.
const IMPORT_LAYERS: &str = r#"
    mkdir -p 1/bin 2/bin
    echo old | tee 1/bin/changed 1/bin/deleted 1/bin/kept
    echo new > 2/bin/changed
    touch 2/bin/.wh.deleted
    pack() { tar -C $1 -cf $1.tar bin; echo sha256:$(sha256sum $1.tar | cut -c -64); }
    printf '{"os": "linux", "architecture": "%s",
        "rootfs": {"type": "layers", "diff_ids": ["%s", "%s"]}}' \
        $(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/') $(pack 1) $(pack 2) > config
    echo '[{"Config": "config", "RepoTags": ["data:1"],
        "Layers": ["1.tar", "2.tar"]}]' > manifest.json
    tar -c manifest.json config 1.tar 2.tar | "$0" image import --data-dir "$PWD/state" -
"#;

#[smoke_test(Root)]
fn an_image_volume_merges_its_layers_and_hides_deleted_files() {
    let script = "echo files: $(ls -A /data/bin) $(cat /part/*)";
    let job = build_job("a", json!({"image": {"reference": "data:1"}}), script);
    let case = Case::new(&job.to_string());
    let mut import = Command::new("sh");
    import.args(["-ec", IMPORT_LAYERS]).arg(binary_path()).current_dir(case.path());
    assert_prints(&import.output().unwrap(), "data:1 imported");
    assert_prints(&case.run(""), "files: changed kept new old\n");
}

#[host_test]
fn the_host_image_is_not_a_volume() {
    let job = build_job("a", json!({"image": {"reference": "piecework.dev/host"}}), "true");
    assert_blocked(&Case::new(&job.to_string()).invoke("--check"), &["cannot be a volume"]);
}

#[host_test(Root)]
fn adapted_volumes_share_a_directory_only_if_they_share_a_bucket() {
    let jobs = [
        ("writer", "one", "touch /data/file"),
        ("reader", "one", "test -e /data/file"),
        ("other", "two", "test ! -e /data/file"),
    ];
    let mut manifest = String::new();
    for (wave, (name, bucket, script)) in jobs.into_iter().enumerate() {
        let attributes = json!({"bucketName": bucket, "mountOptions": name});
        let source = json!({"csi": {"driver": "b.example.com", "volumeAttributes": attributes}});
        let mut job = build_job(name, source, script);
        job["metadata"]["annotations"] = json!({"argocd.argoproj.io/sync-wave": wave.to_string()});
        manifest += &format!("---\n{job}\n");
    }
    assert_prints(&Case::new(&manifest).run("--adapt"), "empty local directory");
}

#[host_test]
fn secrets_and_code_are_not_adapted_to_empty_directories() {
    for source in [
        json!({"csi": {"driver": "secrets-store.csi.k8s.io"}}),
        json!({"gitRepo": {"repository": "https://example.com/code"}}),
    ] {
        let case = Case::new(&build_job("a", source, "true").to_string());
        assert_blocked(&case.invoke("--check --adapt"), &["--volume data=DIR"]);
    }
}

#[host_test]
fn a_supplied_directory_replaces_its_bucket_under_any_name() {
    let jobs = [("first", "uid=1"), ("same", "uid=2"), ("part", "uid=1,only-dir=out")];
    let jobs = jobs.map(|(name, options)| {
        let attributes = json!({"bucketName": "one", "mountOptions": options});
        let source = json!({"csi": {"driver": "b.example.com", "volumeAttributes": attributes}});
        let job = build_job(name, source, "true").to_string();
        format!("---\n{}\n", job.replace("\"data\"", &format!("{name:?}")))
    });
    let output = Case::new(&jobs.concat()).invoke("--check --volume first=local");
    assert_blocked(&output, &["--volume part=DIR"]);
}
