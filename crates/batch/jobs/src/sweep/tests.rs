//! Plans reruns and divides items against a server that has Jobs, but no history.

use std::sync::Arc;

use axum::http::{StatusCode, Uri};
use k8s_openapi::api::batch::v1::Job;
use parking_lot::Mutex;
use piecework_batch_api::{
    history::{GROUP, JobOutcome},
    items::{ItemIndexes, Parameters},
    transfer::BUCKET_ANNOTATION,
};
use piecework_client::untyped::{ApiClient, Silent};
use serde_json::{Value, json};

use super::{ItemList, ItemSelection, Sweep};
use crate::{
    names::find_sweep,
    object::{
        access::{find_annotation, job_spec, set_annotation},
        requests::decode,
    },
    submit::rerun::{RerunSpec, plan},
};

const UID: &str = "11111111-1111-1111-1111-111111111111";

struct Server {
    client: ApiClient,
    jobs: Arc<Mutex<Vec<Value>>>,
}

impl Server {
    /// Serves the failed Job `a`. The API group `group` is announced, but its requests fail.
    fn start(group: &'static str, spec: &Value, status: Value) -> Self {
        let jobs = Arc::new(Mutex::new(Vec::<Value>::new()));
        let stored = jobs.clone();
        let router: axum::Router = axum::Router::new().fallback(move |uri: Uri| async move {
            let mut jobs = stored.lock().clone();
            if uri.to_string().contains("labelSelector") {
                jobs.retain(|job| job["metadata"]["labels"].is_object());
            }
            let body = match uri.path().rsplit('/').next().unwrap() {
                "apis" => Some(json!({"groups": [{"name": group}]})),
                "jobs" => Some(json!({
                    "apiVersion": "batch/v1", "kind": "JobList", "metadata": {}, "items": jobs,
                })),
                name => jobs.into_iter().find(|job| job["metadata"]["name"] == name),
            };
            let missing = json!({"kind": "Status", "reason": "NotFound", "code": 404});
            let code = body.as_ref().map_or(StatusCode::NOT_FOUND, |_| StatusCode::OK);
            (code, body.unwrap_or(missing).to_string())
        });
        let client = ApiClient::new(kube::Client::new(router, "default"), Silent);
        let server = Self { client, jobs };
        let annotations = json!({"piecework.dev/after-success": "b"});
        let metadata = json!({"name": "a", "uid": UID, "annotations": annotations});
        server.finish(json!({"metadata": metadata, "spec": spec}), "Failed", status);
        server
    }

    /// Has six items, of which 1 and 4 have failed and 5 has not started.
    fn start_indexed() -> Self {
        let spec = json!({"completionMode": "Indexed", "completions": 6, "template": {}});
        let status = json!({"succeeded": 3, "completedIndexes": "0,2-3", "failedIndexes": "1,4"});
        Self::start("other", &spec, status)
    }

    fn finish(&self, mut job: Value, condition: &str, status: Value) {
        job["status"] = status;
        job["status"]["conditions"] = json!([{"type": condition, "status": "True"}]);
        self.jobs.lock().push(job);
    }

    async fn find(&self) -> Sweep {
        find_sweep(&self.client, "default", "a").await.unwrap()
    }

    /// Adds a rerun whose first `succeeded` completions succeed.
    async fn rerun(&self, selection: ItemSelection, succeeded: u32) -> Option<Job> {
        let spec = RerunSpec { selection, changes: Default::default() };
        let sweep = self.find().await;
        let mut manifest =
            plan(&sweep, &spec, &[], &Default::default()).await.unwrap()?.encode().unwrap();
        manifest["metadata"]["uid"] =
            format!("{}{:012}", &UID[..24], self.jobs.lock().len()).into();
        let completed = ItemIndexes::from_count(succeeded).to_string();
        let is_complete = manifest["spec"]["completions"] == succeeded;
        let status = json!({"succeeded": succeeded, "completedIndexes": completed});
        self.finish(manifest.clone(), if is_complete { "Complete" } else { "Failed" }, status);
        Some(decode(&manifest).unwrap())
    }

    async fn list_shares(&self) -> Vec<Vec<u32>> {
        let (_, parts) = self.find().await.read_parts().await.unwrap();
        parts.iter().map(|part| part.indexes.iter().collect()).collect()
    }
}

