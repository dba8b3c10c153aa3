//! The records of a Job's attempts in a bucket, which its Pods write and everyone reads.
//!
//! An object holds the attempts that one Pod has finished since its last write. Its key is
//! `attempts/JOB_UID/COMPLETION_INDEX/DIGEST`. Records name their Pod, so no two Pods write the
//! same key, and the digest reveals damage.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use piecework_batch_api::history::{Attempt, AttemptEntry, OutputState};
use piecework_content::{BlobStore, Bucket, Digest, Entry};
use serde::{Deserialize, Serialize};

use super::error::Result;

/// The reason of a success whose record, output or files the bucket no longer has.
const LOST_REASON: &str = "ResultLost";
const LOST_MESSAGE: &str = "its result in the bucket has expired or is damaged";
/// How many objects S3 lists in one response. As many are read before their attempts are passed on.
const PAGE_OBJECTS: usize = 1000;
/// How many objects are read at a time.
pub const CONCURRENT_READS: usize = 32;

/// One attempt.
#[derive(Serialize, Deserialize)]
pub struct Record {
    pub entry: AttemptEntry,
    /// The blobs of its output and files, which were stored first.
    pub blobs: Vec<Digest>,
}

/// What the records say about one item.
#[derive(Debug, Default)]
pub struct Tally {
    pub has_succeeded: bool,
    pub failures: u32,
    pub interruptions: u32,
    /// The UIDs of the Pods that ran it without success.
    pub pods: BTreeSet<String>,
}

/// By item index. A Job that is not Indexed has only the item 0.
#[derive(Debug, Default)]
pub struct Tallies(BTreeMap<u32, Tally>);

impl Tallies {
    /// Counts an attempt that has not been counted before.
    pub fn add(&mut self, attempt: &Attempt) {
        let tally = self.0.entry(attempt.index.unwrap_or(0)).or_default();
        tally.has_succeeded |= attempt.has_succeeded();
        tally.failures += u32::from(attempt.failed);
        tally.interruptions += u32::from(attempt.interrupted);
        if !attempt.has_succeeded() {
            tally.pods.insert(attempt.pod_uid.clone());
        }
    }

    /// Returns the tally of an item, which is empty if it has no attempts.
    pub fn get(&self, index: u32) -> &Tally {
        static EMPTY: Tally =
            Tally { has_succeeded: false, failures: 0, interruptions: 0, pods: BTreeSet::new() };
        self.0.get(&index).unwrap_or(&EMPTY)
    }
}

/// The records of a Job, or of one of its completion indexes.
pub struct RecordLog {
    bucket: Bucket,
    directory: String,
    /// The keys of the objects that have been read.
    seen: BTreeSet<String>,
}

impl RecordLog {
    /// Sends no request. `bucket` must not renew blobs, because readers may be unable to write.
    pub fn new(bucket: Bucket, job_uid: &str, completion_index: Option<u32>) -> Self {
        let index = completion_index.map(|index| index.to_string()).unwrap_or_default();
        Self { bucket, directory: format!("attempts/{job_uid}/{index}"), seen: BTreeSet::new() }
    }

    /// Stores `records` atomically. Repeating this changes nothing.
    ///
    /// # Errors
    ///
    /// Fails if the bucket does.
    pub async fn append(&self, records: &[Record]) -> piecework_content::Result<()> {
        let json = serde_json::to_vec(records).map_err(std::io::Error::from)?;
        self.bucket
            .write(&format!("{}/{}", self.directory, Digest::of(&json).hex()), json.into())
            .await
    }

    /// Passes the attempts that no earlier call has to `accept`, in the order in which the bucket
    /// received them, so that all readers find the same first success. It can be cancelled.
    ///
    /// A damaged object counts as missing, and a success that lacks a blob as a failure.
    /// `changed` names the only completion indexes that can have new records, if those are known.
    ///
    /// # Errors
    ///
    /// Fails if the bucket or `accept` does.
    pub async fn read_new(
        &mut self,
        changed: Option<&BTreeSet<u32>>,
        mut accept: impl FnMut(Vec<AttemptEntry>) -> Result<()>,
    ) -> Result<()> {
        let mut objects = match changed {
            // Each index takes a request, and so does each page of the whole listing.
            Some(indexes) if indexes.len() * PAGE_OBJECTS <= self.seen.len() => {
                let lists = Vec::from_iter(indexes.iter().map(|index| self.list_index(*index)));
                stream::iter(lists).buffered(CONCURRENT_READS).try_concat().await?
            }
            _ => self.bucket.list_below(&self.directory).await?,
        };
        objects.retain(|object| !self.seen.contains(&object.name));
        objects.sort_by(|a, b| (a.modified, &a.name).cmp(&(b.modified, &b.name)));
        let names = Vec::from_iter(objects.into_iter().map(|object| object.name));
        for page in names.chunks(PAGE_OBJECTS) {
            let reads = Vec::from_iter(page.iter().map(|name| self.read_object(name)));
            let records: Vec<Record> =
                stream::iter(reads).buffered(CONCURRENT_READS).try_concat().await?;
            let blobs = Vec::from_iter(records.iter().flat_map(|record| &record.blobs).copied());
            let missing = BTreeSet::from_iter(self.bucket.find_missing(&blobs).await?);
            let mut entries = Vec::new();
            for Record { mut entry, blobs } in records {
                if entry.attempt.has_succeeded() && blobs.iter().any(|blob| missing.contains(blob))
                {
                    entry = AttemptEntry { attempt: mark_lost(entry.attempt), inline_output: None };
                }
                entries.push(entry);
            }
            accept(entries)?;
            self.seen.extend(page.iter().cloned());
        }
        Ok(())
    }

