//! Tests the commands against an in-process API server with an embedded store.
//!
//! No containers run. The tests simulate the controllers and the node agent.
#![allow(clippy::unwrap_used)]

mod custom_resources;
mod job_commands;
mod objects;
mod run;
mod wait;

use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{Router, extract::Path, response::IntoResponse, routing::get};
use clap::Parser;
use parking_lot::Mutex;
use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
use piecework_client::{clock::SystemClock, untyped::ApiClient};
use piecework_jobs::{limits::MAX_LOG_LINE_BYTES, names};
use piecework_store::{EmbeddedOptions, EmbeddedStore, Store};
use serde_json::{Value, json};

use crate::{Context, Lookup, Verb, terminal::Terminal};

/// A writer that captures output.
#[derive(Clone, Default)]
pub struct Buffer(Arc<Mutex<Vec<u8>>>, Arc<tokio::sync::Notify>);

impl Buffer {
    /// Returns the captured output and clears the buffer.
    pub fn take(&self) -> String {
        String::from_utf8(std::mem::take(&mut *self.0.lock())).unwrap()
    }
}

impl Buffer {
    /// Waits for the next write.
    pub async fn wait_for_write(&self) {
        self.1.notified().await;
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        self.1.notify_one();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The name of a Pod whose log is a single line longer than `MAX_LOG_LINE_BYTES`.
pub const LONG_LINE_POD: &str = "long";

/// The name of a Pod whose log has lost lines.
pub const GAP_POD: &str = "gap";

/// The name of a Job that is malformed in lists that select it.
pub const MALFORMED_JOB: &str = "malformed";

/// The name of an object whose first patch finds the server unavailable.
pub const INTERRUPTED_OBJECT: &str = "interrupted";

fn build_malformed_list() -> Value {
    let metadata = json!({"resourceVersion": "1"});
    let job = json!({"metadata": {"name": MALFORMED_JOB}, "status": {"active": "many"}});
    json!({"apiVersion": "batch/v1", "kind": "JobList", "metadata": metadata, "items": [job]})
}

/// Returns the log of `LONG_LINE_POD`.
pub fn long_line() -> String {
    "0123456789".repeat(MAX_LOG_LINE_BYTES / 4) + "\n"
}

#[derive(Parser)]
struct Command {
    #[command(subcommand)]
    verb: Verb,
}

/// An in-process API server, and a command context whose output is captured.
pub struct TestServer {
    pub context: Context,
    pub out: Buffer,
    pub err: Buffer,
    /// Direct API access for simulating other components.
    pub client: ApiClient,
    directory: tempfile::TempDir,
    /// The number of watches opened so far.
    watches: tokio::sync::watch::Sender<usize>,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: u8,
    pub out: String,
    pub err: String,
}

/// Serves a fake log that echoes the Pod name and query, or one long line.
async fn serve_log(
    Path((_, pod)): Path<(String, String)>,
    axum::extract::RawQuery(query): axum::extract::RawQuery,
) -> String {
    if pod == GAP_POD {
        return format!("1970-01-01T00:00:00Z stderr F {}\n", piecework_api::pod::LOG_GAP);
    }
    if pod == LONG_LINE_POD {
        return long_line();
    }
    format!("first line of {pod}\nquery {}\n", query.unwrap_or_default())
}

impl TestServer {
    pub async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store =
            EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default())
                .unwrap();
        let pki = Pki::open(directory.path()).unwrap();
        let options = Options {
            store: store as Arc<dyn Store>,
            advertise: "127.0.0.1:6443".into(),
            kubelet_client: pki
                .build_client_config("system:apiserver", &["system:masters"])
                .unwrap(),
            token_key: pki.load_token_key().unwrap(),
        };
        let api = ApiServer::new(options).await.unwrap();
        let admin = api.in_process_router(Identity::new("admin", &["system:masters"]));
        // There is no node, so serve fake logs.
        let router: Router = Router::new()
            .route("/api/v1/namespaces/{namespace}/pods/{pod}/log", get(serve_log))
            .fallback_service(admin);
        let watches = tokio::sync::watch::Sender::new(0);
        let opened = watches.clone();
        let was_interrupted = Arc::new(AtomicBool::new(false));
        let router = router.layer(axum::middleware::from_fn(
            move |request: axum::extract::Request, next: axum::middleware::Next| {
                let opened = opened.clone();
                let is_unavailable = request.method() == http::Method::PATCH
                    && request.uri().path().ends_with(INTERRUPTED_OBJECT)
                    && !was_interrupted.swap(true, Ordering::Relaxed);
                async move {
                    if is_unavailable {
                        return http::StatusCode::SERVICE_UNAVAILABLE.into_response();
                    }
                    let query = request.uri().query().unwrap_or_default();
                    if request.uri().path().ends_with("/jobs") && query.contains(MALFORMED_JOB) {
                        return build_malformed_list().to_string().into_response();
                    }
                    let is_watch = query.contains("watch=true");
                    let response = next.run(request).await;
                    if is_watch {
                        opened.send_modify(|count| *count += 1);
                    }
                    response
                }
            },
        ));
        let out = Buffer::default();
        let err = Buffer::default();
        let terminal = Terminal::new(out.clone(), err.clone());
        let kube_client = kube::Client::new(router, "default");
        let client = ApiClient::new(kube_client, terminal.clone());
        let context = Context {
            client: client.clone(),
            terminal,
            clock: Arc::new(SystemClock),
            is_run: false,
            runs: Vec::new(),
        };
        Self { context, out, err, client, directory, watches }
    }

