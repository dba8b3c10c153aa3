//! Everything of one store into another, empty one, and the proof that it is there.
//!
//! In: two stores. Out: how much was copied. Never: a target that holds something already; a source that changed meanwhile without being
//! told.

use crate::error::{CopyError, Error};
use crate::model::{Entry, Expect, Op, Revision, Transaction};
use crate::store::Store;

/// Entries of one transaction; etcd takes 128 operations.
pub const COPIED_ENTRIES: usize = 100;
/// Bytes of keys and values of one transaction, unless one entry alone has more; etcd takes 1.5 MiB.
pub const COPIED_BYTES: usize = 1 << 20;
/// Entries read at a time.
const PAGE: usize = 1000;
/// In the target until the copy is whole. It is the last of all keys, so the pages before it are those of the source.
const UNFINISHED: &str = "~unfinished-copy";

/// What was copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copied {
    pub entries: usize,
    /// The source's revision that was copied.
    pub revision: Revision,
}

/// Copies the newest state of `from` into `to` and compares the two. Revisions of `to` are its own: open it so that they begin above those
/// of `from`. `to` is of no use until it is marked as whole.
///
/// Errors: `Copy` when `to` is not empty, or when the two differ afterwards, as when somebody writes to one of them.
pub async fn copy(from: &dyn Store, to: &dyn Store) -> Result<Copied, Error> {
    check_whole(from).await?;
    check_whole(to).await?;
    if !to.list("", None, 1, None).await?.entries.is_empty() {
        return Err(Error::Copy(CopyError::TargetNotEmpty));
    }
    let revision = from.revision().await?;
    alone(to, Op::Put { key: UNFINISHED.into(), expect: Expect::Absent, value: "yes".into() }).await?;
    let (mut entries, mut start) = (0, None);
    loop {
        let page = from.list("", start.as_deref(), PAGE, Some(revision)).await?;
        for batch in batches(&page.entries) {
            entries += batch.len();
            let put = |entry: &Entry| Op::Put { key: entry.key.clone(), expect: Expect::Absent, value: entry.value.clone() };
            to.commit(Transaction { ops: batch.iter().map(put).collect(), relaxed: false }).await.map_err(|error| {
                match (error, batch) {
                    (Error::TooLarge(why), [entry]) => Error::TooLarge(format!("{} has {} bytes: {why}", entry.key, entry.value.len())),
                    (error, _) => error,
                }
            })?;
        }
        start = page.next;
        if start.is_none() {
            break;
        }
    }
    verify(from, revision, to).await?;
    Ok(Copied { entries, revision })
}

/// After `copy`, and whatever else belongs to the target.
pub async fn mark_whole(target: &dyn Store) -> Result<(), Error> {
    alone(target, Op::Delete { key: UNFINISHED.into(), expect: Expect::Anything }).await
}

async fn alone(store: &dyn Store, op: Op) -> Result<(), Error> {
    store.commit(Transaction { ops: vec![op], relaxed: false }).await.map(drop)
}

/// Errors: `Copy` when the store is the target of a copy that did not end well. An agent would end the Pods that are missing in it.
pub async fn check_whole(store: &dyn Store) -> Result<(), Error> {
    if store.get(UNFINISHED).await?.0.is_some() {
        return Err(Error::Copy(CopyError::Incomplete));
    }
    Ok(())
}

/// Parts of a page that fit into one transaction.
fn batches(mut entries: &[Entry]) -> Vec<&[Entry]> {
    let mut found = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fit = entries.iter().take(COPIED_ENTRIES).take_while(|entry| {
            bytes += entry.key.len() + entry.value.len();
            bytes <= COPIED_BYTES
        });
        let (batch, rest) = entries.split_at(fit.count().max(1));
        found.push(batch);
        entries = rest;
    }
    found
}

async fn verify(from: &dyn Store, revision: Revision, to: &dyn Store) -> Result<(), Error> {
    let at = to.revision().await?;
    let mut start = None;
    loop {
        let (source, target) =
            (from.list("", start.as_deref(), PAGE, Some(revision)).await?, to.list("", start.as_deref(), PAGE, Some(at)).await?);
        let plain = |entries: &[Entry]| {
            let copied = entries.iter().filter(|entry| &*entry.key != UNFINISHED);
            copied.map(|entry| (entry.key.clone(), entry.value.clone())).collect::<Vec<_>>()
        };
        // The target has one more, so its pages end last.
        if plain(&source.entries) != plain(&target.entries) || (source.next.is_some() && source.next != target.next) {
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
    use std::task::{Context, Waker};

    use super::*;
    use crate::tests::conformance::set;
    use crate::{EmbeddedOptions, EmbeddedStore};
    use std::sync::Arc;

    fn entry(key: &str, bytes: usize) -> Entry {
        Entry { key: key.into(), value: vec![b'x'; bytes].into(), create_revision: 1, mod_revision: 1 }
    }

    #[test]
    fn batches_fit_into_transactions() {
        let sizes = |entries: &[Entry]| batches(entries).iter().map(|batch| batch.len()).collect::<Vec<_>>();
        assert_eq!(sizes(&[]), Vec::<usize>::new());
        assert_eq!(sizes(&vec![entry("a", 1); 250]), [100, 100, 50]);
        assert_eq!(sizes(&[entry("a", 1 << 19), entry("b", 1 << 19), entry("c", 2 << 20), entry("d", 1)]), [1, 1, 1, 1]);
    }

    fn open(directory: &std::path::Path, first_revision: Revision) -> Arc<EmbeddedStore> {
        EmbeddedStore::open(directory, EmbeddedOptions { first_revision, ..EmbeddedOptions::default() }).unwrap()
    }

    #[tokio::test]
    async fn a_copy_that_was_cut_off_is_known_as_such() {
        let (left, right) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from, to) = (open(left.path(), 0), open(right.path(), 0));
        for number in 0..3 * COPIED_ENTRIES {
            set(&*from, &format!("/k/{number}"), "v").await;
        }
        let mut copying = Box::pin(copy(&*from, &*to));
        while to.get("/k/0").await.unwrap().0.is_none() {
            assert!(copying.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            tokio::task::yield_now().await;
        }
        drop(copying);
        assert!(check_whole(&*to).await.is_err() && check_whole(&*from).await.is_ok());
        assert!(copy(&*from, &*to).await.unwrap_err().to_string().contains("did not end well"));
    }

    #[tokio::test]
    async fn a_copy_is_whole_and_goes_on_above() {
        let (left, right) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let from = open(left.path(), 0);
        for number in 0..2000 {
            set(&*from, &format!("/k/{number:04}"), &number.to_string()).await;
        }
        let to = open(right.path(), from.revision().await.unwrap());
        let copied = copy(&*from, &*to).await.unwrap();
        assert_eq!(copied, Copied { entries: 2000, revision: 2001 });
        assert!(check_whole(&*to).await.is_err());
        mark_whole(&*to).await.unwrap();
        let entry = to.get("/k/0000").await.unwrap().0.unwrap();
        assert!(entry.mod_revision > 2001 && entry.value == "0");
        assert!(copy(&*from, &*to).await.unwrap_err().to_string().contains("not empty"));
        drop(to);
        let newest = open(right.path(), 0).revision().await.unwrap();
        assert!(newest > 2001);
    }
}
