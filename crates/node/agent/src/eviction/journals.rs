//! Makes a member's items wait while their output fills the storage budget (spec/team.md).
//!
//! Output only passes through a journal, so it is no reason for an eviction. The largest journals
//! get the budget first, so that an item can always end, and the others are paused.

use std::collections::BTreeMap;

use piecework_runner::journal::{HeaderField, JOURNAL_FILE, Journal, MIN_CONSUMED_BYTES};
use tokio::time::Instant;

use crate::{host::paths::Paths, limits::OVERSIZED_OUTPUT_TIMEOUT};

/// The state of a paused journal.
#[derive(Clone, Copy)]
struct Pause {
    /// More than this shows that the item writes past its runner.
    max_bytes: u64,
    /// When the pause began, or a consumer was last seen.
    read_at: Instant,
}

/// The paused journals of one member, by the UID of their Pod.
#[derive(Default)]
pub struct PausedJournals(BTreeMap<String, Pause>);

impl PausedJournals {
    /// Pauses and resumes the journals of the member's running Pods. Returns the Pods for which
    /// waiting cannot help. Blocks briefly.
    pub fn update<'a>(
        &mut self,
        paths: &Paths,
        uids: impl Iterator<Item = &'a String>,
        budget_bytes: u64,
    ) -> Vec<&'a String> {
        let open = |uid: &str| Journal::open(&paths.batch(uid).join(JOURNAL_FILE)).ok();
        let mut sizes =
            Vec::from_iter(uids.filter_map(|uid| Some((open(uid)?.measure().ok()?, uid))));
        sizes.sort();
        let earlier = std::mem::take(&mut self.0);
        let mut total: u64 = 0;
        let mut hopeless = Vec::new();
        for (size, uid) in sizes.into_iter().rev() {
            let Some(journal) = open(uid) else { continue };
            total = total.saturating_add(size);
            let is_paused = total > budget_bytes;
            if journal.get(HeaderField::Paused) != u64::from(is_paused) {
                let _ = journal.set(HeaderField::Paused, is_paused.into());
            }
            if !is_paused {
                continue;
            }
            let mut pause = earlier.get(uid).copied().unwrap_or_else(|| Pause {
                // The runner notices a little later, and a filesystem can allocate ahead.
                max_bytes: 2 * journal.measure().unwrap_or(size).max(MIN_CONSUMED_BYTES),
                read_at: Instant::now(),
            });
            if journal.has_consumer() {
                pause.read_at = Instant::now();
            }
            let is_unread = pause.read_at.elapsed() >= OVERSIZED_OUTPUT_TIMEOUT;
            if size > pause.max_bytes || (size > budget_bytes && is_unread) {
                hopeless.push(uid);
            }
            self.0.insert(uid.clone(), pause);
        }
        hopeless
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, io::Write};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_beyond_the_budget_waits_and_fails_only_if_that_cannot_help() {
        let directory = tempfile::tempdir().unwrap();
        let paths = Paths::new(directory.path().to_owned());
        let uids = ["large", "small"].map(String::from);
        let locate = |uid: &str| paths.batch(uid).join(JOURNAL_FILE);
        let grow = |uid: &str, mebibytes: usize| {
            fs::create_dir_all(paths.batch(uid)).unwrap();
            let mut file = fs::File::options().create(true).append(true).open(locate(uid)).unwrap();
            file.write_all(&vec![1; mebibytes << 20]).unwrap();
        };
        let mut paused = PausedJournals::default();
        let mut update = |budget: u64| {
            let hopeless = paused.update(&paths, uids.iter(), budget << 20);
            let read = |uid: &String| Journal::open(&locate(uid)).unwrap().get(HeaderField::Paused);
            (uids.each_ref().map(read), hopeless)
        };
        grow("large", 5);
        grow("small", 3);
        assert_eq!(update(9), ([0, 0], vec![]));
        assert_eq!(update(6), ([0, 1], vec![]));
        assert_eq!(update(4), ([1, 1], vec![]));

        let consumer = Journal::open(&locate("large")).unwrap();
        consumer.announce_consumer();
        tokio::time::advance(OVERSIZED_OUTPUT_TIMEOUT).await;
        assert_eq!(update(4), ([1, 1], vec![]));
        drop(consumer);
        tokio::time::advance(OVERSIZED_OUTPUT_TIMEOUT).await;
        assert_eq!(update(4), ([1, 1], vec![&uids[0]]));

        grow("large", 7);
        grow("small", 6);
        assert_eq!(update(13), ([0, 1], vec![&uids[1]]));
    }
}
