//! A cluster with one command, which each of the three sources can read.
//!
//! It runs in memory, so that tests can pause time. Watches only ever expire, after which the
//! client lists again.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    io,
    sync::Arc,
    time::Duration,
};

use axum::{
    Json, Router,
    body::Body,
    extract::{Query, State},
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use parking_lot::Mutex;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, GROUP},
    items::{ItemChanges, ItemIndexes, ItemRow, ItemRules},
    transfer::BUCKET_ANNOTATION,
};
use piecework_client::untyped::{ApiClient, Silent};
use piecework_content::Bucket;
use piecework_logs::{Checksum, OFFSET_RECORD, RecordEncoder, Stream};
use serde_json::{Value, json};

use tokio::time::sleep;

use crate::{
    history::{
        HistoryClient,
        bucket::{
            BucketHistory,
            records::{Record, RecordLog},
        },
    },
    object::requests::decode,
    results::source::{JobSource, Patience},
};

const BUCKET_URL: &str = "s3://bucket";
/// Less than a frame.
const STORED_PIECE_BYTES: usize = 20;
/// How often the fake looks for changes.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Server,
    Bucket,
    Pods,
}

pub const KINDS: [Kind; 3] = [Kind::Server, Kind::Bucket, Kind::Pods];

/// What happens to a request for output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The response fails after its first byte of output, or its first piece of stored output.
    Break,
    /// The response stops after that byte, and stays open.
    Silence,
    /// The response ends after that byte, as if it were whole.
    End,
    Refuse,
}

#[derive(Clone)]
struct FakePod {
    index: u32,
    /// Capital letters are stderr.
    output: String,
    exit_code: Option<i32>,
    is_removed: bool,
}

#[derive(Default)]
pub struct World {
    /// By name, which is a number.
    pods: BTreeMap<usize, FakePod>,
    /// The history of a server.
    pub records: Vec<AttemptEntry>,
    succeeded: Vec<u32>,
    failed: Vec<u32>,
    has_ended: bool,
    version: u64,
    pub faults: VecDeque<Fault>,
    /// Makes the server send output from its beginning, unless it is in a journal.
    pub is_old: bool,
    /// Makes every request fail.
    pub is_down: bool,
    pub has_failing_history: bool,
    pub is_manifest: bool,
    /// Makes every Pod show a sidecar that is still running, as an outdated watch event can.
    pub has_running_sidecars: bool,
}

#[derive(Clone)]
pub struct FakeCluster {
    pub kind: Kind,
    pub world: Arc<Mutex<World>>,
    bucket: Bucket,
}

impl FakeCluster {
    /// The Job has the items 0 to 2, and one retry for each.
    pub fn new(kind: Kind) -> Self {
        Self { kind, world: Arc::default(), bucket: Bucket::in_memory() }
    }

    pub fn connect(&self) -> ApiClient {
        let router = Router::new().fallback(serve).with_state(self.clone());
        ApiClient::new(kube::Client::new(router, "default"), Silent)
    }

