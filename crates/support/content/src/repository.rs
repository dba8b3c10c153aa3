//! A server's view of the content of one namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::{Mutex, Semaphore};

use crate::{
    Allowance, Blob, BlobStore, BlobStream, Bucket, Digest, Error, Limits, Result,
    activity::{Activity, ActivityGuard},
    blobs::fail_when_idle,
    bucket::build_blob_key,
    quota::Quota,
};

/// Further uploads to the namespace wait.
const MAX_CONCURRENT_UPLOADS: usize = 16;
/// A younger blob has nearly all the protection that a lease would give it.
const FRESH_AGE: SignedDuration = SignedDuration::from_mins(5);

/// The blobs and tags of a namespace. Clones share the quota, and several processes can use one
/// bucket at once.
#[derive(Clone)]
pub struct Repository {
    pub(crate) bucket: Bucket,
    pub(crate) quota: Arc<Quota>,
    pub(crate) allowance: Option<Allowance>,
    pub(crate) activity: Arc<parking_lot::Mutex<Activity>>,
    _request: Option<Arc<ActivityGuard>>,
    uploads: Arc<Semaphore>,
    /// Held while a root, which can be large, is in memory.
    root_check: Arc<Mutex<()>>,
    /// Held from counting the tags until a new one is written.
    pub(crate) tag_write: Arc<Mutex<()>>,
    sources: Vec<Bucket>,
    fresh_since: Timestamp,
}

impl Repository {
    /// Uses all of `bucket`.
    pub fn new(bucket: Bucket, quota_bytes: Option<u64>) -> Self {
        Self {
            quota: Arc::new(Quota::new(bucket.clone())),
            allowance: quota_bytes.map(Allowance::from_quota),
            activity: Arc::default(),
            _request: None,
            bucket,
            uploads: Arc::new(Semaphore::new(MAX_CONCURRENT_UPLOADS)),
            root_check: Arc::default(),
            tag_write: Arc::default(),
            sources: Vec::new(),
            fresh_since: Timestamp::MAX,
        }
    }

    /// Lets this handle read the blobs of `sources` too. [`BlobStore::find_missing`] copies them.
    #[must_use]
    pub fn with_sources(self, sources: Vec<Bucket>) -> Self {
        Self { sources, ..self }
    }

    /// Replaces the quota for this handle.
    #[must_use]
    pub fn with_allowance(self, allowance: Allowance) -> Self {
        Self { allowance: Some(allowance), ..self }
    }

    /// Makes this the short-lived handle of a request that writes or refers to blobs. It protects
    /// them from [`Self::start_release`], and omits the leases on those that were just written.
    #[must_use]
    pub fn start_request(self, now: Timestamp) -> Self {
        let request = ActivityGuard::new(self.activity.clone(), now);
        let fresh_since = self.activity.lock().find_start(now).max(now - FRESH_AGE);
        Self { fresh_since, _request: Some(Arc::new(request)), ..self }
    }

    /// Calls [`crate::check_root`], for one root at a time.
    ///
    /// # Errors
    ///
    /// Fails like that function.
    pub async fn check_root(&self, root: &Digest) -> Result<()> {
        let _turn = self.root_check.lock().await;
        crate::check_root(self, root).await
    }

    /// Continues to read a blob at `offset`. Only the reader, who has its start, can verify it.
    ///
    /// # Errors
    ///
    /// Fails like [`BlobStore::get`].
    pub async fn get_rest(&self, digest: &Digest, offset: u64) -> Result<Blob> {
        let key = build_blob_key(digest);
        for bucket in std::iter::once(&self.bucket).chain(&self.sources) {
            match bucket.find(&key).await? {
                Some(entry) if entry.size <= offset => {
                    return Ok(Blob { size: entry.size, stream: futures::stream::empty().boxed() });
                }
                Some(_) => {
                    return bucket.read_stream(&key, offset).await?.ok_or(Error::NotFound(*digest));
                }
                None => {}
            }
        }
        Err(Error::NotFound(*digest))
    }

    pub(crate) fn is_receiving(&self) -> bool {
        self.uploads.available_permits() < MAX_CONCURRENT_UPLOADS
    }

    async fn get_from_sources(&self, digest: &Digest) -> Result<Blob> {
        for source in &self.sources {
            match source.get(digest).await {
                Err(Error::NotFound(_)) => {}
                other => return other,
            }
        }
        Err(Error::NotFound(*digest))
    }
}

#[async_trait]
impl BlobStore for Repository {
    async fn find_missing(&self, digests: &[Digest]) -> Result<Vec<Digest>> {
        let mut written = BTreeMap::<Digest, Timestamp>::new();
        for entry in self.bucket.find_blobs(digests).await? {
            written.extend(Digest::from_hex(&entry.name).map(|digest| (digest, entry.modified)));
        }
        let mut seen = BTreeSet::new();
        let (present, mut absent): (Vec<Digest>, Vec<Digest>) = digests
            .iter()
            .copied()
            .filter(|digest| seen.insert(*digest))
            .partition(|digest| written.contains_key(digest));
        if present.iter().any(|digest| written[digest] < self.fresh_since) {
            self.lease(&present).await?;
        }
        if !present.is_empty() {
            absent.extend(self.find_swept(&present).await?);
        }
        let mut missing = Vec::new();
        for digest in absent {
            match self.get_from_sources(&digest).await {
                Ok(blob) => self.put(&digest, blob.size, blob.stream).await?,
                Err(Error::NotFound(_)) => missing.push(digest),
                Err(error) => return Err(error),
            }
        }
        Ok(missing)
    }

    async fn put(&self, digest: &Digest, size: u64, stream: BlobStream) -> Result<()> {
        let _permit = self.uploads.acquire().await;
        let reservation = self.quota.reserve(self.allowance.as_ref(), size, 0).await?;
        self.bucket.put(digest, size, fail_when_idle(stream)).await?;
        reservation.commit();
        // A sweep may have been about to delete an older copy.
        if !self.find_swept(&[*digest]).await?.is_empty() {
            return Err(Error::Unavailable(format!("{digest} expired as it arrived; try again")));
        }
        Ok(())
    }

    async fn get(&self, digest: &Digest) -> Result<Blob> {
        let Blob { size, stream } = match self.bucket.get(digest).await {
            Err(Error::NotFound(_)) => return self.get_from_sources(digest).await,
            other => other?,
        };
        let bucket = self.bucket.clone();
        let stream = stream.or_else(move |error| discard_damaged(bucket.clone(), error.into()));
        Ok(Blob { size, stream: stream.boxed() })
    }

    async fn limits(&self) -> Result<Limits> {
        let quota = match &self.allowance {
            Some(allowance) => allowance.build_limits(self.quota.measure().await?),
            None => Limits::default(),
        };
        Ok(Limits { free_disk_bytes: self.bucket.measure_free_space(), ..quota })
    }
}

/// Passes on the failure of a read. A damaged blob is removed, or no upload would replace it.
async fn discard_damaged(bucket: Bucket, error: Error) -> io::Result<bytes::Bytes> {
    if let Error::Mismatch(digest) = &error {
        tracing::warn!(%digest, "removing a damaged blob from the content store");
        bucket.delete(&build_blob_key(digest)).await?;
    }
    Err(error.into())
}
