//! Tests Python `kubernetes`, kopf, `@kubernetes/client-node` and kube-rs against a real server
//! with real containers.
//!
//! The first three use self-checking scripts in `tests/control_plane/clients/`. `scripts/clients`
//! installs their libraries.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api, Client,
    api::{
        DeleteParams, EvictParams, ListParams, LogParams, Patch, PatchParams, PostParams,
        WatchEvent, WatchParams,
    },
};
use libtest_mimic::{Failed, Trial};
use piecework_fixture::{
    Kubectl, Server, etcd_certificates::write_certificates, import_busybox, newest_kubectl,
    repository,
};
use piecework_harness::{Requirement, guard};
use serde_json::json;

pub const LIBRARIES: Requirement =
    Requirement::Tool("the client libraries (scripts/clients)", || {
        install_dir().join("installed").exists()
    });

pub fn list_trials() -> Vec<Trial> {
    vec![
        guard(
            Trial::test("control_plane::clients::python kubernetes", check_python_client),
            &[Requirement::Root, LIBRARIES],
        ),
        guard(
            Trial::test("control_plane::clients::node client-node", check_node_client),
            &[Requirement::Root, LIBRARIES],
        ),
        guard(
            Trial::test("control_plane::clients::python kopf", check_kopf_operator),
            &[Requirement::Root, LIBRARIES],
        ),
        guard(
            Trial::test("control_plane::clients::rust kube", check_rust_client),
            &[Requirement::Root],
        ),
    ]
}

fn install_dir() -> PathBuf {
    repository().join("target/clients")
}

/// Returns a command for the Python that has the client libraries.
pub fn python() -> Command {
    Command::new(install_dir().join("venv/bin/python"))
}

fn script_path(name: &str) -> PathBuf {
    repository().join("tests/control_plane/clients").join(name)
}

/// A client process with piped stdio, killed on drop.
struct ClientProcess(Child);

impl ClientProcess {
    fn start(command: &mut Command) -> Self {
        ClientProcess(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    }

    /// Checks that the client prints `ok NAME` for each name and exits successfully.
    fn finish(mut self, lines: impl Iterator<Item = String>, names: &[&str]) -> Result<(), Failed> {
        let actual: Vec<String> = lines.collect();
        let mut errors = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut errors)?;
        let expected: Vec<String> = names.iter().map(|name| format!("ok {name}")).collect();
        if self.0.wait()?.success() && actual == expected {
            Ok(())
        } else {
            Err(format!("{actual:?} instead of {expected:?}\n{errors}").into())
        }
    }

    fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.0.stdout.take().unwrap()).lines().map_while(Result::ok)
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn check_python_client() -> Result<(), Failed> {
    let mut server = Server::start();
    Kubectl::new(&newest_kubectl(), &server, "python");
    let mut client = ClientProcess::start(
        python().arg(script_path("python_client.py")).arg(server.kubeconfig()).arg("python"),
    );
    let lines = client.lines();
    client.finish(
        lines,
        &[
            "typed_jobs",
            "errors",
            "watches",
            "logs",
            "streams",
            "attached",
            "manifests",
            "pod_metrics",
        ],
    )?;
    server.stop();
    Ok(())
}

fn check_kopf_operator() -> Result<(), Failed> {
    let mut server = Server::start();
    let certificates = tempfile::tempdir()?;
    write_certificates(certificates.path(), &["127.0.0.1"]);
    let mut client = ClientProcess::start(
        python()
            .arg(script_path("kopf_operator.py"))
            .arg(certificates.path())
            .env("KUBECONFIG", server.kubeconfig()),
    );
    let lines = client.lines();
    client.finish(lines, &["validation", "mutation", "job", "deletion"])?;
    server.stop();
    Ok(())
}

/// Runs the Node client, and restarts the server on the same port while its informer is running.
fn check_node_client() -> Result<(), Failed> {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir()?;
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &[]);
    Kubectl::new(&newest_kubectl(), &server, "node");
    // Node resolves modules relative to the script.
    let copy = install_dir().join("node_client.mjs");
    fs::copy(script_path("node_client.mjs"), &copy)?;
    let mut client =
        ClientProcess::start(Command::new("node").arg(copy).arg(server.kubeconfig()).arg("node"));
    let mut stdin = client.0.stdin.take().unwrap();
    let mut lines = client.lines();
    let before: Vec<String> = lines.by_ref().take_while(|line| line != "restart").collect();
    if before == ["ok objects", "ok streams"] {
        let address = server.url.trim_start_matches("https://").to_owned();
        server.kill();
        server = Server::start_at(&data, &address, &[]);
        // If the client has already exited, `finish` reports why.
        let _ = stdin.write_all(b"go\n");
    }
    client.finish(before.into_iter().chain(lines), &["objects", "streams", "informer"])?;
    server.stop();
    Ok(())
}

fn check_rust_client() -> Result<(), Failed> {
    let mut server = Server::start();
    Kubectl::new(&newest_kubectl(), &server, "rust");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(check_typed_api(&server.kubeconfig())).map_err(|error| error.to_string())?;
    server.stop();
    Ok(())
}

