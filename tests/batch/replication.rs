//! History on two servers that share etcd.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_fixture::{
    Kubectl, Server, etcd::Etcd, eventually, import_busybox, job, newest_kubectl,
    objects::wait_for_record, text,
};
use piecework_harness::host_test;
use serde_json::Value;

const RECORDS: &str = "/apis/piecework.dev/v1/namespaces/default/jobrecords";

fn run_and_delete(kubectl: &Kubectl, name: &str, script: &str) {
    kubectl.apply(&job(name, "", "Never", script));
    kubectl.wait("condition=complete", &format!("job/{name}"));
    kubectl.ok(&["delete", "job", name]);
    wait_for_record(kubectl, name, "Complete");
}

/// Polls until the server of `kubectl` has copied the history of `peer`. A single read waits only
/// briefly for that, and then warns.
fn wait_for_copy(kubectl: &Kubectl, peer: &Server) {
    let warning = format!(":{} may be missing", peer.url.rsplit(':').next().unwrap());
    eventually(|| {
        let output = kubectl.output(&["get", "jobrecords"]);
        if !output.status.success() || text(&output).contains(&warning) {
            return Err(format!("the history of {} was not copied: {}", peer.url, text(&output)));
        }
        Ok(())
    });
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
    let wait_for_copies = || {
        wait_for_copy(&other, &worker_server);
        wait_for_copy(&worker, &other_server);
    };

    run_and_delete(&other, "large", "head -c 300000 /dev/urandom | base64");
    wait_for_copies();
    let large = read_output(&other, "large");
    assert!(large.len() > 400_000 && large == read_output(&worker, "large"));

    other.ok(&["create", "clusterrolebinding", "eve", "--clusterrole=cluster-admin", "--user=eve"]);
    assert!(other.fails(&["get", "--as=eve", "--raw=/replication/changes"]).contains("Forbidden"));

    run_and_delete(&worker, "purged", "echo one");
    wait_for_copies();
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

    // A stopping server hands its history over only to peers that it considers reachable.
    wait_for_copies();
    run_and_delete(&worker, "last", "echo two");
    worker_server.stop();
    assert_eq!(read_output(&other, "last").trim(), "two");
    assert!(read_output(&other, "large") == large);
    let list = text(&other.output(&["get", "jobrecords"]));
    assert!(list.contains("Warning: recent history") && !list.contains("purged"), "{list}");

    // A new server gets the worker's history from the copy.
    let (_new_server, new) = start("new", "--no-agent");
    wait_for_copy(&new, &other_server);
    other_server.terminate();
    assert!(read_output(&new, "large") == large);
}

#[host_test(Root, Program("etcd"))]
fn a_list_of_reruns_fails_only_if_it_lacks_a_deleted_one() {
    let (directory, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1, None));
    let store = format!("--store=etcd={}", etcd.urls().join(","));
    let start = |name: &str| {
        let server = Server::start_in(&directory.path().join(name), &["--no-agent", &store]);
        let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
        (server, kubectl)
    };
    let (mut writer_server, writer) = start("writer");
    let rerun_and_delete = |original: &str| {
        let metadata =
            format!("metadata:\n  annotations: {{piecework.dev/rerun-of: {original}}}\n");
        writer.apply(&job("again", "  suspend: true\n", "Never", "true").replacen(
            "metadata:\n",
            &metadata,
            1,
        ));
        writer.ok(&["delete", "job/again"]);
        wait_for_record(&writer, "again", "Interrupted");
    };
    let (mut reader_server, reader) = start("reader");
    rerun_and_delete("copied");
    wait_for_copy(&reader, &writer_server);
    reader_server.kill();
    rerun_and_delete("missed");
    writer_server.kill();

    let (_reader_server, reader) = start("reader");
    let select = |original: &str| format!("--raw={RECORDS}?fieldSelector=rerunOf={original}");
    assert!(reader.ok(&["get", &select("copied")]).contains("again"));
    assert!(!reader.ok(&["get", &select("never")]).contains("again"));
    assert!(reader.fails(&["get", &select("missed")]).contains("ServiceUnavailable"));

    let (writer_server, _) = start("writer");
    wait_for_copy(&reader, &writer_server);
    assert!(reader.ok(&["get", &select("missed")]).contains("again"));
}