#[tokio::test]
async fn reruns_add_up_to_one_total_and_keep_their_dependencies() {
    let server = Server::start_indexed();
    server.rerun(ItemSelection::Indexes("1".parse().unwrap()), 1).await;
    let status = server.find().await.status();
    assert_eq!((status.outcome, status.succeeded, status.failed), (JobOutcome::Failed, 4, 1));
    let job = server.rerun(ItemSelection::Unsuccessful, 2).await.unwrap();
    assert_eq!(job.metadata.name.as_deref(), Some("a-rerun-2"));
    assert_eq!(find_annotation(&job, "piecework.dev/after-success"), Some("b"));
    let status = server.find().await.status();
    assert_eq!(
        (status.outcome, status.succeeded, status.items),
        (JobOutcome::Complete, 6, Some(6))
    );
    assert_eq!(server.list_shares().await, [vec![4, 5], vec![1], vec![0, 2, 3]]);
    assert!(server.rerun(ItemSelection::Unsuccessful, 0).await.is_none());
}

#[tokio::test]
async fn superseded_results_stay_hidden_when_a_job_is_deleted() {
    let server = Server::start_indexed();
    server.rerun(ItemSelection::All, 2).await;
    server.rerun(ItemSelection::Unsuccessful, 4).await;
    assert_eq!(server.list_shares().await, [vec![2, 3, 4, 5], vec![0, 1]]);
    server.jobs.lock().remove(1);
    assert_eq!(server.list_shares().await, [vec![2, 3, 4, 5]]);
    server.jobs.lock().remove(0);
    assert_eq!(server.find().await.status().items, Some(6));
}

#[tokio::test]
async fn the_items_of_a_forgotten_job_run_again_only_if_they_were_in_a_bucket() {
    for (has_bucket, expected) in [(false, 0), (true, 3)] {
        let server = Server::start_indexed();
        server.rerun(ItemSelection::Unsuccessful, 3).await;
        let mut job = decode(&server.jobs.lock().remove(0)).unwrap();
        let mut sweep = server.find().await;
        if has_bucket {
            set_annotation(&mut sweep.newest.job, BUCKET_ANNOTATION, "s3://lab");
        }
        let mut items = ItemList::from_job(&job, 0);
        sweep.select(&mut job, &mut items, &ItemSelection::Unsuccessful).await.unwrap();
        assert_eq!(job_spec(&job).completions, Some(expected));
    }
}

#[tokio::test]
async fn a_job_without_indexes_reruns_its_missing_completions() {
    let spec = json!({"completions": 5, "template": {}});
    let server = Server::start("other", &spec, json!({"succeeded": 2}));
    for (selection, succeeded, expected) in [
        (ItemSelection::Unsuccessful, 1, Some(3)),
        (ItemSelection::Unsuccessful, 2, Some(2)),
        (ItemSelection::Unsuccessful, 0, None),
        (ItemSelection::All, 0, Some(5)),
    ] {
        let job = server.rerun(selection, succeeded).await;
        assert_eq!(job.and_then(|job| job_spec(&job).completions), expected);
    }
}

#[tokio::test]
async fn an_undecodable_job_does_not_affect_a_lookup_by_uid() {
    let server = Server::start_indexed();
    server.jobs.lock().push(json!({"metadata": {"name": "b", "uid": "4", "generation": "many"}}));
    assert_eq!(Sweep::find(&server.client, "default", UID).await.unwrap().name(), "a");
}

#[tokio::test]
async fn unreadable_records_of_reruns_are_an_error() {
    let server = Server::start(GROUP, &json!({"template": {}}), json!({}));
    assert!(Sweep::find(&server.client, "default", "a").await.is_err());
    assert!(Sweep::find_existing(&server.client, "default", "a").await.is_ok());
}

#[test]
fn repeated_values_pair_in_order_however_they_are_encoded() {
    let build = |lines: &[&str]| ItemList {
        number: 0,
        indexes: ItemIndexes::from_count(lines.len() as u32),
        parameters: Parameters::parse(r#"["input"]"#).unwrap(),
        lines: lines.iter().map(|line| (*line).to_owned()).collect(),
    };
    let earlier = build(&[r#"["a"]"#, r#"["b"]"#, r#"["a"]"#]);
    let current = build(&["c", "a", "a", "b", "a"]);
    assert_eq!(current.pair_with(&earlier), [(1, 0), (2, 2), (3, 1)]);
}