    pub async fn open(&self, patience: Patience) -> JobSource {
        let client = self.connect();
        let history = match self.kind {
            Kind::Bucket => Some(HistoryClient::new(BucketHistory::new(
                self.connect(),
                BUCKET_URL,
                self.bucket.clone(),
            ))),
            _ => HistoryClient::discover(&client).await.unwrap(),
        };
        let is_active = !self.world.lock().has_ended;
        JobSource::open(&client, history.as_ref(), &self.build_job(), is_active, patience)
            .await
            .unwrap()
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut World) -> T) -> T {
        let mut world = self.world.lock();
        world.version += 1;
        change(&mut world)
    }

    /// Starts an attempt, and returns its Pod.
    pub fn start(&self, index: u32, output: &str) -> usize {
        self.change(|world| {
            let pod = FakePod { index, output: output.into(), exit_code: None, is_removed: false };
            world.pods.insert(world.pods.len(), pod);
            world.pods.len() - 1
        })
    }

    pub fn write(&self, pod: usize, output: &str) {
        self.change(|world| world.pods.get_mut(&pod).unwrap().output.push_str(output));
    }

    /// Records the attempt, and then shows its exit in the Pod's and the Job's status.
    pub async fn finish(&self, name: usize, exit_code: i32) {
        let pod = self.world.lock().pods[&name].clone();
        let frames = compress(&pod.output);
        let time = Timestamp::from_second(name as i64).unwrap();
        let attempt = Attempt {
            index: Some(pod.index),
            pod: name.to_string(),
            pod_uid: name.to_string(),
            container: "main".into(),
            created_at: time,
            started_at: Some(time),
            finished_at: time,
            exit_code: Some(exit_code),
            failed: exit_code != 0,
            output_bytes: frames.len() as u64,
            checksum: Some(encode(&pod.output).1.to_string()),
            ..Attempt::default()
        };
        let entry = AttemptEntry { attempt, inline_output: Some(BASE64_STANDARD.encode(frames)) };
        let record = Record { entry: entry.clone(), blobs: Vec::new() };
        let log = RecordLog::new(self.bucket.clone(), "uid", Some(pod.index));
        log.append(&[record]).await.unwrap();
        self.change(|world| {
            world.records.push(entry);
            world.pods.get_mut(&name).unwrap().exit_code = Some(exit_code);
            let attempts = world.pods.values().filter(|other| other.index == pod.index).count();
            match exit_code {
                0 => world.succeeded.push(pod.index),
                _ if attempts > 1 => world.failed.push(pod.index),
                _ => {}
            }
        });
    }

    pub async fn run(&self, index: u32, output: &str, exit_code: i32) -> usize {
        let pod = self.start(index, output);
        self.finish(pod, exit_code).await;
        pod
    }

    /// Counts a success that neither a Pod nor a record shows.
    pub fn count_success(&self, index: u32) {
        self.change(|world| world.succeeded.push(index));
    }

    pub fn remove(&self, pod: usize) {
        self.change(|world| world.pods.get_mut(&pod).unwrap().is_removed = true);
    }

    pub fn end(&self) {
        self.change(|world| world.has_ended = true);
    }

    pub fn build_job(&self) -> Job {
        let world = self.world.lock();
        let mut annotations = json!({"piecework.dev/command": (!world.is_manifest).to_string()});
        if self.kind == Kind::Bucket {
            annotations[BUCKET_ANNOTATION] = BUCKET_URL.into();
        }
        let format = |indexes: &[u32]| {
            let sorted = ItemIndexes::from_iter(indexes.iter().copied());
            Vec::from_iter(sorted.iter().map(|index| index.to_string())).join(",")
        };
        let outcome = if world.succeeded.len() == 3 { "Complete" } else { "Failed" };
        let condition = world.has_ended.then(|| json!({"type": outcome, "status": "True"}));
        let mut pod = json!({"restartPolicy": "Never", "containers": [{"name": "main"}]});
        if world.is_manifest {
            pod["initContainers"] = json!([{"name": "side", "restartPolicy": "Always"}]);
        }
        let job = json!({
            "metadata": {"namespace": "default", "name": "a", "uid": "uid", "annotations": annotations},
            "spec": {
                "completionMode": "Indexed",
                "completions": 3,
                "backoffLimitPerIndex": 1,
                "template": {"spec": pod},
            },
            "status": {
                "completedIndexes": format(&world.succeeded),
                "failedIndexes": format(&world.failed),
                "conditions": Vec::from_iter(condition),
            },
        });
        decode(&job).unwrap()
    }

    fn list_pods(&self) -> Vec<Value> {
        let has_running_sidecars = self.world.lock().has_running_sidecars;
        let build = |(name, pod): (&usize, &FakePod)| {
            let time = Timestamp::from_second(*name as i64).unwrap();
            let (phase, state) = match pod.exit_code {
                None => ("Running", json!({"running": {"startedAt": time}})),
                Some(code) => (
                    if code == 0 { "Succeeded" } else { "Failed" },
                    json!({"terminated": {"exitCode": code, "startedAt": time}}),
                ),
            };
            let mut pod = json!({
                "metadata": {
                    "name": name.to_string(),
                    "uid": name.to_string(),
                    "creationTimestamp": time,
                    "ownerReferences": [{"uid": "uid"}],
                    "annotations": {"batch.kubernetes.io/job-completion-index": pod.index.to_string()},
                },
                "spec": {"containers": [{"name": "main"}]},
                "status": {"phase": phase, "containerStatuses": [{"name": "main", "state": state}]},
            });
            if has_running_sidecars {
                let state = json!({"running": {"startedAt": time}});
                pod["spec"]["initContainers"] =
                    json!([{"name": "side", "restartPolicy": "Always"}]);
                pod["status"]["initContainerStatuses"] = json!([{"name": "side", "state": state}]);
                pod["status"]["phase"] = "Running".into();
            }
            pod
        };
        self.world.lock().pods.iter().filter(|(_, pod)| !pod.is_removed).map(build).collect()
    }

    async fn wait_for_change(&self, version: u64) {
        while self.world.lock().version == version {
            sleep(TICK).await;
        }
    }

    /// Like a server for large outputs, it puts none into the rows.
    fn build_rows(&self, indexes: impl IntoIterator<Item = u32>) -> (Vec<ItemRow>, ItemRules) {
        let job = self.build_job();
        let world = self.world.lock();
        let rules = ItemRules::new(job, !world.has_ended);
        let build = |index| {
            let own = world.records.iter().filter(|entry| entry.attempt.index == Some(index));
            rules.build_row(index, own.map(|entry| entry.attempt.clone().into()).collect())
        };
        (indexes.into_iter().map(build).collect(), rules)
    }

    async fn serve_items(&self, query: &HashMap<String, String>) -> Response {
        if let Some(indexes) = query.get("indexes") {
            let (rows, _) = self.build_rows(ItemIndexes::parse(indexes).unwrap().iter());
            return Json(json!({"items": rows})).into_response();
        }
        if query.contains_key("wait") {
            let change = self.wait_for_change(query["after"].parse().unwrap());
            let _ = tokio::time::timeout(Duration::from_secs(10), change).await;
        }
        // Repeating rows is allowed.
        let (mut items, rules) = self.build_rows(0..3);
        items.retain(|row| !row.attempts.is_empty());
        Json(ItemChanges {
            items,
            cursor: self.world.lock().version.to_string(),
            decided: rules.list_decided().to_string(),
            has_ended: !rules.is_active,
            ..ItemChanges::default()
        })
        .into_response()
    }

    /// Sends one byte of output at a time.
    fn serve_node_log(&self, name: usize, query: &HashMap<String, String>) -> Response {
        let mut offset = query.get("offset").map_or(0, |offset| offset.parse().unwrap());
        let mut header = "";
        if offset > 0 && !query["attempt"].contains('.') {
            match self.world.lock().is_old {
                true => offset = 0,
                false => header = OFFSET_RECORD,
            }
        }
        let follows = query.contains_key("follow");
        let pieces = stream::unfold((self.clone(), offset), move |(cluster, offset)| async move {
            loop {
                let pod = cluster.world.lock().pods[&name].clone();
                match pod.output.get(offset..=offset) {
                    Some(byte) if cluster.kind == Kind::Server => {
                        return Some((encode(byte).0, (cluster, offset + 1)));
                    }
                    Some(byte) => return Some((Vec::from(byte), (cluster, offset + 1))),
                    None if !follows || pod.exit_code.is_some() => return None,
                    None => sleep(TICK).await,
                }
            }
        });
        let pieces =
            pieces.map(move |piece| [Vec::from(std::mem::take(&mut header)), piece].concat());
        self.apply_fault(pieces.boxed())
    }

    fn serve_stored_log(&self, id: &str, headers: &HeaderMap) -> Response {
        let world = self.world.lock();
        let entry = world.records.iter().find(|entry| entry.attempt.id() == id).unwrap();
        let frames = BASE64_STANDARD.decode(entry.inline_output.as_ref().unwrap()).unwrap();
        let range = headers.get("range").filter(|_| !world.is_old);
        drop(world);
        let offset = range.map_or(0, |range| {
            range.to_str().unwrap().trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
        });
        let pieces =
            Vec::from_iter(frames[offset..].chunks(STORED_PIECE_BYTES).map(<[u8]>::to_vec));
        let mut response = self.apply_fault(stream::iter(pieces).boxed());
        if offset > 0 && response.status().is_success() {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        response
    }

    fn apply_fault(&self, pieces: stream::BoxStream<'static, Vec<u8>>) -> Response {
        let pieces = pieces.map(Ok);
        let body = match self.world.lock().faults.pop_front() {
            None => pieces.boxed(),
            Some(Fault::Break) => {
                pieces.take(1).chain(stream::iter([Err(io::Error::other("reset"))])).boxed()
            }
            Some(Fault::Silence) => pieces.take(1).chain(stream::pending()).boxed(),
            Some(Fault::End) => pieces.take(1).boxed(),
            Some(Fault::Refuse) => return refuse(StatusCode::SERVICE_UNAVAILABLE),
        };
        Body::from_stream(body).into_response()
    }
}