    /// Lists the objects of one completion index, with the names that they have in the whole log.
    async fn list_index(&self, index: u32) -> piecework_content::Result<Vec<Entry>> {
        let mut objects = self.bucket.list_below(&format!("{}{index}", self.directory)).await?;
        objects.iter_mut().for_each(|object| object.name = format!("{index}/{}", object.name));
        Ok(objects)
    }

    async fn read_object(&self, name: &str) -> Result<Vec<Record>> {
        let json = self.bucket.read(&format!("{}/{name}", self.directory)).await?;
        let whole = json.filter(|json| name.ends_with(&Digest::of(json).hex()));
        Ok(whole.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default())
    }
}

/// Turns an attempt into a failure that says that its result is gone.
pub fn mark_lost(attempt: Attempt) -> Attempt {
    Attempt {
        failed: true,
        exit_code: None,
        reason: LOST_REASON.into(),
        message: LOST_MESSAGE.into(),
        output: OutputState::Lost,
        output_blob: None,
        checksum: None,
        files: None,
        ..attempt
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn build_success(index: u32, blobs: Vec<Digest>) -> Record {
        let attempt = Attempt { index: Some(index), exit_code: Some(0), ..Attempt::default() };
        Record { entry: AttemptEntry { attempt, inline_output: None }, blobs }
    }

    async fn read(log: &mut RecordLog) -> Vec<(u32, bool)> {
        let mut found = Vec::new();
        let accept = |entries: Vec<AttemptEntry>| {
            let attempts = entries.iter().map(|entry| &entry.attempt);
            found.extend(attempts.map(|one| (one.index.unwrap(), one.has_succeeded())));
            Ok(())
        };
        log.read_new(None, accept).await.unwrap();
        found.sort();
        found
    }

    #[tokio::test]
    async fn only_a_whole_record_with_all_its_blobs_is_a_success() {
        let bucket = Bucket::in_memory();
        let stored = bucket.put_bytes("output".into()).await.unwrap();
        let blobs = [vec![stored], vec![stored, Digest::of(b"expired")], vec![]];
        for (index, blobs) in (0..).zip(blobs) {
            let log = RecordLog::new(bucket.clone(), "job", Some(index));
            log.append(&[build_success(index, blobs)]).await.unwrap();
        }
        let damaged = bucket.list("attempts/job/2").await.unwrap().remove(0).name;
        let other = serde_json::to_vec(&[build_success(3, vec![])]).unwrap();
        bucket.write(&format!("attempts/job/2/{damaged}"), other.into()).await.unwrap();

        let mut log = RecordLog::new(bucket.clone(), "job", None);
        assert_eq!(read(&mut log).await, [(0, true), (1, false)]);
        assert_eq!(read(&mut log).await, []);
        assert_eq!(read(&mut RecordLog::new(bucket, "job", Some(1))).await, [(1, false)]);
    }

    #[tokio::test]
    async fn a_large_log_is_listed_only_where_it_can_have_changed() {
        let bucket = Bucket::in_memory();
        let append = async |index| {
            let log = RecordLog::new(bucket.clone(), "job", Some(index));
            log.append(&[build_success(index, vec![])]).await.unwrap();
        };
        for index in 0..PAGE_OBJECTS as u32 {
            append(index).await;
        }
        let mut log = RecordLog::new(bucket.clone(), "job", None);
        assert_eq!(read(&mut log).await.len(), PAGE_OBJECTS);
        append(2000).await;
        append(2001).await;
        for (changed, expected) in [(vec![], vec![]), (vec![2001], vec![2001])] {
            let mut found = Vec::new();
            let accept = |entries: Vec<AttemptEntry>| {
                found.extend(entries.iter().filter_map(|entry| entry.attempt.index));
                Ok(())
            };
            log.read_new(Some(&BTreeSet::from_iter(changed)), accept).await.unwrap();
            assert_eq!(found, expected);
        }
        assert_eq!(read(&mut log).await, [(2000, true)]);
    }

    #[tokio::test]
    async fn reads_a_record_of_the_first_release() {
        let json = r#"[{"blobs":[],"entry":{"index":2,"pod":"a-2-pzqrc","podUid":"u",
            "container":"main","containerRole":"Main","restart":0,"node":"n",
            "createdAt":"2027-01-04T10:00:00Z","startedAt":"2027-01-04T10:00:01.456166535Z",
            "finishedAt":"2027-01-04T10:00:02Z","exitCode":0,"reason":"Completed","failed":false,
            "cpuMicroseconds":1595,"output":"Complete","outputBytes":0,"checksum":"0+0:00000000"}}]"#;
        let bucket = Bucket::in_memory();
        let key = format!("attempts/job/2/{}", Digest::of(json.as_bytes()).hex());
        bucket.write(&key, json.into()).await.unwrap();
        assert_eq!(read(&mut RecordLog::new(bucket, "job", None)).await, [(2, true)]);
    }
}
