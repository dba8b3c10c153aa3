//! Makes Kubernetes and a bucket look like a piecework server with a history (ADR 0069).
//!
//! The adapter sits below a command's client. It answers the requests of the history API from a
//! [`Mirror`], and makes the Jobs in the cluster's responses count items. No reader knows more.

mod mirror;
mod status;

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use anyhow::Context;
use axum::{body::Body, extract::Query};
use futures::{AsyncBufReadExt, TryStreamExt};
use http::{Method, Request, Response, StatusCode, header::CONTENT_LENGTH};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    history::{GROUP, RESOURCE},
    transfer::{BUCKET_ANNOTATION, BUCKET_DISCOVERY_FIELD, find_bucket},
};
use piecework_client::untyped::{ApiClient, Failure, Silent};
use piecework_jobs::{
    content::{BUCKET_VARIABLE, parse_bucket_url},
    fields::encode,
    requests::decode,
    status::determine_outcome,
};
use piecework_telemetry::format_error_chain;
use serde_json::{Value, json};
use tokio::sync::{Mutex, OnceCell};
use tower::BoxError;

use self::mirror::Mirror;
use super::offline::serve_archive;

/// The pause before each listing of a running Job's records, because a bucket has no watch.
const POLL_PERIOD: Duration = Duration::from_millis(500);

type KubeRequest = Request<kube::client::Body>;
type Parameters = HashMap<String, String>;

struct Adapter {
    cluster: kube::Client,
    url: String,
    mirror: Mutex<Mirror>,
    /// The same server as `cluster`.
    api: ApiClient,
    /// Serves the mirror's archive.
    history: OnceCell<kube::Client>,
}

/// Adds the adapter to `cluster` if [`BUCKET_VARIABLE`] is set. It leaves a piecework server alone.
pub fn adapt(cluster: kube::Client) -> anyhow::Result<kube::Client> {
    let variable = std::env::var(BUCKET_VARIABLE).unwrap_or_default();
    let Some(url) = parse_bucket_url(&variable) else { return Ok(cluster) };
    let namespace = cluster.default_namespace().to_owned();
    let mirror =
        Mirror::new(ApiClient::new(cluster.clone(), Silent), url).context(BUCKET_VARIABLE)?;
    let adapter = Arc::new(Adapter {
        api: ApiClient::new(cluster.clone(), Silent),
        cluster,
        url: url.into(),
        mirror: Mutex::new(mirror),
        history: OnceCell::new(),
    });
    let service = tower::service_fn(move |request| adapter.clone().route(request));
    Ok(kube::Client::new(service, namespace))
}

impl Adapter {
    async fn route(self: Arc<Self>, request: KubeRequest) -> Result<Response<Body>, BoxError> {
        let uri = request.uri().clone();
        let segments = Vec::from_iter(uri.path().split('/').skip(1));
        let (group, namespace, rest) = match &segments[..] {
            ["apis"] => ("", None, &[][..]),
            ["apis", group, _, "namespaces", name, rest @ ..] => (*group, Some(*name), rest),
            ["apis", group, _, rest @ ..] => (*group, None, rest),
            _ => return send(&self.cluster, request).await,
        };
        let Query(query) = Query::<Parameters>::try_from_uri(&uri)?;
        match (group, rest) {
            ("", _) if self.is_kubernetes().await? => {
                let (parts, mut groups) = read_json(send(&self.cluster, request).await?).await?;
                groups[BUCKET_DISCOVERY_FIELD] = self.url.clone().into();
                Ok(Response::from_parts(parts, groups.to_string().into()))
            }
            ("batch", ["jobs"] | ["jobs", _]) if self.is_kubernetes().await? => {
                self.forward_jobs(request, &query).await
            }
            (GROUP, [RESOURCE, rest @ ..]) if self.is_kubernetes().await? => {
                let result = self.serve_history(request, namespace, rest, &query).await;
                Ok(result.unwrap_or_else(|error| self.describe_error(&error)))
            }
            _ => send(&self.cluster, request).await,
        }
    }

    async fn is_kubernetes(&self) -> Result<bool, Failure> {
        Ok(!self.api.is_piecework().await?)
    }

    async fn forward_jobs(
        self: Arc<Self>,
        request: KubeRequest,
        query: &Parameters,
    ) -> Result<Response<Body>, BoxError> {
        let response = send(&self.cluster, request).await?;
        if !response.status().is_success() || query.contains_key("dryRun") {
            return Ok(response);
        }
        // Reading the records of all Jobs would make a plain list slow.
        let is_selective =
            ["fieldSelector", "labelSelector"].iter().any(|key| query.contains_key(*key));
        if query.contains_key("watch") {
            let (parts, body) = response.into_parts();
            let lines = body.into_data_stream().map_err(io::Error::other).into_async_read().lines();
            let events = lines.and_then(move |line| {
                let adapter = self.clone();
                async move {
                    let mut event: Value = serde_json::from_str(&line)?;
                    adapter.translate(&mut event["object"], is_selective).await;
                    Ok(format!("{event}\n"))
                }
            });
            return Ok(Response::from_parts(parts, Body::from_stream(events)));
        }
        let (parts, mut object) = read_json(response).await?;
        if let Some(Value::Array(jobs)) = object.get_mut("items") {
            for job in jobs {
                self.translate(job, is_selective).await;
            }
        } else if let Some(job) = self.translate(&mut object, true).await
            && parts.status == StatusCode::CREATED
        {
            self.mirror.lock().await.save_and_link(&job).await;
        }
        Ok(Response::from_parts(parts, object.to_string().into()))
    }

