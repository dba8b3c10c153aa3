//! Opens the content store and attaches it to an API server.

use std::path::{Path, PathBuf};

use anyhow::Context;
use piecework_apiserver::{ApiServer, ContentOptions, HistoryMode};
use piecework_content::Bucket;
use piecework_history::Archive;

use super::history::HistoryConfig;

/// The content store's directory in a data directory.
pub const DIRECTORY: &str = "content";

/// The location and quota of the content store.
#[derive(Debug, Clone)]
pub struct ContentConfig {
    pub data_dir: PathBuf,
    pub mode: HistoryMode,
    pub location: ContentLocation,
    /// The limit of each namespace.
    pub quota_bytes: Option<u64>,
}

/// Where a server stores new content.
#[derive(Debug, Clone)]
pub enum ContentLocation {
    DataDir,
    /// In the directory of a run that keeps no history, which other runs could not protect.
    Scratch(PathBuf),
    /// `s3://BUCKET/PREFIX`.
    Bucket(String),
}

impl ContentConfig {
    /// Selects the content of `data_dir`, with no quota.
    pub fn new(data_dir: &Path, mode: HistoryMode) -> Self {
        let location = ContentLocation::DataDir;
        Self { data_dir: data_dir.to_owned(), mode, location, quota_bytes: None }
    }

    /// Attaches the store to `apiserver`, after its history. `has_peers` says whether other servers
    /// may share the cluster.
    ///
    /// # Errors
    ///
    /// Fails if the bucket's settings are invalid. One that does not respond is only logged, since
    /// most Jobs run without it.
    pub async fn attach(&self, apiserver: &ApiServer, has_peers: bool) -> anyhow::Result<()> {
        let bucket = match &self.location {
            ContentLocation::DataDir => None,
            ContentLocation::Scratch(path) => Some(Bucket::directory(&path.join(DIRECTORY))),
            ContentLocation::Bucket(url) => {
                let bucket = Bucket::open(url).context("--content-store")?;
                if let Err(error) = bucket.list_children().await {
                    tracing::warn!(%error, "cannot read {url}; check the AWS_* variables");
                }
                Some(bucket)
            }
        };
        let history = HistoryConfig::new(&self.data_dir, self.mode).directory;
        let options = ContentOptions {
            directory: Bucket::directory(&self.data_dir.join(DIRECTORY)),
            bucket,
            has_peers,
            mode: self.mode,
            quota_bytes: self.quota_bytes,
            unserved_archive: Some(Archive::open(history, Default::default())),
        };
        Ok(apiserver.set_content(options).await?)
    }
}
