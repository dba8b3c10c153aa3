//! Lists and streams the collected files of an attempt.
//!
//! A file is always an opaque attachment, so that no browser renders it in the dashboard's origin.
//! A failure in mid-stream aborts the response.

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    extract::{Path, Query, State},
    response::{IntoResponse, Response},
};
use http::{
    StatusCode,
    header::{CONTENT_DISPOSITION, CONTENT_TYPE},
};
use piecework_content::{BlobStore, Digest, Error as StoreError};
use piecework_jobs::history::content::open_store;
use piecework_snapshot::{Entry, Error, Snapshot};
use serde::{Deserialize, Serialize};

use crate::{ApiError, Gateway};

const MAX_LISTED_FILES: usize = 1000;

#[derive(Deserialize)]
pub(super) struct FileQuery {
    snapshot: Digest,
    #[serde(default)]
    path: String,
}

/// GET /namespaces/NAMESPACE/jobs/JOB/files?snapshot=DIGEST, where DIGEST is an attempt's `files`.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct CollectedFiles {
    files: Vec<CollectedFile>,
    total: usize,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct CollectedFile {
    path: String,
    bytes: u64,
}

pub(super) async fn list_files(
    State(gateway): State<Gateway>,
    Path((namespace, _)): Path<(String, String)>,
    Query(query): Query<FileQuery>,
) -> Result<Json<CollectedFiles>, ApiError> {
    let (_, snapshot) = load(&gateway, &namespace, &query.snapshot).await?;
    let entries = snapshot.entries().iter().filter(|entry| entry.content().is_some());
    let total = entries.clone().count();
    let files =
        entries.map(|entry| CollectedFile { path: format_path(entry), bytes: entry.size() });
    Ok(Json(CollectedFiles { files: files.take(MAX_LISTED_FILES).collect(), total }))
}

pub(super) async fn get_file(
    State(gateway): State<Gateway>,
    Path((namespace, _)): Path<(String, String)>,
    Query(query): Query<FileQuery>,
) -> Result<Response, ApiError> {
    let (store, snapshot) = load(&gateway, &namespace, &query.snapshot).await?;
    let entry = snapshot.entries().iter().find(|entry| format_path(entry) == query.path);
    let content = entry
        .and_then(Entry::content)
        .ok_or_else(|| ApiError::not_found(format!("the attempt has no file {}", query.path)))?;
    let headers = [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, "attachment")];
    Ok((headers, Body::from_stream(content.read(store))).into_response())
}

/// Escapes a path that is not plain text. Different paths stay different.
fn format_path(entry: &Entry) -> String {
    match entry.path.to_str() {
        Some(text) if !text.contains('\\') && piecework_explain::text::neutralize(text) == text => {
            text.to_owned()
        }
        _ => entry.path.as_os_str().as_encoded_bytes().escape_ascii().to_string(),
    }
}

async fn load(
    gateway: &Gateway,
    namespace: &str,
    root: &Digest,
) -> Result<(Arc<dyn BlobStore>, Snapshot), ApiError> {
    let store = open_store(&gateway.api(), namespace).await?;
    let snapshot = Snapshot::load(&*store, root).await.map_err(|error| match &error {
        Error::Store(StoreError::Refused(message)) => ApiError::forbidden(message),
        _ if error.is_transient() => {
            ApiError::new(StatusCode::BAD_GATEWAY, "Unreachable", error.to_string())
        }
        _ => ApiError::not_found(error.to_string()),
    })?;
    Ok((store, snapshot))
}
