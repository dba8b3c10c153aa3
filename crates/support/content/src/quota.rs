//! Counts what a repository stores.
//!
//! The count is a recent listing plus this process's later writes, so other servers' writes show
//! after at most [`MAX_LISTING_AGE`].

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Bucket, Limits, Result, bucket::BLOBS, garbage::LEASES, hold::HOLDS};

const MAX_LISTING_AGE: Duration = Duration::from_secs(60);
/// The least that an object counts, since a small file still takes a block.
const MIN_CHARGE_BYTES: u64 = 4096;

/// How much a repository may store.
#[derive(Clone, Debug)]
pub struct Allowance {
    pub bytes: u64,
    /// See [`Limits::advice`].
    pub advice: String,
}

impl Allowance {
    /// Describes the server's `--content-quota`.
    pub(crate) fn from_quota(bytes: u64) -> Self {
        let advice = format!(
            "the namespace has a quota of {} MiB for files and images; remove images, delete Jobs \
             and purge their history (content stays for an hour after its last use), or raise \
             --content-quota",
            bytes >> 20
        );
        Self { bytes, advice }
    }

    pub(crate) fn build_limits(&self, used_bytes: u64) -> Limits {
        let advice = self.advice.clone();
        Limits { quota_bytes: Some(self.bytes), used_bytes, free_disk_bytes: None, advice }
    }
}

pub(crate) struct Quota {
    bucket: Bucket,
    min_charge: u64,
    /// The size of what tags name, until it may have changed.
    pub(crate) tagged: Mutex<Option<u64>>,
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
    pub(crate) fn new(bucket: Bucket) -> Self {
        let inode = bucket.measure_disk().map_or(0, |disk| disk.bytes_per_inode);
        Self {
            bucket,
            min_charge: inode.max(MIN_CHARGE_BYTES),
            tagged: Mutex::default(),
            listed_at: Default::default(),
            usage: Mutex::default(),
        }
    }

    /// Returns the bytes that are stored or reserved.
    pub(crate) async fn measure(&self) -> Result<u64> {
        let mut listed_at = self.listed_at.lock().await;
        if listed_at.is_none_or(|time| time.elapsed() > MAX_LISTING_AGE) {
            self.tagged.lock().take();
            let before = self.usage.lock().stored;
            let mut entries = self.bucket.list(BLOBS).await?;
            entries.extend(self.bucket.list(LEASES).await?);
            entries.extend(self.bucket.list(HOLDS).await?);
            let listed: u64 = entries.iter().map(|entry| entry.size.max(self.min_charge)).sum();
            // The listing may have missed the writes that ended meanwhile.
            let mut usage = self.usage.lock();
            usage.stored = listed + (usage.stored - before);
            *listed_at = Some(Instant::now());
        }
        let usage = self.usage.lock();
        Ok(usage.stored + usage.reserved)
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
    pub(crate) async fn reserve(
        &self,
        allowance: Option<&Allowance>,
        bytes: u64,
        overdraft: u64,
    ) -> Result<Reservation<'_>> {
        let Some(allowance) = allowance else {
            return Ok(Reservation { usage: &self.usage, bytes: 0 });
        };
        self.measure().await?;
        let bytes = bytes.max(self.min_charge);
        let mut usage = self.usage.lock();
        let used = usage.stored + usage.reserved;
        if bytes > allowance.bytes.saturating_add(overdraft).saturating_sub(used) {
            usage.refused_at = Some(Instant::now());
            return Err(allowance.build_limits(used).build_error());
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
