//! Removes the blobs that nothing refers to, while other processes use the bucket.
//!
//! Whoever is about to refer to a blob first writes it or a *lease* on it, then waits for the
//! *sweep markers* that exist, and then checks that the blob is there. A collector first writes its
//! marker, and then looks for new leases and writes. So at least one of them sees the other.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use jiff::{SignedDuration, Timestamp};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{
    BlobStore, Bucket, Digest, Entry, Error, Repository, Result,
    bucket::{BLOBS, CONCURRENCY, build_blob_key},
    hold::{HOLDS, Holds},
    read_root,
    tag::TAGS,
};

pub(crate) const LEASES: &str = "leases";
const SWEEPS: &str = "sweeps";
/// How long a write or a lease protects a blob.
const GRACE: SignedDuration = SignedDuration::from_hours(1);
/// The same while blobs keep arriving, since a slow upload refers to them only at its end.
const BUSY_GRACE: SignedDuration = SignedDuration::from_hours(24);
/// Lets a namespace that has used up its quota still run Jobs with the content that it has.
const LEASE_OVERDRAFT_BYTES: u64 = 64 << 20;
/// For how long after writing its marker a collector may start deletions.
const SWEEP_DURATION: Duration = Duration::from_secs(5);
/// A marker that stays for this long belongs to a dead process.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One pass of garbage collection. [Mark](Self::mark) everything that can refer to the repository,
/// then [sweep](Self::sweep).
pub struct Collection {
    repository: Repository,
    /// Blobs and leases from before this time have no protection.
    cutoff: Timestamp,
    stored: BTreeSet<Digest>,
    marked: BTreeSet<Digest>,
    garbage: BTreeSet<Digest>,
    applied_leases: BTreeSet<String>,
    holds: Holds,
}

impl Repository {
    /// Removes expired leases and partial uploads, and starts a collection if any blob has lost its
    /// protection or there are holds.
    pub async fn start_collection(&self, now: Timestamp) -> Result<Option<Collection>> {
        let blobs = self.bucket.list(BLOBS).await?;
        let is_busy = self.is_receiving() || blobs.iter().any(|blob| blob.modified > now - GRACE);
        let needs_room = self.quota.was_exceeded(GRACE.unsigned_abs());
        let cutoff = now - if is_busy && !needs_room { BUSY_GRACE } else { GRACE };
        self.prepare_collection(blobs, cutoff, now).await
    }

    /// Like [`Self::start_collection`], but writes and leases from before `deleted_at` protect only
    /// uploads that have not paused since. All writers must use [`Self::start_request`] on clones
    /// of `self`, and the bucket must have this process's clock.
    pub async fn start_release(
        &self,
        deleted_at: Timestamp,
        now: Timestamp,
    ) -> Result<Option<Collection>> {
        let cutoff = self.activity.lock().find_start(now).min(deleted_at);
        self.prepare_collection(self.bucket.list(BLOBS).await?, cutoff, now).await
    }

    async fn prepare_collection(
        &self,
        blobs: Vec<Entry>,
        cutoff: Timestamp,
        now: Timestamp,
    ) -> Result<Option<Collection>> {
        for directory in [BLOBS, HOLDS, LEASES, SWEEPS, TAGS] {
            self.bucket.remove_partial(directory, now - GRACE).await?;
        }
        let mut collection = Collection {
            repository: self.clone(),
            cutoff,
            stored: BTreeSet::new(),
            marked: BTreeSet::new(),
            garbage: BTreeSet::new(),
            applied_leases: BTreeSet::new(),
            holds: Holds::list(&self.bucket, cutoff.max(now - GRACE)).await?,
        };
        for blob in blobs {
            let Some(digest) = Digest::from_hex(&blob.name) else { continue };
            collection.stored.insert(digest);
            if blob.modified < collection.cutoff {
                collection.garbage.insert(digest);
            }
        }
        collection.apply_leases().await?;
        self.quota.invalidate().await;
        let has_work = !collection.garbage.is_empty() || !collection.holds.is_empty();
        Ok(has_work.then_some(collection))
    }

    pub(crate) async fn lease(&self, digests: &[Digest]) -> Result<()> {
        let json = serde_json::to_vec(digests).map_err(std::io::Error::from)?;
        let key = format!("{LEASES}/{}", Uuid::new_v4());
        self.write_protection(&key, json.into()).await
    }

    /// Writes a lease or a hold.
    pub(crate) async fn write_protection(&self, key: &str, bytes: Bytes) -> Result<()> {
        let size = bytes.len() as u64;
        let reservation =
            self.quota.reserve(self.allowance.as_ref(), size, LEASE_OVERDRAFT_BYTES).await?;
        self.bucket.write(key, bytes).await?;
        reservation.commit();
        Ok(())
    }

    /// Waits for the sweeps in progress, and returns those of `digests` that are gone.
    pub(crate) async fn find_swept(&self, digests: &[Digest]) -> Result<Vec<Digest>> {
        let markers = self.bucket.list(SWEEPS).await?;
        let started = Instant::now();
        for marker in markers {
            let key = format!("{SWEEPS}/{}", marker.name);
            while self.bucket.find(&key).await?.is_some() {
                if started.elapsed() > SWEEP_TIMEOUT {
                    self.bucket.delete(&key).await?;
                }
                sleep(SWEEP_POLL_INTERVAL).await;
            }
        }
        self.bucket.find_missing(digests).await
    }
}

