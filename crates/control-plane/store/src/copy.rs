//! Copies a store into an empty one and verifies the result.
//!
//! The copy fails if the source changes while it runs. A marker key makes the target unusable until
//! the copy is complete.

use crate::{
    error::{CopyError, Error},
    model::{Entry, Expect, Op, Revision, Transaction},
    store::Store,
};

/// Maximum entries per transaction. etcd accepts 128 operations.
pub const MAX_COPY_BATCH_ENTRIES: usize = 100;
/// Maximum key and value bytes per transaction, unless a single entry is larger. etcd accepts 1.5
/// MiB.
pub const MAX_COPY_BATCH_BYTES: usize = 1 << 20;
/// Entries read at a time.
const PAGE_SIZE: usize = 1000;
/// Present in the target until the copy is complete. It sorts after all other keys, so the pages of
/// both stores line up.
const INCOMPLETE_MARKER_KEY: &str = "~unfinished-copy";

/// The result of a successful [`copy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopySummary {
    /// The number of entries copied.
    pub entries: usize,
    /// The source's revision that was copied.
    pub revision: Revision,
}

/// Copies the current state of `from` into `to` and compares the two.
///
/// The target assigns its own revisions, so open it with a first revision above the source's. It
/// stays unusable until [`mark_complete`] is called.
///
/// # Errors
///
/// Returns [`Error::Copy`] if `to` is not empty, if either store is an incomplete copy, or if
/// either is modified during the copy. Errors from the stores are passed on.
pub async fn copy(from: &dyn Store, to: &dyn Store) -> Result<CopySummary, Error> {
    let summary = copy_snapshot(from, to).await?;
    verify(from, summary.revision, to).await?;
    Ok(summary)
}

/// Like [`copy`], for a source that is in use. It copies one revision, and compares nothing.
///
/// # Errors
///
/// Fails like [`copy`], or if the source compacts that revision meanwhile.
pub async fn copy_snapshot(from: &dyn Store, to: &dyn Store) -> Result<CopySummary, Error> {
    check_complete(from).await?;
    check_complete(to).await?;
    if !to.list("", None, 1, None).await?.entries.is_empty() {
        return Err(Error::Copy(CopyError::TargetNotEmpty));
    }
    let revision = from.revision().await?;
    commit_op(
        to,
        Op::Put { key: INCOMPLETE_MARKER_KEY.into(), expect: Expect::Absent, value: "yes".into() },
    )
    .await?;
    let mut entries = 0;
    let mut start = None;
    loop {
        let page = from.list("", start.as_deref(), PAGE_SIZE, Some(revision)).await?;
        for batch in split_batches(&page.entries) {
            entries += batch.len();
            let put = |entry: &Entry| Op::Put {
                key: entry.key.clone(),
                expect: Expect::Absent,
                value: entry.value.clone(),
            };
            to.commit(Transaction { ops: batch.iter().map(put).collect(), relaxed: false })
                .await
                .map_err(|error| match (error, batch) {
                (Error::TooLarge(reason), [entry]) => Error::TooLarge(format!(
                    "{} has {} bytes: {reason}",
                    entry.key,
                    entry.value.len()
                )),
                (error, _) => error,
            })?;
        }
        start = page.next;
        if start.is_none() {
            break;
        }
    }
    Ok(CopySummary { entries, revision })
}

/// Marks the target as usable. Call it after [`copy`] and any other setup of the target.
///
/// # Errors
///
/// Returns the store's error if the commit fails.
pub async fn mark_complete(target: &dyn Store) -> Result<(), Error> {
    commit_op(target, Op::Delete { key: INCOMPLETE_MARKER_KEY.into(), expect: Expect::Anything })
        .await
}

async fn commit_op(store: &dyn Store, op: Op) -> Result<(), Error> {
    store.commit(Transaction { ops: vec![op], relaxed: false }).await.map(drop)
}

/// Checks that the store is not an incomplete copy, which would make agents terminate the Pods
/// missing from it.
///
/// # Errors
///
/// Returns [`Error::Copy`] if it is, or the store's error if the read fails.
pub async fn check_complete(store: &dyn Store) -> Result<(), Error> {
    if store.get(INCOMPLETE_MARKER_KEY).await?.0.is_some() {
        return Err(Error::Copy(CopyError::Incomplete));
    }
    Ok(())
}

