//! Suspension, drain and cancellation leave each item with one outcome (ADR 0055).

use std::fs;

use piecework_fixture::{Kubectl, Server, eventually, newest_kubectl, objects::list_attempts};
use piecework_harness::host_test;

use super::run::Workspace;

const JOBS: [(&str, &str); 2] = [("plain", ""), ("batched", "--batch 3")];

/// Returns the indexes of the succeeded and of the failed attempts.
fn read_history(k: &Kubectl, job: &str) -> [Vec<u64>; 2] {
    let mut attempts = list_attempts(k, "default", job);
    attempts.retain(|run| run["interrupted"] != true);
    [false, true].map(|failed| {
        let matching = attempts.iter().filter(|run| run["failed"] == failed);
        matching.map(|run| run["index"].as_u64().unwrap()).collect()
    })
}

#[host_test(Root)]
fn suspension_neither_repeats_successes_nor_hides_failures() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    for (name, batch) in JOBS {
        let options = format!("--name {name} --image busybox --array 0-39 -j4 {batch}");
        // The pause makes it likelier that a suspension interrupts an item.
        let script = "sleep 0.05; exit $((JOB_COMPLETION_INDEX % 2))";
        workspace.expect(0, &format!("submit {options} -- sh -c '{script}'"));
        let job = format!("job/{name}");
        let selector = format!("--field-selector=metadata.name={name}");
        for count in [1, 5, 9, 13] {
            let is_reached = |line: &str| line.parse::<u32>().is_ok_and(|done| done >= count);
            k.watch_until(&["jobs", &selector], "{.status.succeeded}", is_reached).unwrap();
            for suspend in [true, false] {
                k.ok(&["patch", &job, "-p", &format!("spec: {{suspend: {suspend}}}")]);
            }
        }
        k.wait("condition=failed", &job);
        assert_eq!(k.jsonpath(&[&job], "{.status.succeeded} {.status.failed}"), "20 20");
        let expected = [0u64, 1].map(|first| Vec::from_iter((first..40).step_by(2)));
        assert_eq!(read_history(&k, name), expected);
    }
    server.stop();
}

#[host_test(Root)]
fn drained_and_cancelled_items_do_not_fail() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let wait_for_starts = |expected: &str| {
        for (name, _) in JOBS {
            eventually(|| {
                let starts = fs::read_to_string(workspace.path("work").join(name));
                let starts = starts.unwrap_or_default();
                if starts == expected { Ok(()) } else { Err(starts) }
            });
        }
    };
    for (name, batch) in JOBS {
        let options = format!("--name {name} --image busybox --here --array 0-1 -j1 {batch}");
        let script = format!("i=$JOB_COMPLETION_INDEX; echo $i >> {name}; sleep $((i * 999))");
        workspace.expect(0, &format!("submit {options} -- sh -c '{script}'"));
    }
    wait_for_starts("0\n1\n");
    let node = k.jsonpath(&["nodes"], "{.items[0].metadata.name}");
    k.ok(&["drain", &node, "--delete-emptydir-data", "--timeout=60s"]);
    k.ok(&["uncordon", &node]);
    wait_for_starts("0\n1\n1\n");
    for (name, _) in JOBS {
        let job = format!("job/{name}");
        workspace.expect(0, &format!("cancel {name}"));
        k.wait("condition=failed", &job);
        assert_eq!(k.jsonpath(&[&job], "{.status.succeeded}/{.status.failed}"), "1/");
        assert_eq!(read_history(&k, name), [vec![0u64], Vec::new()]);
    }
    server.stop();
}
