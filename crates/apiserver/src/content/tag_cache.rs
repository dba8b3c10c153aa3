//! Repeats the last answer about a tag while the bucket fails.
//!
//! Nodes look up every image's name, so an outage would otherwise stop Pods that need no content.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use piecework_content::{Digest, Error, Tag};

const MAX_ANSWERS: usize = 4096;
/// How long to wait for the bucket if there is an earlier answer.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The last answers, by the namespace's UID and the tag's ID.
#[derive(Default)]
pub(crate) struct TagCache(Mutex<BTreeMap<(String, Digest), Option<Tag>>>);

impl TagCache {
    /// Returns the result of `read`, or else the last one that succeeded.
    pub(super) async fn get(
        &self,
        key: (String, Digest),
        read: impl Future<Output = Result<Option<Tag>, Error>>,
    ) -> Result<Option<Tag>, Error> {
        let last = self.0.lock().get(&key).cloned();
        let tag = match last {
            Some(last) => match tokio::time::timeout(READ_TIMEOUT, read).await {
                Ok(Ok(tag)) => tag,
                _ => return Ok(last),
            },
            // Clients take a refusal to mean that the server has no tags for them.
            None => read.await.map_err(|error| Error::Unavailable(error.to_string()))?,
        };
        let mut answers = self.0.lock();
        if answers.len() >= MAX_ANSWERS {
            answers.clear();
        }
        answers.insert(key, tag.clone());
        Ok(tag)
    }

    /// Drops the answers about a tag that has changed.
    pub(crate) fn forget(&self, id: &Digest) {
        self.0.lock().retain(|key, _| key.1 != *id);
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn only_an_unchanged_tag_is_answered_during_an_outage() {
        let (cache, id) = (TagCache::default(), Digest::of(b"a"));
        let fail = || cache.get(("n".into(), id), ready(Err(Error::Refused("denied".into()))));
        assert!(cache.get(("n".into(), id), ready(Ok(None))).await.is_ok());
        assert!(matches!(fail().await, Ok(None)));
        cache.forget(&id);
        assert!(matches!(fail().await, Err(Error::Unavailable(_))));
    }
}
