//! Tests that `jobrecords` outlive their Jobs, and that a broken archive does not stop Jobs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use piecework_fixture::{
    Kubectl, Server, eventually, find_kubectls, import_busybox, job, newest_kubectl,
    objects::wait_for_record, text,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::Value;
use tempfile::TempDir;

const RECORDS: &str = "/apis/piecework.dev/v1/namespaces/default/jobrecords";

fn prepare_data_dir() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    (directory, data)
}

fn start(data: &Path, arguments: &[&str]) -> (Server, Kubectl) {
    let server = Server::start_in(data, arguments);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    (server, kubectl)
}

fn run_job(kubectl: &Kubectl, name: &str, script: &str) {
    kubectl.apply(&job(name, "", "Never", script));
    kubectl.wait("condition=Complete", &format!("job/{name}"));
}

fn read_output(kubectl: &Kubectl, name: &str) -> String {
    let page = kubectl.ok(&["get", "--raw", &format!("{RECORDS}/{name}/attempts")]);
    let page: Value = serde_json::from_str(&page).unwrap();
    assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
    let pod = page["items"][0]["podUid"].as_str().unwrap();
    kubectl.ok(&["get", "--raw", &format!("{RECORDS}/{name}/log?attempt={pod}.main.0&format=text")])
}

#[smoke_test(Root)]
fn records_survive_ttl_deletion_and_sigkill() {
    let (_directory, data) = prepare_data_dir();
    let (mut server, kubectl) = start(&data, &[]);
    let spec = "  ttlSecondsAfterFinished: 0\n  backoffLimit: 0\n";
    kubectl.apply(&job("expired", spec, "Never", "echo gone; exit 3"));
    run_job(&kubectl, "deleted", "seq 100000");
    kubectl.wait("delete", "job/expired");
    kubectl.ok(&["delete", "job/deleted", "--cascade=foreground"]);
    wait_for_record(&kubectl, "expired", "Failed");
    wait_for_record(&kubectl, "deleted", "Complete");
    server.kill();

    let (server, kubectl) = start(&data, &[]);
    assert_eq!(read_output(&kubectl, "expired"), "gone\n");
    assert_eq!(read_output(&kubectl, "deleted").lines().count(), 100_000);
    let oldest = Kubectl::new(&find_kubectls()[0].1, &server, "default");
    for kubectl in [&oldest, &kubectl] {
        let table = kubectl.ok(&["get", "jobrecords"]);
        assert!(table.contains("deleted   Complete   1/1"), "{table}");
        assert_eq!(kubectl.jsonpath(&["jobrecord/expired"], "{.outcome}"), "Failed");
    }
    oldest.ok(&["delete", "jobrecord/expired"]);
    kubectl.ok(&["delete", "jobrecord/deleted"]);
    assert_eq!(kubectl.ok(&["get", "jobrecords", "-o", "name"]), "");
}

#[host_test(Root)]
fn a_damaged_archive_is_replaced_and_reported() {
    let (_directory, data) = prepare_data_dir();
    let (mut server, kubectl) = start(&data, &[]);
    run_job(&kubectl, "before", "true");
    server.stop();
    let directories = fs::read_dir(data.join("history")).unwrap().map(Result::unwrap);
    for entry in directories.flat_map(|entry| fs::read_dir(entry.path())).flatten().flatten() {
        if entry.path().is_file() {
            fs::write(entry.path(), "not a database\n".repeat(1000)).unwrap();
        }
    }
    let (_server, kubectl) = start(&data, &[]);
    run_job(&kubectl, "after", "echo kept");
    assert_eq!(read_output(&kubectl, "after"), "kept\n");
    assert!(kubectl.fails(&["get", "jobrecord/before"]).contains("damaged"));
}

/// A small filesystem, unmounted on drop.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir(&path).unwrap();
        let arguments = ["-t", "tmpfs", "-o", "size=4m", "tmpfs"];
        assert!(Command::new("mount").args(arguments).arg(&path).status().unwrap().success());
        Tmpfs(path)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[host_test(Root)]
fn a_full_archive_disk_does_not_stop_jobs() {
    let (_directory, data) = prepare_data_dir();
    let disk = Tmpfs::mount(data.join("history"));
    let (server, kubectl) = start(&data, &[]);
    run_job(&kubectl, "before", "echo kept");
    // Retention frees space when it empties the WAL, and a small record fits into that.
    let mut names = (0..).map(|round| format!("full-{round}"));
    let name = eventually(|| {
        let name = names.next().unwrap();
        fs::write(disk.0.join("filler"), vec![0; 4 << 20]).unwrap_err();
        run_job(&kubectl, &name, "seq 100000");
        let listed = text(&kubectl.output(&["get", "jobrecords"]));
        if listed.contains("history may be incomplete") { Ok(name) } else { Err(listed) }
    });

    assert_eq!(read_output(&kubectl, "before"), "kept\n");
    let metrics = kubectl.ok(&["get", "--raw", "/metrics"]);
    let failures =
        metrics.lines().find_map(|line| line.strip_prefix("piecework_history_failures_"));
    assert_ne!(failures.unwrap(), "total 0");
    assert_eq!(server.log().matches("commands wait, and other history").count(), 1);

    fs::remove_file(disk.0.join("filler")).unwrap();
    assert_eq!(kubectl.jsonpath(&["jobrecord", &name], "{.outcome}"), "Complete");
}

#[host_test(Root)]
fn without_history_only_new_records_end_with_their_job() {
    let (_directory, data) = prepare_data_dir();
    let (mut server, kubectl) = start(&data, &[]);
    run_job(&kubectl, "earlier", "echo kept");
    server.terminate();
    let (_server, kubectl) = start(&data, &["--no-history"]);
    run_job(&kubectl, "later", "echo brief");
    assert_eq!(read_output(&kubectl, "later"), "brief\n");
    kubectl.ok(&["delete", "job/earlier", "job/later"]);
    eventually(|| {
        let listed = text(&kubectl.output(&["get", "jobrecords"]));
        if listed.contains("later") { Err(listed) } else { Ok(()) }
    });
    assert_eq!(read_output(&kubectl, "earlier"), "kept\n");
}
