//! Remembers where the files of a directory's last upload are, so that they need not be read again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::Path,
    time::{Duration, SystemTime},
};

use piecework_content::Digest;
use piecework_fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};

use crate::{Content, Entry, Selection, Stamp, selection::NANOS_PER_SECOND};

/// More than a tick of the clock that the kernel stamps files with.
const TICK_NANOS: i64 = 25_000_000;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Cache {
    /// The length of each blob in bytes.
    pub sizes: BTreeMap<Digest, u64>,
    /// Has no stamp for a file that could have changed without getting a new one.
    pub files: Vec<(Entry, Option<Stamp>)>,
}

impl Cache {
    /// Returns an empty cache if the file is missing or damaged.
    pub fn read(path: &Path) -> Self {
        serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default()
    }

    pub fn write(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        write_atomic(path, &serde_json::to_vec(self)?, 0o600, Durability::Unsynced)
    }

    /// Returns the stored contents of unchanged files, by their index in `selection`.
    ///
    /// A blob is given up if it is `missing`, if most of it is outdated, or if one of its files is
    /// no longer selected. That file may be a secret that was uploaded by mistake.
    pub fn find_reusable(
        &self,
        selection: &Selection,
        missing: Vec<Digest>,
    ) -> Vec<(usize, Content)> {
        let mut unusable = BTreeSet::from_iter(missing);
        let mut used = BTreeMap::<Digest, u64>::new();
        let mut unchanged = Vec::new();
        for (file, stamp) in &self.files {
            let Some(content) = file.content() else { continue };
            match selection.entries.binary_search_by(|entry| entry.path.cmp(&file.path)) {
                Ok(index) if *stamp == Some(selection.stamps[index]) => {
                    for (digest, extent) in content.list_extents() {
                        *used.entry(digest).or_default() += extent.length;
                    }
                    unchanged.push((index, content.clone()));
                }
                Ok(_) => {}
                Err(_) => unusable.extend(content.blobs.iter().copied()),
            }
        }
        used.retain(|digest, bytes| {
            !unusable.contains(digest)
                && self.sizes.get(digest).is_some_and(|size| *bytes >= size / 2)
        });
        unchanged.retain(|(_, content)| content.blobs.iter().all(|blob| used.contains_key(blob)));
        unchanged
    }
}

/// Waits until a further write to any of the files would change its stamp. Returns the stamps,
/// except those that lie in the future.
#[allow(clippy::disallowed_methods)] // Only the real time can be compared with that of files.
pub(crate) async fn wait_until_cacheable(stamps: &[Stamp]) -> Vec<Option<Stamp>> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_nanos()).unwrap_or_default();
    let delays = Vec::from_iter(stamps.iter().map(|stamp| find_delay(stamp.ctime, now)));
    let longest = delays.iter().copied().max().flatten().unwrap_or_default();
    tokio::time::sleep(longest).await;
    stamps.iter().zip(delays).map(|(stamp, delay)| delay.map(|_| *stamp)).collect()
}

/// Returns how much longer a write could get the timestamp `ctime`, unless that is in the future.
fn find_delay(ctime: i64, now: i64) -> Option<Duration> {
    // Some filesystems count whole seconds, and FAT counts pairs of them.
    let rounding = if ctime % NANOS_PER_SECOND == 0 { 2 * NANOS_PER_SECOND } else { 0 };
    let nanos = ctime.saturating_add(rounding + TICK_NANOS).saturating_sub(now);
    (ctime <= now).then(|| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_the_granularity_of_a_timestamp() {
        for (ctime, delay) in [(9001, Some(0)), (9490, Some(15)), (9000, Some(1525)), (9501, None)]
        {
            let found = find_delay(ctime * 1_000_000, 9_500_000_000);
            assert_eq!(found, delay.map(Duration::from_millis), "{ctime}");
        }
    }
}
