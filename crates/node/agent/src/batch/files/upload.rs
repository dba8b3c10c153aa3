//! Brings a Pod's upload to the node.

use std::{fs, io, path::PathBuf};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{attempts::find_main_container, files::UPLOAD_ANNOTATION};
use piecework_content::{BlobStore, Digest};
use piecework_images::Meter;
use piecework_snapshot::{Error, Snapshot};

use super::{open_store, retry, upload_cache::CachedUpload};
use crate::{
    batch::charges::Allowance,
    context::Context,
    host::disk,
    pod::{observed::PodEviction, spec::find_annotation},
    pressure::storage_limits::{self, StorageUsage},
};

/// Why a Pod's upload is not available to its container.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("node {node} cannot fetch the upload: {source}")]
    Fetch { node: String, source: Error },
    #[error("failed to link the upload to {}: {source}", path.display())]
    Link { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Task(#[from] io::Error),
}

/// Waits until the Pod's upload is cached. If it never will be, fails the Pod and does not return.
pub async fn prefetch(context: &Context, pod: &Pod) {
    let transfer = || check_and_fetch(context, pod);
    let (message, by_pressure) =
        match retry(context, pod, "fetch the upload", Error::is_transient, transfer).await {
            Ok(None) => return,
            Ok(Some(excess)) => (excess, false),
            // Another node may have room, so the item keeps its retries.
            Err(error @ Error::Write(..)) => (add_node(context, error).to_string(), true),
            Err(error) => (add_node(context, error).to_string(), false),
        };
    let eviction = PodEviction { message, by_pressure };
    context.evict(pod.metadata.uid.as_deref().unwrap_or_default(), eviction);
    std::future::pending().await
}

/// Makes `path` a hard link to the Pod's upload, which keeps that in the cache. Returns `false` if
/// the Pod has none.
///
/// # Errors
///
/// Fails if the upload cannot be fetched or linked.
pub async fn link(context: &Context, pod: &Pod, path: PathBuf) -> Result<bool, UploadError> {
    let upload = fetch(context, pod).await.map_err(|error| add_node(context, error))?;
    let Some(upload) = upload else { return Ok(false) };
    let create = move || match fs::hard_link(upload.path(), &path) {
        Err(source) if source.kind() != io::ErrorKind::AlreadyExists => {
            Err(UploadError::Link { path, source })
        }
        _ => Ok(true),
    };
    disk::run_blocking(create).await?
}

/// Fetches the upload, or else describes the storage limit or budget that it exceeds.
async fn check_and_fetch(context: &Context, pod: &Pod) -> Result<Option<String>, Error> {
    let Some(text) = find_annotation(pod, UPLOAD_ANNOTATION) else { return Ok(None) };
    let root: Digest = text.parse()?;
    let store = open_store(context, pod);
    // A cached upload may be from an earlier namespace of this name.
    drop(store.get(&root).await?);
    if storage_limits::is_limited(pod) {
        let size = Snapshot::load(&store, &root).await?.size();
        let main = find_main_container(pod);
        let mut usage = StorageUsage::default();
        usage.containers.extend(main.map(|container| (container.name.clone(), size)));
        if let Some(excess) = storage_limits::check(pod, &usage) {
            return Ok(Some(format!("{excess}The upload alone has {size} bytes.")));
        }
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    // Held until the upload is stored.
    let allowance = match context.uploads.locate(namespace, &root).exists() {
        true => None,
        false => Allowance::request(context, pod, "The upload").await,
    };
    if let Some(allowance) = &allowance
        && allowance.charge(Snapshot::load(&store, &root).await?.size(), 1).is_err()
    {
        return Ok(allowance.find_refusal());
    }
    fetch(context, pod).await.map(|_| None)
}

async fn fetch(context: &Context, pod: &Pod) -> Result<Option<CachedUpload>, Error> {
    let Some(text) = find_annotation(pod, UPLOAD_ANNOTATION) else { return Ok(None) };
    let root: Digest = text.parse()?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let store = open_store(context, pod);
    context.uploads.fetch(&store, namespace, &root).await.map(Some)
}

fn add_node(context: &Context, source: Error) -> UploadError {
    UploadError::Fetch { node: context.facts.node_name.clone(), source }
}
