//! Names for roots.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{BlobStore, Digest, Error, Repository, Result, bucket::CONCURRENCY, find_digests};

pub(crate) const TAGS: &str = "tags";
const MAX_NAME_BYTES: usize = 512;
const MAX_TAGS: usize = 1000;
/// Far more than the root of an image takes.
const MAX_MEASURED_ROOT_BYTES: u64 = 256 << 10;

/// A name in a namespace that keeps a root alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    /// Up to 512 printable ASCII characters, such as an image reference.
    pub name: String,
    /// What the name refers to.
    pub root: Digest,
    /// When the tag was last set.
    pub created: Timestamp,
}

impl Tag {
    /// Returns the ID of the tag with this name. Unlike the name, it fits in a path segment.
    pub fn compute_id(name: &str) -> Digest {
        Digest::of(name.as_bytes())
    }
}

/// # Errors
///
/// These methods fail like those of [`crate::Bucket`].
#[allow(clippy::missing_errors_doc, reason = "documented on the block")]
impl Repository {
    /// Lists the tags by name.
    pub async fn list_tags(&self) -> Result<Vec<Tag>> {
        let entries = self.bucket.list(TAGS).await?;
        let ids: Vec<Digest> =
            entries.iter().filter_map(|entry| Digest::from_hex(&entry.name)).collect();
        let reads = stream::iter(ids).map(|id| async move { self.get_tag(&id).await });
        let found: Vec<Option<Tag>> = reads.buffered(CONCURRENCY).try_collect().await?;
        let mut tags: Vec<Tag> = found.into_iter().flatten().collect();
        tags.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(tags)
    }

    /// Returns the bytes of the blobs that tagged roots list. The result is cached.
    pub async fn measure_tagged(&self) -> Result<u64> {
        if let Some(bytes) = *self.quota.tagged.lock() {
            return Ok(bytes);
        }
        let mut digests = Vec::new();
        for tag in self.list_tags().await? {
            let root = self.bucket.get_bytes(&tag.root, MAX_MEASURED_ROOT_BYTES).await;
            digests.extend(find_digests(&root.unwrap_or_default()));
        }
        let mut blobs = self.bucket.find_blobs(&digests).await?;
        let names = BTreeSet::from_iter(digests.iter().map(Digest::hex));
        blobs.retain(|blob| names.contains(&blob.name));
        Ok(*self.quota.tagged.lock().insert(blobs.iter().map(|blob| blob.size).sum()))
    }

    /// Returns the tag with this [ID](Tag::compute_id).
    pub async fn get_tag(&self, id: &Digest) -> Result<Option<Tag>> {
        let key = build_key(id);
        let Some(bytes) = self.bucket.read(&key).await? else { return Ok(None) };
        serde_json::from_slice(&bytes).map_err(|error| {
            Error::Unavailable(format!(
                "{key} in the content store is damaged ({error}); remove it"
            ))
        })
    }

    /// Creates or replaces a tag. Also fails if the name is invalid, the root is incomplete or
    /// there are too many tags.
    pub async fn set_tag(&self, tag: &Tag) -> Result<()> {
        let is_printable = tag.name.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_printable || !(1..=MAX_NAME_BYTES).contains(&tag.name.len()) {
            return Err(Error::Invalid(format!(
                "a tag must have 1 to {MAX_NAME_BYTES} printable ASCII characters"
            )));
        }
        self.check_root(&tag.root).await?;
        let _turn = self.tag_write.lock().await;
        if let Some(bytes) = self.bucket.read(&build_key(&Tag::compute_id(&tag.name))).await? {
            // Protects the old root for a Job that has resolved the tag but does not exist yet.
            // Damage does not keep a tag from being replaced.
            if let Ok(old) = serde_json::from_slice::<Tag>(&bytes)
                && let Err(error) = self.check_root(&old.root).await
                && error.is_transient()
            {
                return Err(error);
            }
        } else if self.bucket.list(TAGS).await?.len() >= MAX_TAGS {
            return Err(Error::Full(format!(
                "the namespace already has {MAX_TAGS} tags; remove some images"
            )));
        }
        self.write_tag(tag).await
    }

    pub(crate) async fn write_tag(&self, tag: &Tag) -> Result<()> {
        let json = serde_json::to_vec(tag).map_err(std::io::Error::from)?;
        self.bucket.write(&build_key(&Tag::compute_id(&tag.name)), json.into()).await?;
        self.quota.tagged.lock().take();
        Ok(())
    }

    /// Removes the tag with this ID, and returns whether it existed.
    pub async fn delete_tag(&self, id: &Digest) -> Result<bool> {
        let existed = self.bucket.find(&build_key(id)).await?.is_some();
        self.bucket.delete(&build_key(id)).await?;
        Ok(existed)
    }
}

fn build_key(id: &Digest) -> String {
    format!("{TAGS}/{}", id.hex())
}
