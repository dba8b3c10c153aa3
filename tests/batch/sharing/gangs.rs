//! Gangs with `run` and `rerun`.

use std::{fs, path::Path, process::Command};

use piecework_fixture::{binary_path, import_busybox, job, text};
use piecework_harness::{host_test, smoke_test};

/// Runs a command in `directory`, and checks its exit code and output.
#[track_caller]
fn check(directory: &Path, line: &str, code: i32, phrase: &str) {
    let mut command = Command::new(binary_path());
    let (verb, arguments) = line.split_once(' ').unwrap();
    command.env_remove("KUBECONFIG").current_dir(directory).args([verb, "--data-dir"]);
    let output = command.arg(directory.join("data")).args(arguments.split(' ')).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", text(&output));
    assert!(text(&output).contains(phrase), "no {phrase:?} in:\n{}", text(&output));
}

fn build_gang(script: &str) -> String {
    let spec = "  parallelism: 3
  completions: 3
  completionMode: Indexed
  backoffLimitPerIndex: 0
  scheduling: {schedulingPolicy: {gang: {minCount: 3}}}\n";
    job("trio", spec, "Never", script)
}

#[host_test(Root)]
fn run_rejects_invalid_and_oversized_gangs() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    import_busybox(&directory.join("data"));
    let gang = build_gang("true");
    let quota =
        "{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {pods: 2}}}";
    let port = "        ports: [{containerPort: 80, hostPort: 8080}]\n";
    for (manifest, phrase) in [
        (gang.replace("minCount: 3", "minCount: 4"), "equal to parallelism (3)"),
        (gang.replace("minCount: 3", "minCount: 0"), "greater than or equal to 1"),
        (gang.replace("3}}", "2}}, disruptionMode: {all: {}}"), "remove minCount"),
        (gang.replace("3}}", "3}}, disruptionMode: {all: {}}"), "with backoffLimit"),
        (gang.replace("{gang:", "{basic: {}, gang:"), "exactly one"),
        (format!("{gang}      schedulerName: other\n"), "only with its own scheduler"),
        (format!("{gang}---\n{quota}"), "a gang of 3 Pods exceeds pods=2"),
        (format!("{gang}{port}"), "3 Pods do not fit together"),
    ] {
        fs::write(directory.join("job.yaml"), manifest).unwrap();
        check(directory, "run --check job.yaml", 2, phrase);
    }
    check(directory, "run job.yaml", 2, "3 Pods do not fit together");
}

#[host_test(Root)]
fn rerun_repeats_a_whole_gang() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    import_busybox(&directory.join("data"));
    let volume = "        volumeMounts: [{name: v, mountPath: /v}]
      volumes:
      - name: v
        ephemeral:
          volumeClaimTemplate:
            spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}\n";
    let manifest = build_gang("test $JOB_COMPLETION_INDEX$FIX != 1") + volume;
    fs::write(directory.join("job.yaml"), manifest).unwrap();
    check(directory, "run job.yaml", 1, "trio");
    check(directory, "rerun trio --index 1", 2, "only run together");
    check(directory, "rerun trio --failed -j 3 --env FIX=yes", 0, "trio");
    check(directory, "why trio-rerun-1", 0, "3 of 3 succeeded");
}

/// Rank 0 exits as soon as it has answered rank 1, which then fails unless `FIX` is set.
const RANK_SCRIPT: &str = r#"
if [ "$RANK" = 0 ]; then echo "one of $WORLD_SIZE" | nc -l -p "$MASTER_PORT"; exit; fi
until nc -w 2 "$PET_MASTER_ADDR" "$PET_MASTER_PORT" < /dev/null | grep one; do sleep 0.1; done
test -n "$FIX"
"#;

#[smoke_test(Root)]
fn ranks_find_each_other_in_retries_and_reruns() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    import_busybox(&directory.join("data"));
    fs::write(directory.join("rank.sh"), RANK_SCRIPT).unwrap();
    let run = "run --name pair --image busybox --here --gang 2 --timeout 30s";
    check(directory, &format!("{run} --array 0-1 -- true"), 2, "combined with --array");
    check(directory, &format!("{run} --retries 1 -- sh rank.sh"), 1, "because rank 1 ");
    check(directory, "results pair", 1, "item 0 is missing");
    check(directory, "rerun pair -j 1", 2, "combined with --parallelism");
    check(directory, "rerun pair --failed --env FIX=yes", 0, "one of 2");
    check(directory, "results pair", 0, "one of 2");

    fs::write(directory.join("job.yaml"), build_gang("true") + "      subdomain: peers\n").unwrap();
    check(directory, "run job.yaml", 0, "trio");
    check(directory, "rerun trio", 2, "names such as trio-0.peers");
}