/// Splits a page into batches that each fit in one transaction.
fn split_batches(mut entries: &[Entry]) -> Vec<&[Entry]> {
    let mut batches = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fit = entries.iter().take(MAX_COPY_BATCH_ENTRIES).take_while(|entry| {
            bytes += entry.key.len() + entry.value.len();
            bytes <= MAX_COPY_BATCH_BYTES
        });
        let (batch, rest) = entries.split_at(fit.count().max(1));
        batches.push(batch);
        entries = rest;
    }
    batches
}

async fn verify(from: &dyn Store, revision: Revision, to: &dyn Store) -> Result<(), Error> {
    let target_revision = to.revision().await?;
    let mut start = None;
    loop {
        let source = from.list("", start.as_deref(), PAGE_SIZE, Some(revision)).await?;
        let target = to.list("", start.as_deref(), PAGE_SIZE, Some(target_revision)).await?;
        let key_values = |entries: &[Entry]| {
            let copied = entries.iter().filter(|entry| &*entry.key != INCOMPLETE_MARKER_KEY);
            copied.map(|entry| (entry.key.clone(), entry.value.clone())).collect::<Vec<_>>()
        };
        // The target also has the marker key, so it may have one more page.
        if key_values(&source.entries) != key_values(&target.entries)
            || (source.next.is_some() && source.next != target.next)
        {
            return Err(Error::Copy(CopyError::Mismatch));
        }
        start = target.next;
        if start.is_none() {
            break;
        }
    }
    if from.revision().await? != revision {
        return Err(Error::Copy(CopyError::SourceModified));
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{EmbeddedOptions, EmbeddedStore, tests::conformance::set};

    fn entry(key: &str, bytes: usize) -> Entry {
        Entry {
            key: key.into(),
            value: vec![b'x'; bytes].into(),
            create_revision: 1,
            mod_revision: 1,
        }
    }

    #[test]
    fn batches_fit_into_transactions() {
        let sizes = |entries: &[Entry]| {
            split_batches(entries).iter().map(|batch| batch.len()).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[]), Vec::<usize>::new());
        assert_eq!(sizes(&vec![entry("a", 1); 250]), [100, 100, 50]);
        assert_eq!(
            sizes(&[entry("a", 1 << 19), entry("b", 1 << 19), entry("c", 2 << 20), entry("d", 1)]),
            [1, 1, 1, 1]
        );
    }

    fn open(directory: &std::path::Path, first_revision: Revision) -> Arc<EmbeddedStore> {
        EmbeddedStore::open(
            directory,
            EmbeddedOptions { first_revision, ..EmbeddedOptions::default() },
        )
        .unwrap()
    }

    #[tokio::test]
    async fn detects_interrupted_copy() {
        let source_dir = tempfile::tempdir().unwrap();
        let target_dir = tempfile::tempdir().unwrap();
        let from = open(source_dir.path(), 0);
        let to = open(target_dir.path(), 0);
        for number in 0..3 * MAX_COPY_BATCH_ENTRIES {
            set(&*from, &format!("/k/{number}"), "v").await;
        }
        copy(&*from, &*to).await.unwrap();
        // The marker is the oldest entry, so it is there wherever the copy stops.
        let entries = to.list("", None, PAGE_SIZE, None).await.unwrap().entries;
        let (marker, copied) = entries.split_last().unwrap();
        assert_eq!(&*marker.key, INCOMPLETE_MARKER_KEY);
        assert!(copied.iter().all(|entry| entry.create_revision > marker.create_revision));
        assert!(check_complete(&*to).await.is_err() && check_complete(&*from).await.is_ok());
        assert!(copy(&*from, &*to).await.unwrap_err().to_string().contains("did not complete"));
    }

    #[tokio::test]
    async fn copies_all_entries_at_higher_revisions() {
        let source_dir = tempfile::tempdir().unwrap();
        let target_dir = tempfile::tempdir().unwrap();
        let from = open(source_dir.path(), 0);
        for number in 0..2000 {
            set(&*from, &format!("/k/{number:04}"), &number.to_string()).await;
        }
        let to = open(target_dir.path(), from.revision().await.unwrap());
        let copied = copy(&*from, &*to).await.unwrap();
        assert_eq!(copied, CopySummary { entries: 2000, revision: 2001 });
        assert!(check_complete(&*to).await.is_err());
        mark_complete(&*to).await.unwrap();
        let entry = to.get("/k/0000").await.unwrap().0.unwrap();
        assert!(entry.mod_revision > 2001 && entry.value == "0");
        assert!(copy(&*from, &*to).await.unwrap_err().to_string().contains("not empty"));
        drop(to);
        let newest = open(target_dir.path(), 0).revision().await.unwrap();
        assert!(newest > 2001);
    }
}