async fn serve(
    State(cluster): State<FakeCluster>,
    uri: Uri,
    headers: HeaderMap,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let path = Vec::from_iter(uri.path().split('/').skip(1));
    let version = cluster.world.lock().version;
    let has_failing_history = cluster.world.lock().has_failing_history && path.contains(&GROUP);
    if cluster.world.lock().is_down || has_failing_history {
        return refuse(StatusCode::SERVICE_UNAVAILABLE);
    }
    if query.contains_key("watch") {
        let version = query["resourceVersion"].parse().unwrap();
        let expiry = stream::once(async move {
            cluster.wait_for_change(version).await;
            let status = json!({"kind": "Status", "code": 410, "reason": "Expired"});
            io::Result::Ok(format!("{}\n", json!({"type": "ERROR", "object": status})))
        });
        return Body::from_stream(expiry).into_response();
    }
    let list = |kind: &str, api_version: &str, items: Vec<Value>| {
        let metadata = json!({"resourceVersion": version.to_string()});
        Json(json!({"kind": kind, "apiVersion": api_version, "metadata": metadata, "items": items}))
            .into_response()
    };
    let find_pod =
        |name: &str| cluster.list_pods().into_iter().find(|pod| pod["metadata"]["name"] == name);
    match path[..] {
        ["version"] if cluster.kind == Kind::Server => {
            Json(json!({"gitVersion": "v1.0.0+piecework"})).into_response()
        }
        ["version"] => Json(json!({"gitVersion": "v1.0.0"})).into_response(),
        ["apis"] => {
            let group =
                (cluster.kind == Kind::Server).then(|| json!({"name": GROUP, "versions": []}));
            Json(json!({"groups": Vec::from_iter(group)})).into_response()
        }
        [.., "jobs"] => list("JobList", "batch/v1", vec![json!(cluster.build_job())]),
        [.., "jobs", _] => Json(cluster.build_job()).into_response(),
        [.., "pods"] => list("PodList", "v1", cluster.list_pods()),
        [.., "pods", name] | [.., "pods", name, "log"] if find_pod(name).is_none() => {
            refuse(StatusCode::NOT_FOUND)
        }
        [.., "pods", name] => Json(find_pod(name)).into_response(),
        [.., "pods", name, "log"] => cluster.serve_node_log(name.parse().unwrap(), &query),
        [.., "items"] => cluster.serve_items(&query).await,
        [.., "log"] => cluster.serve_stored_log(&query["attempt"], &headers),
        _ => refuse(StatusCode::NOT_FOUND),
    }
}

fn refuse(code: StatusCode) -> Response {
    (code, Json(json!({"kind": "Status", "code": code.as_u16()}))).into_response()
}

/// Encodes output whose capital letters are stderr.
fn encode(text: &str) -> (Vec<u8>, Checksum) {
    let mut log = Vec::new();
    let mut checksum = Checksum::default();
    for byte in text.bytes() {
        let stream = if byte.is_ascii_uppercase() { Stream::Stderr } else { Stream::Stdout };
        RecordEncoder::default().encode(Timestamp::UNIX_EPOCH, stream, &[byte], &mut log);
        checksum.update(stream, &[byte]);
    }
    (log, checksum)
}

/// Returns one zstd frame for each byte, so that a part of the result can be decoded.
fn compress(text: &str) -> Vec<u8> {
    let frames = text.chars().map(|letter| zstd::encode_all(&*encode(&letter.to_string()).0, 1));
    frames.flat_map(Result::unwrap).collect()
}