    /// Runs a command line split at spaces.
    pub async fn run(&self, line: &str) -> CommandOutput {
        let command =
            Command::try_parse_from(std::iter::once("piecework").chain(line.split(' '))).unwrap();
        let mut verb = command.verb;
        // The command reports a bad manifest itself.
        let _ = verb.read_manifests(&self.context.terminal);
        let query = verb.build_job_query();
        let mut jobs = Vec::new();
        for reference in query.jobs.into_iter().filter(|_| !query.is_exact) {
            let namespace = reference.namespace.as_deref().unwrap_or("default");
            let result =
                names::resolve(&self.client, namespace, &reference.name, query.access).await;
            jobs.push(Lookup { reference, result });
        }
        let code = crate::run_with_context(&self.context, verb, jobs, None).await;
        CommandOutput { code, out: self.out.take(), err: self.err.take() }
    }

    /// Runs a command, asserts that it succeeds and returns stdout.
    pub async fn run_ok(&self, line: &str) -> String {
        let output = self.run(line).await;
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.out
    }

    /// Runs a command, and runs `action` once the command has opened a watch.
    pub async fn run_while(&self, line: &str, action: impl Future<Output = ()>) -> CommandOutput {
        let mut watches = self.watches.subscribe();
        let before = *watches.borrow();
        let act = async {
            watches.wait_for(|count| *count > before).await.unwrap();
            action.await;
        };
        tokio::join!(self.run(line), act).0
    }

    /// Writes a manifest file and returns its path.
    pub fn write_manifest(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Writes the example Job `pi` and returns its path.
    pub fn write_pi_manifest(&self) -> String {
        self.write_manifest("pi.yaml", include_str!("../../../../../examples/pi.yaml"))
    }

    /// Creates a Pod from the Job's template, as the Job controller would.
    pub async fn create_pod(&self, job: &Value, name: &str) -> Value {
        let template = &job["spec"]["template"];
        let owner = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "name": job["metadata"]["name"],
            "uid": job["metadata"]["uid"],
            "controller": true,
            "blockOwnerDeletion": true,
        });
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": name,
                "labels": template["metadata"]["labels"],
                "ownerReferences": [owner],
            },
            "spec": template["spec"],
        });
        self.client.post("/api/v1/namespaces/default/pods", &pod).await.unwrap()
    }

    /// Sets the Pod's phase and container state, as the node agent would.
    pub async fn set_pod_status(&self, name: &str, phase: &str, state: Value) {
        let status = json!({
            "status": {
                "phase": phase,
                "containerStatuses": [{
                    "name": "pi",
                    "image": "perl",
                    "imageID": "sha256:0",
                    "ready": false,
                    "restartCount": 0,
                    "state": state,
                }],
            },
        });
        self.client
            .merge_patch(&format!("/api/v1/namespaces/default/pods/{name}/status"), &status)
            .await
            .unwrap();
    }

    /// Sets the Job's status, as the Job controller would.
    pub async fn set_job_status(&self, name: &str, status: Value) {
        self.client
            .merge_patch(
                &format!("/apis/batch/v1/namespaces/default/jobs/{name}/status"),
                &json!({"status": status}),
            )
            .await
            .unwrap();
    }

    /// Status of a Job that completed with one Pod.
    pub fn completed_status() -> Value {
        let timestamp = "2026-01-01T00:00:00Z";
        json!({
            "startTime": timestamp,
            "completionTime": timestamp,
            "succeeded": 1,
            "ready": 0,
            "terminating": 0,
            "uncountedTerminatedPods": {},
            "conditions": [
                {
                    "type": "SuccessCriteriaMet",
                    "status": "True",
                    "reason": "CompletionsReached",
                    "lastProbeTime": timestamp,
                    "lastTransitionTime": timestamp,
                },
                {
                    "type": "Complete",
                    "status": "True",
                    "reason": "CompletionsReached",
                    "lastProbeTime": timestamp,
                    "lastTransitionTime": timestamp,
                }
            ],
        })
    }

    /// Status of a Job that failed.
    pub fn failed_status() -> Value {
        let timestamp = "2026-01-01T00:00:00Z";
        let condition = |kind: &str| {
            json!({
                "type": kind,
                "status": "True",
                "reason": "BackoffLimitExceeded",
                "message": "Job has reached the specified backoff limit",
                "lastProbeTime": timestamp,
                "lastTransitionTime": timestamp,
            })
        };
        json!({
            "startTime": timestamp,
            "failed": 1,
            "ready": 0,
            "terminating": 0,
            "uncountedTerminatedPods": {},
            "conditions": [condition("FailureTarget"), condition("Failed")],
        })
    }
}
