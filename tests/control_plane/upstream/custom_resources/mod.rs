//! Compares custom resources and webhooks with upstream's, by raw requests and through tools.

use std::{path::Path, process::Command};

use libtest_mimic::Trial;
use piecework_fixture::{
    Server,
    etcd::Etcd,
    etcd_certificates::write_certificates,
    kubernetes::{Kubernetes, program},
    repository, text,
};
use piecework_harness::guard;

use crate::control_plane::clients::{LIBRARIES, python};

/// kube-apiserver first tries a write on its cached copy of the object. If that is stale, webhooks
/// get an extra review (`findings/webhook-reviews-stale-object.sh`). Helm's wait also starts from
/// the cache, and could miss that an object is no longer ready.
const UNCACHED: &[[&str; 2]] = &[["--watch-cache", "false"]];

/// Returns the trials, each with its own pair of servers.
pub fn trials() -> [Trial; 2] {
    let trial = |name: &str, compare: fn(&Path, &Path)| {
        Trial::test(format!("control_plane::upstream::custom_resources::{name}"), move || {
            let upstream = Kubernetes::with_api_server_flags(Etcd::start(1, None), UNCACHED);
            let directory = tempfile::tempdir()?;
            let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
            compare(&upstream.kubeconfig(), &server.kubeconfig());
            Ok(())
        })
    };
    [
        guard(trial("responses and reviews match upstream", compare_cases), &[LIBRARIES]),
        trial("Helm and kubectl behave as on upstream", compare_tools),
    ]
}

fn compare_cases(upstream: &Path, ours: &Path) {
    let certificates = tempfile::tempdir().unwrap();
    write_certificates(certificates.path(), &["127.0.0.1"]);
    let cases = ["definitions.yaml", "rules.yaml", "schemas.yaml", "webhooks.yaml"];
    run(python().arg("compare.py").args([upstream, ours, certificates.path()]).args(cases));
}

fn compare_tools(upstream: &Path, ours: &Path) {
    // Upstream publishes a definition in the background. piecework must do so with the write.
    let [expected, actual] = [(upstream, "120"), (ours, "0")].map(|(kubeconfig, lag_seconds)| {
        let home = tempfile::tempdir().unwrap();
        run(Command::new("bash")
            .args(["tools.sh", lag_seconds])
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", program("").display()))
            .env("HOME", home.path())
            .env("KUBECONFIG", kubeconfig))
    });
    assert!(actual == expected, "upstream:\n{expected}\nhere:\n{actual}");
}

/// Runs a command in this module's directory, asserts success and returns stdout.
fn run(command: &mut Command) -> String {
    let directory = repository().join("tests/control_plane/upstream/custom_resources");
    let output = command.current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}