fn job(script: &str) -> Result<Job, serde_json::Error> {
    let pod = json!({
        "restartPolicy": "Never",
        "containers": [{"name": "main", "image": "busybox", "command": ["sh", "-c", script]}],
    });
    serde_json::from_value(
        json!({"metadata": {"name": "typed"}, "spec": {"template": {"spec": pod}}}),
    )
}

async fn check_typed_api(kubeconfig: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let kubeconfig = kube::config::Kubeconfig::read_from(kubeconfig)?;
    let client = Client::try_from(
        kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await?,
    )?;
    let (jobs, pods): (Api<Job>, Api<Pod>) =
        (Api::namespaced(client.clone(), "rust"), Api::namespaced(client, "rust"));
    let created = jobs.create(&PostParams::default(), &job("echo from the pod")?).await?;
    assert_eq!(created.spec.as_ref().and_then(|spec| spec.completions), Some(1));
    // Watch until the Pod has succeeded.
    let mut events = pods
        .watch(&WatchParams::default().labels("job-name=typed").timeout(60), "0")
        .await?
        .boxed();
    let name = loop {
        match events.try_next().await?.ok_or("the watch ended")? {
            WatchEvent::Added(pod) | WatchEvent::Modified(pod) => {
                if pod.status.as_ref().and_then(|status| status.phase.as_deref())
                    == Some("Succeeded")
                {
                    break pod.metadata.name.ok_or("no name")?;
                }
            }
            WatchEvent::Bookmark(_) => {}
            other => return Err(format!("{other:?}").into()),
        }
    };
    assert_eq!(pods.logs(&name, &LogParams::default()).await?, "from the pod\n");
    let apply_configuration = |parallelism: i32| {
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "typed"},
            "spec": {"parallelism": parallelism},
        })
    };
    let applied = jobs
        .patch("typed", &PatchParams::apply("first").force(), &Patch::Apply(apply_configuration(2)))
        .await?;
    assert_eq!(applied.spec.and_then(|spec| spec.parallelism), Some(2));
    let conflict = jobs
        .patch("typed", &PatchParams::apply("second"), &Patch::Apply(apply_configuration(3)))
        .await
        .err()
        .map(|error| error.to_string());
    assert!(
        conflict
            .as_ref()
            .is_some_and(|text| text.contains("conflict with \"first\"")
                && text.contains(".spec.parallelism")),
        "{conflict:?}"
    );
    let merged = jobs
        .patch(
            "typed",
            &PatchParams::default(),
            &Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}})),
        )
        .await?;
    assert_eq!(
        merged.metadata.labels.and_then(|labels| labels.get("a").cloned()).as_deref(),
        Some("b")
    );
    let listed = jobs.list_metadata(&ListParams::default().labels("a=b").limit(1)).await?;
    assert_eq!(listed.items.len(), 1);
    assert!(jobs.get_opt("nothing").await?.is_none());
    jobs.delete("typed", &DeleteParams::background()).await?;
    let mut events = jobs
        .watch(
            &WatchParams::default().timeout(60),
            &listed.metadata.resource_version.ok_or("no version")?,
        )
        .await?
        .boxed();
    while !matches!(events.try_next().await?.ok_or("the watch ended")?, WatchEvent::Deleted(_)) {}
    check_eviction(&pods).await
}

/// Evicts a running Pod and checks that it is deleted with a DisruptionTarget condition.
async fn check_eviction(pods: &Api<Pod>) -> Result<(), Box<dyn std::error::Error>> {
    let container = json!({"name": "main", "image": "busybox", "command": ["sleep", "1000"]});
    let pod = serde_json::from_value(json!({
        "metadata": {"name": "evicted"},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]},
    }))?;
    pods.create(&PostParams::default(), &pod).await?;
    let mut events = pods
        .watch(&WatchParams::default().fields("metadata.name=evicted").timeout(60), "0")
        .await?
        .boxed();
    let mut eviction_requested = false;
    loop {
        match events.try_next().await?.ok_or("the watch ended")? {
            WatchEvent::Added(pod) | WatchEvent::Modified(pod) => {
                let running = pod.status.as_ref().and_then(|status| status.phase.as_deref())
                    == Some("Running");
                if running && !eviction_requested {
                    eviction_requested = true;
                    pods.evict("evicted", &EvictParams::default()).await?;
                }
            }
            WatchEvent::Deleted(pod) => {
                let conditions =
                    pod.status.and_then(|status| status.conditions).unwrap_or_default();
                let target = conditions
                    .iter()
                    .find(|condition| condition.type_ == "DisruptionTarget")
                    .ok_or("no reason")?;
                assert!(
                    eviction_requested && target.reason.as_deref() == Some("EvictionByEvictionAPI"),
                    "{target:?}"
                );
                return Ok(());
            }
            WatchEvent::Bookmark(_) => {}
            other => return Err(format!("{other:?}").into()),
        }
    }
}
