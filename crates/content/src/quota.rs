//! Counts what a repository stores.
//!
//! The count is a recent listing plus this process's later writes, so other servers' writes show
//! after at most [`MAX_LISTING_AGE`].

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Bucket, Error, Limits, Result, bucket::BLOBS, garbage::LEASES, hold::HOLDS};

const MAX_LISTING_AGE: Duration = Duration::from_secs(60);
/// The least that an object counts, since a small file still takes a block.
const MIN_CHARGE_BYTES: u64 = 4096;

pub(crate) struct Quota {
    bucket: Bucket,
    limit: Option<u64>,
    /// Locked during a listing.
    listed_at: tokio::sync::Mutex<Option<Instant>>,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    stored: u64,
    reserved: u64,
    refused_at: Option<Instant>,
}

/// Room for a write in progress, released on drop.
pub(crate) struct Reservation<'a> {
    usage: &'a Mutex<Usage>,
    bytes: u64,
}

impl Quota {
    pub(crate) fn new(bucket: Bucket, limit: Option<u64>) -> Self {
        Self { bucket, limit, listed_at: Default::default(), usage: Mutex::default() }
    }

    pub(crate) async fn measure(&self) -> Result<Limits> {
        let mut listed_at = self.listed_at.lock().await;
        if self.limit.is_some() && listed_at.is_none_or(|time| time.elapsed() > MAX_LISTING_AGE) {
            let before = self.usage.lock().stored;
            let mut entries = self.bucket.list(BLOBS).await?;
            entries.extend(self.bucket.list(LEASES).await?);
            entries.extend(self.bucket.list(HOLDS).await?);
            let listed: u64 = entries.iter().map(|entry| entry.size.max(MIN_CHARGE_BYTES)).sum();
            // The listing may have missed the writes that ended meanwhile.
            let mut usage = self.usage.lock();
            usage.stored = listed + (usage.stored - before);
            *listed_at = Some(Instant::now());
        }
        let usage = self.usage.lock();
        let used_bytes = usage.stored + usage.reserved;
        Ok(Limits { quota_bytes: self.limit, used_bytes, free_disk_bytes: None })
    }

    /// Returns whether a write was refused within the last `period`.
    pub(crate) fn was_exceeded(&self, period: Duration) -> bool {
        self.usage.lock().refused_at.is_some_and(|time| time.elapsed() < period)
    }

    /// Makes the next request list the bucket again.
    pub(crate) async fn invalidate(&self) {
        *self.listed_at.lock().await = None;
    }

    /// Reserves `bytes`, which may exceed the limit by `overdraft`.
    pub(crate) async fn reserve(&self, bytes: u64, overdraft: u64) -> Result<Reservation<'_>> {
        let Some(limit) = self.limit else {
            return Ok(Reservation { usage: &self.usage, bytes: 0 });
        };
        self.measure().await?;
        let (bytes, mut usage) = (bytes.max(MIN_CHARGE_BYTES), self.usage.lock());
        let used = usage.stored + usage.reserved;
        if bytes > limit.saturating_add(overdraft).saturating_sub(used) {
            usage.refused_at = Some(Instant::now());
            let [used, limit, bytes] = [used, limit, bytes].map(|bytes| bytes.div_ceil(1 << 20));
            return Err(Error::Full(format!(
                "the namespace uses {used} MiB of its {limit} MiB quota for files and images, and \
                 {bytes} MiB more do not fit; remove images, delete Jobs and purge their history \
                 (content stays for an hour after its last use), or raise --content-quota"
            )));
        }
        usage.reserved += bytes;
        Ok(Reservation { usage: &self.usage, bytes })
    }
}

impl Reservation<'_> {
    pub(crate) fn commit(self) {
        self.usage.lock().stored += self.bytes;
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.usage.lock().reserved -= self.bytes;
    }
}
