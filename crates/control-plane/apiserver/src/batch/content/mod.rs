//! Connects the API server to the content store (spec/content.md).
//!
//! A server keeps a namespace's repository in `CLUSTER_UID/NAME.UID`, so that neither a later
//! namespace nor another cluster shares it. All runs of a data directory share `local/NAME`.

mod budgets;
mod collector;

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_api::{kinds, meta, status::Status};
use piecework_content::{Bucket, Error, Repository, api};
use tokio::sync::Notify;

use self::budgets::{ReportCache, compute_allowance};
use super::history::{History, HistoryMode};
use crate::{
    error::{ApiError, ApiResult},
    identity::{Identity, is_superuser, node_name},
    storage::{Storage, cache::DecodedObject, lookup},
};

const LOCAL: &str = "local";

/// Where and how a server stores content.
pub struct ContentOptions {
    /// The content of the data directory.
    pub directory: Bucket,
    /// Replaces `directory` for this server's own content.
    pub bucket: Option<Bucket>,
    /// Whether other servers may share the cluster. Nothing is then stored without a `bucket`.
    pub has_peers: bool,
    pub mode: HistoryMode,
    /// The limit of each namespace that is not a team member's.
    pub quota_bytes: Option<u64>,
    /// The node that shares the data directory, and therefore the members' default budgets.
    pub node: Option<String>,
}

/// The repositories of all namespaces.
pub(crate) struct Content {
    options: ContentOptions,
    /// The parent of this server's repositories.
    own: Bucket,
    storage: Arc<Storage>,
    history: Option<Arc<History>>,
    /// By directory in `own`.
    repositories: Mutex<BTreeMap<String, Repository>>,
    collection_requests: Arc<Notify>,
    /// When each repository that is being released last lost a reference.
    deletions: Mutex<BTreeMap<String, Timestamp>>,
    /// Held during each pass of a release.
    release_turn: tokio::sync::Mutex<()>,
    reports: ReportCache,
}

impl Content {
    pub(crate) async fn open(
        options: ContentOptions,
        storage: Arc<Storage>,
        history: Option<Arc<History>>,
    ) -> ApiResult<Self> {
        let parent = match options.mode {
            HistoryMode::Server => get_namespace_uid(&storage, "kube-system").await?,
            HistoryMode::Temporary | HistoryMode::Offline => LOCAL.to_owned(),
        };
        Ok(Self {
            own: options.bucket.as_ref().unwrap_or(&options.directory).child(&parent),
            options,
            storage,
            history,
            repositories: Mutex::default(),
            collection_requests: Arc::default(),
            deletions: Mutex::default(),
            release_turn: Default::default(),
            reports: ReportCache::default(),
        })
    }

    pub(crate) fn is_offline(&self) -> bool {
        self.options.mode == HistoryMode::Offline
    }

    /// Fails if other servers could not read what this one stores.
    pub(crate) fn check_writable(&self) -> ApiResult<()> {
        if self.options.has_peers && self.options.bucket.is_none() {
            let message = "servers on etcd need a shared bucket to store files and images; start \
                each with --content-store s3://BUCKET/PREFIX";
            return Err(Status::failure(403, "Forbidden", message.to_owned()).into());
        }
        Ok(())
    }

    /// Returns the repository of a namespace. For an administrator, it also reads the content that
    /// other servers of this data directory have stored for that namespace.
    pub(crate) async fn resolve(
        self: &Arc<Self>,
        caller: &Identity,
        namespace: &str,
    ) -> ApiResult<Repository> {
        let mut sources = Vec::new();
        if is_superuser(caller) {
            sources = self.list_sources(namespace).await?;
        }
        let directory = if self.options.mode == HistoryMode::Server {
            let uid = get_namespace_uid(&self.storage, namespace).await?;
            format!("{namespace}.{uid}")
        } else {
            namespace.to_owned()
        };
        let repository = self.open_repository(&directory).with_sources(sources);
        let Some(member) = self.find_member(namespace).await? else { return Ok(repository) };
        Ok(repository.with_allowance(compute_allowance(&member, node_name(caller).is_some())))
    }

    /// Returns whether the content is in a bucket, which can fail while the server works.
    pub(crate) fn is_remote(&self) -> bool {
        self.options.mode == HistoryMode::Server && self.options.bucket.is_some()
    }

    fn open_repository(&self, directory: &str) -> Repository {
        let open = || Repository::new(self.own.child(directory), self.options.quota_bytes);
        self.repositories.lock().entry(directory.to_owned()).or_insert_with(open).clone()
    }

    /// Lists the repositories of the other servers that have used this data directory.
    async fn list_sources(&self, namespace: &str) -> ApiResult<Vec<Bucket>> {
        let is_server = self.options.mode == HistoryMode::Server;
        let mut sources = Vec::new();
        for parent in self.options.directory.list_children().await? {
            let is_source = if parent == LOCAL {
                is_server || self.options.bucket.is_some()
            } else {
                !is_server
            };
            if !is_source {
                continue;
            }
            let parent = self.options.directory.child(&parent);
            for directory in parent.list_children().await? {
                if split_directory(&directory).0 == namespace {
                    sources.push(parent.child(&directory));
                }
            }
        }
        Ok(sources)
    }
}

/// Returns the namespace of a repository, and its UID unless the repository is local.
fn split_directory(directory: &str) -> (&str, Option<&str>) {
    directory.split_once('.').map_or((directory, None), |(name, uid)| (name, Some(uid)))
}

async fn find_namespace(storage: &Storage, name: &str) -> ApiResult<Option<Arc<DecodedObject>>> {
    let kind = kinds::by_kind("v1", "Namespace").ok_or(ApiError::PageNotFound)?;
    lookup::find(storage, kind, None, name).await
}

async fn find_namespace_uid(storage: &Storage, name: &str) -> ApiResult<Option<String>> {
    let namespace = find_namespace(storage, name).await?;
    Ok(namespace.map(|namespace| meta::uid(&namespace.object).to_owned()))
}

async fn get_namespace_uid(storage: &Storage, name: &str) -> ApiResult<String> {
    let uid = find_namespace_uid(storage, name).await?;
    uid.ok_or_else(|| build_not_found_error(format!("namespaces {name:?} not found")))
}

pub(crate) fn build_not_found_error(message: String) -> ApiError {
    Status::failure(404, api::NOT_FOUND_REASON, message).into()
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let (code, reason) = match error {
            Error::NotFound(_) => (404, api::NOT_FOUND_REASON),
            Error::Mismatch(_) => (400, api::MISMATCH_REASON),
            Error::Invalid(_) => (400, "BadRequest"),
            Error::Full(_) => (507, "InsufficientStorage"),
            Error::Unsupported => (404, "NotFound"),
            // If a bucket refuses, the server's credentials are at fault, not the user's.
            Error::Refused(_) | Error::Unavailable(_) | Error::Io(_) => (503, "ServiceUnavailable"),
        };
        Status::failure(code, reason, error.to_string()).into()
    }
}
