//! Attaches the content store to an API server, and moves content to and from its bucket.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use piecework_agent::pressure::threshold::Thresholds;
use piecework_apiserver::{ApiServer, ContentOptions, HistoryMode};
use piecework_content::{Bucket, copy_repositories};
use piecework_fs::private;

use super::read_cluster_uid;

/// The content store's directory in a data directory.
pub const DIRECTORY: &str = "content";
/// Contains `s3://BUCKET/PREFIX/CLUSTER_UID` if the last server of a data directory had a bucket.
const BUCKET_FILE: &str = "content-bucket";
/// Marks a restored data directory until its server has found an unused prefix in a bucket.
const RESTORED_FILE: &str = "content-restored";

/// The location and quota of the content store.
#[derive(Debug, Clone)]
pub struct ContentConfig {
    pub data_dir: PathBuf,
    pub mode: HistoryMode,
    pub location: ContentLocation,
    /// The limit of each namespace that is not a team member's.
    pub quota_bytes: Option<u64>,
    /// The eviction thresholds of the server's own node. Storing content must not cross them.
    pub thresholds: Option<Thresholds>,
    /// The name of the server's own node.
    pub node: Option<String>,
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
        Self {
            data_dir: data_dir.to_owned(),
            mode,
            location,
            quota_bytes: None,
            thresholds: None,
            node: None,
        }
    }

    /// Attaches the store to `apiserver`, after its history. `has_peers` says whether other servers
    /// may share the cluster.
    ///
    /// # Errors
    ///
    /// Fails if the bucket's settings are invalid. One that does not respond is only logged, since
    /// most Jobs run without it, unless the data directory was restored or has content to move.
    pub async fn attach(&self, apiserver: &ApiServer, has_peers: bool) -> anyhow::Result<()> {
        let bucket = match &self.location {
            ContentLocation::DataDir => {
                if self.mode == HistoryMode::Server {
                    let _ = fs::remove_file(self.data_dir.join(BUCKET_FILE));
                }
                None
            }
            ContentLocation::Scratch(path) => Some(Bucket::directory(&path.join(DIRECTORY))),
            ContentLocation::Bucket(url) => {
                let bucket = Bucket::open(url).context("--content-store")?;
                if let Err(error) = bucket.list_children().await {
                    tracing::warn!(%error, "cannot read {url}; check the AWS_* variables");
                }
                let cluster = read_cluster_uid(apiserver).await?;
                Box::pin(adopt_bucket(&self.data_dir, &bucket, url, &cluster))
                    .await
                    .with_context(|| format!("cannot use --content-store {url}"))?;
                Some(bucket)
            }
        };
        let mut directory = Bucket::directory(&self.data_dir.join(DIRECTORY));
        if let Some(thresholds) = self.thresholds.clone() {
            directory = directory.with_reserve(move |size| thresholds.compute_disk_reserve(size));
        }
        let options = ContentOptions {
            directory,
            bucket,
            has_peers,
            mode: self.mode,
            quota_bytes: self.quota_bytes,
            // Servers that have peers keep no content on their own nodes, so they name none.
            node: self.node.clone().filter(|_| !has_peers),
        };
        Ok(apiserver.set_content(options).await?)
    }
}

/// Moves the cluster's content from the data directory to the bucket at `url`, and records where
/// it is for backups.
async fn adopt_bucket(
    data_dir: &Path,
    bucket: &Bucket,
    url: &str,
    cluster: &str,
) -> anyhow::Result<()> {
    let own = bucket.child(cluster);
    let marker = data_dir.join(RESTORED_FILE);
    if marker.try_exists()? {
        anyhow::ensure!(
            own.list_children().await?.is_empty(),
            "it holds the content of the server that was backed up, and this restored server \
             would delete whatever is newer than its backup; choose a new prefix, or remove {} if \
             the old server is gone for good",
            marker.display()
        );
        fs::remove_file(marker)?;
    }
    let file = data_dir.join(BUCKET_FILE);
    let location = format!("{}/{cluster}", url.trim_end_matches('/'));
    // A server must be able to restart on a full disk.
    if private::read(&file)?.as_ref() != Some(&location) {
        private::write(&file, &location)?;
    }
    let local = data_dir.join(DIRECTORY).join(cluster);
    if local.try_exists()? {
        tracing::info!("moving {} to {url}", local.display());
        copy_repositories(&Bucket::directory(&local), &own)
            .await
            .with_context(|| format!("failed to move {} there", local.display()))?;
        fs::remove_dir_all(local)?;
    }
    Ok(())
}

/// Keeps the server of a restored `data_dir` from sharing a bucket's prefix with its original.
pub fn mark_restored(data_dir: &Path) -> anyhow::Result<()> {
    let marker = data_dir.join(RESTORED_FILE);
    private::write(&marker, "").with_context(|| format!("failed to write {}", marker.display()))
}

/// Returns the `--content-store` of the last server of `data_dir`, and the UID of its cluster.
pub fn find_bucket(data_dir: &Path) -> anyhow::Result<Option<(String, String)>> {
    let location = private::read(&data_dir.join(BUCKET_FILE))?.unwrap_or_default();
    Ok(location.rsplit_once('/').map(|(url, cluster)| (url.to_owned(), cluster.to_owned())))
}

/// Adds what the server of `data_dir` keeps in a bucket, if it has one, to the backup `file`.
/// Blocks, and needs the context of a runtime.
pub fn backup_bucket(data_dir: &Path, file: &Path) -> anyhow::Result<()> {
    let Some((url, cluster)) = find_bucket(data_dir)? else { return Ok(()) };
    let staging = tempfile::tempdir_in(std::path::absolute(file)?.with_file_name(""))?;
    // The bucket creates this for its owner only.
    let copy = staging.path().join(DIRECTORY);
    let from = Bucket::open(&url)?.child(&cluster);
    let to = Bucket::directory(&copy).child(&cluster);
    tokio::runtime::Handle::current().block_on(copy_repositories(&from, &to)).with_context(
        || format!("failed to copy {url}, which needs the server's AWS_* variables"),
    )?;
    Ok(piecework_history::backup_content(&copy, file)?)
}
