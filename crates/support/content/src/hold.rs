//! Keeps collected files from when a node stores them until its report reaches the history.
//!
//! A hold is the empty object `holds/JOB_UID.ROOT`, so a collector needs only a listing.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use crate::{Bucket, Digest, Error, Repository, Result, bucket::CONCURRENCY, find_digests};

pub(crate) const HOLDS: &str = "holds";
const MAX_UID_BYTES: usize = 64;

impl Repository {
    /// Keeps `root` until the record of a Job names it or is gone. The root must still have the
    /// protection of a write or of [`crate::BlobStore::find_missing`].
    ///
    /// # Errors
    ///
    /// Fails if the UID is invalid, the quota is far exceeded or the bucket fails.
    pub async fn hold(&self, job_uid: &str, root: &Digest) -> Result<()> {
        let is_plain = job_uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if !is_plain || !(1..=MAX_UID_BYTES).contains(&job_uid.len()) {
            return Err(Error::Invalid(format!("{job_uid:?} is not the UID of a Job")));
        }
        self.write_protection(&build_key(job_uid, root), Bytes::new()).await
    }
}

/// The holds that a collection has found.
#[derive(Default)]
pub(crate) struct Holds {
    by_job: BTreeMap<String, JobHolds>,
}

#[derive(Default)]
struct JobHolds {
    /// Whether the Job has a record, or may be about to get one.
    is_alive: bool,
    /// Whether the record names each root.
    roots: BTreeMap<Digest, bool>,
}

impl Holds {
    /// A Job with a hold from after `cutoff` needs no record. Call it before reading the records,
    /// because another collector removes a hold once a record has replaced it.
    pub(crate) async fn list(bucket: &Bucket, cutoff: Timestamp) -> Result<Self> {
        let mut holds = Self::default();
        for entry in bucket.list(HOLDS).await? {
            if let Some((job_uid, root)) = entry.name.split_once('.')
                && let Some(root) = Digest::from_hex(root)
            {
                let job = holds.by_job.entry(job_uid.to_owned()).or_default();
                job.is_alive |= entry.modified >= cutoff;
                job.roots.insert(root, false);
            }
        }
        Ok(holds)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    pub(crate) fn mark_record(&mut self, job_uid: &str, text: &[u8]) {
        let Some(job) = self.by_job.get_mut(job_uid) else { return };
        job.is_alive = true;
        for digest in find_digests(text) {
            job.roots.entry(digest).and_modify(|is_reported| *is_reported = true);
        }
    }

    /// Removes the holds that have ended, and returns the roots of the others.
    pub(crate) async fn release(self, bucket: &Bucket) -> Result<Vec<Digest>> {
        let mut held = Vec::new();
        let mut ended = Vec::new();
        for (job_uid, job) in self.by_job {
            for (root, is_reported) in job.roots {
                if job.is_alive && !is_reported {
                    held.push(root);
                } else {
                    ended.push(build_key(&job_uid, &root));
                }
            }
        }
        let deletions = stream::iter(ended).map(|key| async move { bucket.delete(&key).await });
        deletions.buffered(CONCURRENCY).try_collect::<()>().await?;
        Ok(held)
    }
}

fn build_key(job_uid: &str, root: &Digest) -> String {
    format!("{HOLDS}/{job_uid}.{}", root.hex())
}
