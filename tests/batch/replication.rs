//! History on two servers that share etcd.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_harness::host_test;
use serde_json::Value;

use crate::{
    etcd_fixture::Etcd,
    fixture::{
        Kubectl, Server, import_busybox, job, newest_kubectl, objects::wait_for_record, text,
    },
};

const RECORDS: &str = "/apis/piecework.dev/v1/namespaces/default/jobrecords";

fn run_and_delete(kubectl: &Kubectl, name: &str, script: &str) {
    kubectl.apply(&job(name, "", "Never", script));
    kubectl.wait("condition=complete", &format!("job/{name}"));
    kubectl.ok(&["delete", "job", name]);
    wait_for_record(kubectl, name, "Complete");
}

fn read_output(kubectl: &Kubectl, name: &str) -> String {
    let get = |path: &str| kubectl.ok(&["get", "--raw", &format!("{RECORDS}/{name}/{path}")]);
    let page: Value = serde_json::from_str(&get("attempts")).unwrap();
    assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
    let field = |name| page["items"][0][name].as_str().unwrap();
    get(&format!("log?format=text&attempt={}.{}.0", field("podUid"), field("container")))
}

#[host_test(Root, Program("etcd"))]
fn history_is_readable_and_purged_through_either_server() {
    let (directory, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1, None));
    let store = format!("--store=etcd={}", etcd.urls().join(","));
    let start = |name: &str, flag: &str| {
        let server = Server::start_in(&directory.path().join(name), &[flag, &store]);
        let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
        (server, kubectl)
    };
    import_busybox(&directory.path().join("worker"));
    let (mut other_server, other) = start("other", "--no-agent");
    let (mut worker_server, worker) = start("worker", "--node-name=worker");

    run_and_delete(&other, "large", "head -c 300000 /dev/urandom | base64");
    let large = read_output(&other, "large");
    assert!(large.len() > 400_000 && large == read_output(&worker, "large"));

    other.ok(&["create", "clusterrolebinding", "eve", "--clusterrole=cluster-admin", "--user=eve"]);
    assert!(other.fails(&["get", "--as=eve", "--raw=/replication/changes"]).contains("Forbidden"));

    run_and_delete(&worker, "purged", "echo one");
    other.ok(&["delete", "--raw", &format!("{RECORDS}/purged")]);
    // With its peer frozen, the worker can answer only from its own archive.
    let pid = Pid::from_raw(other_server.pid());
    kill(pid, Signal::SIGSTOP).unwrap();
    let message = text(&worker.output(&["get", "--raw", &format!("{RECORDS}/purged")]));
    kill(pid, Signal::SIGCONT).unwrap();
    assert!(
        message.contains("ServiceUnavailable") && message.contains("may be missing"),
        "{message}"
    );

    run_and_delete(&worker, "last", "echo two");
    worker_server.stop();
    assert_eq!(read_output(&other, "last").trim(), "two");
    assert!(read_output(&other, "large") == large);
    let list = text(&other.output(&["get", "jobrecords"]));
    assert!(list.contains("Warning: recent history") && !list.contains("purged"), "{list}");

    // A new server gets the worker's history from the copy.
    let (_new_server, new) = start("new", "--no-agent");
    other_server.terminate();
    assert!(read_output(&new, "large") == large);
}