    /// Makes a Job count items, and returns it if its records are in this bucket. With
    /// `may_read_records`, those decide the outcome of a finished Job.
    async fn translate(&self, manifest: &mut Value, may_read_records: bool) -> Option<Job> {
        manifest["metadata"]["annotations"].get(BUCKET_ANNOTATION)?;
        let mut job: Job = decode(manifest).ok()?;
        status::expand_batches(&mut job);
        let is_own = find_bucket(&job) == Some(&self.url);
        // A Job stays controllable without its bucket. Readers of results report that failure.
        if is_own
            && may_read_records
            && determine_outcome(&job).is_some()
            && let Ok(decided) = self.mirror.lock().await.read_attempts(job.clone(), true).await
        {
            job = decided;
        }
        let mut encoded = encode(&job).ok()?;
        manifest["spec"]["completions"] = encoded["spec"]["completions"].take();
        manifest["status"] = encoded["status"].take();
        is_own.then_some(job)
    }

    /// `path` follows the resource's name.
    async fn serve_history(
        &self,
        mut request: KubeRequest,
        namespace: Option<&str>,
        path: &[&str],
        query: &Parameters,
    ) -> anyhow::Result<Response<Body>> {
        if request.method() != Method::GET {
            let message = format!("only a lifecycle rule removes records from {}", self.url);
            return Ok(build_failure(StatusCode::METHOD_NOT_ALLOWED, &message));
        }
        if query.contains_key("wait") {
            tokio::time::sleep(POLL_PERIOD).await;
            *request.uri_mut() =
                request.uri().to_string().replace("wait=true", "wait=false").parse()?;
        }
        // The lock also keeps the response from showing a Job's end before its attempts.
        let mut mirror = self.mirror.lock().await;
        if let (Some(namespace), [reference, subresource @ ..]) = (namespace, path) {
            let job = mirror.read_job(namespace, reference).await?;
            if let (Some(job), ["inputs"], Some(number)) = (job, subresource, query.get("chunk"))
                && let Some(json) = mirror.read_chunk(&job, number.parse()?).await?
            {
                return Ok(Response::new(json.into()));
            }
        } else {
            let fields = query.get("fieldSelector").into_iter().flat_map(|all| all.split(','));
            let terms: HashMap<_, _> = fields.filter_map(|term| term.split_once('=')).collect();
            let find = |field: &str| terms.get(field).copied();
            let reference = find("metadata.name").or(find("rerunOf"));
            mirror.list_jobs(namespace, reference, find("cronJob")).await?;
        }
        let archive = mirror.archive.clone();
        let history = self.history.get_or_try_init(|| serve_archive(archive)).await?;
        Ok(history.send(request).await?.map(Body::new))
    }

    /// Readers wait for an outage to end. They would take a 403 or 404 for an empty history.
    fn describe_error(&self, error: &anyhow::Error) -> Response<Body> {
        let is_outage = error.downcast_ref().is_some_and(piecework_content::Error::is_transient)
            || error.downcast_ref().is_some_and(Failure::is_retryable);
        let code =
            if is_outage { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_REQUEST };
        let advice = format!("check {BUCKET_VARIABLE} and the AWS_* variables");
        build_failure(
            code,
            &format!("cannot read the records in {}: {error:#}; {advice}", self.url),
        )
    }
}

async fn send(client: &kube::Client, request: KubeRequest) -> Result<Response<Body>, BoxError> {
    let response = client
        .send(request)
        .await
        .map_err(|error| format_error_chain(std::error::Error::source(&error).unwrap_or(&error)))?;
    Ok(response.map(Body::new))
}

/// Reads a response whose body is about to be replaced.
async fn read_json(response: Response<Body>) -> Result<(http::response::Parts, Value), BoxError> {
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(CONTENT_LENGTH);
    Ok((parts, serde_json::from_slice(&axum::body::to_bytes(body, usize::MAX).await?)?))
}

fn build_failure(code: StatusCode, message: &str) -> Response<Body> {
    let reason = code.canonical_reason().unwrap_or_default().replace(' ', "");
    let status = json!({
        "kind": "Status",
        "status": "Failure",
        "code": code.as_u16(),
        "reason": reason,
        "message": message,
    });
    let mut response = Response::new(status.to_string().into());
    *response.status_mut() = code;
    response
}
