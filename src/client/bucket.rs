//! Connects a client of Kubernetes to the bucket that has the records of its commands (ADR 0069).
//!
//! Kubernetes counts batches and does not know the records. This layer makes the Jobs in its
//! responses count items, so that every command sees them as on a piecework server.

use std::{collections::HashMap, io, sync::Arc};

use anyhow::Context;
use axum::{body::Body, extract::Query};
use futures::{AsyncBufReadExt, FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use http::{Request, Response, StatusCode, header::CONTENT_LENGTH};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::transfer::BUCKET_ANNOTATION;
use piecework_cli::{ServerFlags, terminal::Terminal};
use piecework_client::untyped::{ApiClient, describe_request_error, limits::READ_TIMEOUT};
use piecework_content::Bucket;
use piecework_jobs::{
    history::{
        bucket::BucketHistory,
        content::{BUCKET_VARIABLE, parse_bucket_url},
    },
    object::{fields::encode, requests::decode},
};
use serde_json::Value;
use tower::BoxError;

type KubeRequest = Request<kube::client::Body>;

/// Adds the layer to `cluster` if [`BUCKET_VARIABLE`] is set. It leaves a piecework server alone.
pub fn adapt(cluster: kube::Client, flags: &ServerFlags) -> anyhow::Result<kube::Client> {
    let variable = std::env::var(BUCKET_VARIABLE).unwrap_or_default();
    let Some(url) = parse_bucket_url(&variable) else { return Ok(cluster) };
    let namespace = cluster.default_namespace().to_owned();
    let cluster =
        ApiClient::new(cluster, Terminal::standard()).with_server_arguments(flags.to_arguments());
    let bucket = Bucket::open(url).context(BUCKET_VARIABLE)?;
    let history = Arc::new(BucketHistory::new(cluster.clone(), url, bucket));
    let service =
        tower::service_fn(move |request| route(cluster.clone(), history.clone(), request));
    Ok(kube::Client::new(service, namespace))
}

async fn route(
    cluster: ApiClient,
    history: Arc<BucketHistory>,
    request: KubeRequest,
) -> Result<Response<Body>, BoxError> {
    let uri = request.uri().clone();
    let response = cluster.kube_client().send(request).await;
    let response = response.map_err(|error| describe_request_error(&error))?;
    let mut response = response.map(Body::new);
    match Vec::from_iter(uri.path().split('/').skip(1))[..] {
        ["apis"] if !cluster.is_piecework().await? => {
            response.extensions_mut().insert(history);
            Ok(response)
        }
        ["apis", "batch", _, "jobs"]
        | ["apis", "batch", _, "namespaces", _, "jobs"]
        | ["apis", "batch", _, "namespaces", _, "jobs", _]
            if response.status().is_success() && !cluster.is_piecework().await? =>
        {
            let Query(query) = Query::try_from_uri(&uri)?;
            translate_response(history, response, &query).await
        }
        _ => Ok(response),
    }
}

async fn translate_response(
    history: Arc<BucketHistory>,
    response: Response<Body>,
    query: &HashMap<String, String>,
) -> Result<Response<Body>, BoxError> {
    if query.contains_key("dryRun") {
        return Ok(response);
    }
    // Reading the records of all Jobs would make a plain list slow.
    let is_selective =
        ["fieldSelector", "labelSelector"].iter().any(|key| query.contains_key(*key));
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    if query.contains_key("watch") {
        let lines = body.into_data_stream().map_err(io::Error::other).into_async_read().lines();
        let events = lines.and_then(move |line| {
            let history = history.clone();
            async move {
                let mut event: Value = serde_json::from_str(&line)?;
                translate_job(&history, &mut event["object"], is_selective).await;
                Ok(format!("{event}\n"))
            }
        });
        return Ok(Response::from_parts(head, Body::from_stream(events)));
    }
    let mut object: Value = serde_json::from_slice(&axum::body::to_bytes(body, usize::MAX).await?)?;
    let is_new = head.status == StatusCode::CREATED;
    let translated = async move {
        if let Some(Value::Array(jobs)) = object.get_mut("items") {
            for job in jobs {
                translate_job(&history, job, is_selective).await;
            }
        } else if let Some(job) = translate_job(&history, &mut object, true).await
            && is_new
        {
            history.save_new(&job).await;
        }
        object.to_string()
    };
    Ok(Response::from_parts(head, send_with_heartbeat(translated.boxed())))
}

/// Sends spaces until `json` is ready. Reading the records of a large Job can take longer than a
/// response may be silent, and the requests to the bucket have deadlines of their own.
fn send_with_heartbeat(json: BoxFuture<'static, String>) -> Body {
    let pieces = stream::unfold(Some(json), |json| async move {
        let mut json = json?;
        Some(match tokio::time::timeout(READ_TIMEOUT / 2, &mut json).await {
            Ok(text) => (text, None),
            Err(_) => (" ".into(), Some(json)),
        })
    });
    Body::from_stream(pieces.map(io::Result::Ok))
}

/// Makes a Job with a bucket count items, and returns it. `manifest` stays untyped, so that it
/// keeps the fields that this version does not know.
async fn translate_job(
    history: &BucketHistory,
    manifest: &mut Value,
    may_read_records: bool,
) -> Option<Job> {
    manifest["metadata"]["annotations"].get(BUCKET_ANNOTATION)?;
    let job = history.count_items(decode(manifest).ok()?, may_read_records).await;
    let mut encoded = encode(&job).ok()?;
    manifest["spec"]["completions"] = encoded["spec"]["completions"].take();
    manifest["status"] = encoded["status"].take();
    Some(job)
}

#[cfg(test)]
mod tests {
    use piecework_client::untyped::Silent;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reading_many_records_is_not_taken_for_a_silent_server() {
        let service = tower::service_fn(|_: KubeRequest| async {
            let json = tokio::time::sleep(READ_TIMEOUT * 5).map(|()| "[1]".to_owned());
            io::Result::Ok(Response::new(send_with_heartbeat(json.boxed())))
        });
        let client = ApiClient::new(kube::Client::new(service, "default"), Silent);
        assert_eq!(client.get("/apis").await.unwrap()[0], 1);
    }
}