impl Collection {
    /// Keeps every blob whose digest occurs in `text`, and what it lists if it is a root.
    ///
    /// The text is not parsed, so references in fields and formats of later versions count too.
    pub fn mark(&mut self, text: &[u8]) {
        self.marked.extend(find_digests(text).filter(|digest| self.stored.contains(digest)));
    }

    /// Like [`Self::mark`], for a part of a Job's record. Also keeps what is
    /// [held](Repository::hold) for the Job.
    pub fn mark_record(&mut self, job_uid: &str, text: &[u8]) {
        self.mark(text);
        self.holds.mark_record(job_uid, text);
    }

    /// Deletes the blobs that are not marked, tagged, held or protected.
    ///
    /// # Errors
    ///
    /// Fails if the bucket does, or a root is damaged or in an unknown format. No blob is deleted
    /// unless every tag, root and lease was read.
    pub async fn sweep(mut self) -> Result<()> {
        let held = std::mem::take(&mut self.holds).release(&self.repository.bucket).await?;
        self.repository.quota.invalidate().await;
        if self.garbage.is_empty() {
            return Ok(());
        }
        self.apply_roots(held.into_iter().collect()).await?;
        while !self.garbage.is_empty() {
            let count = self.garbage.len();
            let deadline = Instant::now() + SWEEP_DURATION;
            // Even a full disk usually accepts an empty file.
            let marker = format!("{SWEEPS}/{}", Uuid::new_v4());
            self.repository.bucket.write(&marker, Bytes::new()).await?;
            // After a failure, a deletion may still be in flight, so the marker stays.
            self.delete_garbage(deadline).await?;
            self.repository.bucket.delete(&marker).await?;
            self.repository.quota.invalidate().await;
            if self.garbage.len() == count {
                return Err(Error::Unavailable("the content store responds too slowly".into()));
            }
        }
        Ok(())
    }

    async fn apply_roots(&mut self, mut roots: BTreeSet<Digest>) -> Result<()> {
        roots.extend(self.repository.list_tags().await?.into_iter().map(|tag| tag.root));
        // Reading through the repository would remove a damaged root, and so release its blobs.
        let bucket = &self.repository.bucket;
        // Few at once, because roots can be large.
        let mut lists = stream::iter(&roots | &self.marked)
            .map(|digest| list_needed(bucket, digest, roots.contains(&digest), &self.stored))
            .buffered(4);
        while let Some(needed) = lists.try_next().await? {
            for digest in needed {
                self.garbage.remove(&digest);
            }
        }
        Ok(())
    }

    async fn apply_leases(&mut self) -> Result<()> {
        let bucket = &self.repository.bucket;
        for lease in bucket.list(LEASES).await? {
            let key = format!("{LEASES}/{}", lease.name);
            if lease.modified < self.cutoff {
                bucket.delete(&key).await?;
            } else if !self.garbage.is_empty() && self.applied_leases.insert(lease.name) {
                let text = bucket.read(&key).await?.unwrap_or_default();
                for digest in find_digests(&text) {
                    self.garbage.remove(&digest);
                }
            }
        }
        Ok(())
    }

    async fn delete_garbage(&mut self, deadline: Instant) -> Result<()> {
        self.apply_leases().await?;
        while !self.garbage.is_empty() && Instant::now() < deadline {
            let batch: Vec<Digest> =
                std::iter::from_fn(|| self.garbage.pop_first()).take(CONCURRENCY).collect();
            let deletions: Vec<_> =
                batch.into_iter().map(|digest| self.delete_blob(digest, deadline)).collect();
            try_join_all(deletions).await?;
        }
        Ok(())
    }

    async fn delete_blob(&self, digest: Digest, deadline: Instant) -> Result<()> {
        let bucket = &self.repository.bucket;
        let key = build_blob_key(&digest);
        let is_old = bucket.find(&key).await?.is_some_and(|blob| blob.modified < self.cutoff);
        if is_old && Instant::now() < deadline {
            bucket.delete(&key).await?;
        }
        Ok(())
    }
}

/// Returns `digest` and the blobs that it may need. A mark can name a blob that is not a root.
async fn list_needed(
    bucket: &Bucket,
    digest: Digest,
    is_root: bool,
    stored: &BTreeSet<Digest>,
) -> Result<Vec<Digest>> {
    let mut needed = match read_root(bucket, &digest).await {
        Err(Error::NotFound(_)) => Vec::new(),
        Err(Error::Invalid(_)) if !is_root => search_blob(bucket, &digest, stored).await?,
        other => other?,
    };
    needed.push(digest);
    Ok(needed)
}

/// Returns those of `wanted` that occur in a blob of any size.
async fn search_blob(
    bucket: &Bucket,
    blob: &Digest,
    wanted: &BTreeSet<Digest>,
) -> Result<Vec<Digest>> {
    let mut chunks = bucket.get(blob).await?.stream;
    let mut found = BTreeSet::new();
    let mut text = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        text.extend_from_slice(&chunk);
        found.extend(find_digests(&text).filter(|digest| wanted.contains(digest)));
        // A digest can continue in the next chunk.
        text.drain(..text.len().saturating_sub(blob.to_string().len()));
    }
    Ok(found.into_iter().collect())
}

/// Returns the digests that occur anywhere in `text`.
pub fn find_digests(text: &[u8]) -> impl Iterator<Item = Digest> {
    const PREFIX: &str = "sha256:";
    memchr::memmem::find_iter(text, PREFIX).filter_map(move |start| {
        Digest::from_hex(std::str::from_utf8(text[start + PREFIX.len()..].get(..64)?).ok()?)
    })
}
