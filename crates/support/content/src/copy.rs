//! Copies the content of a cluster between a bucket and a directory.

use futures::{StreamExt, TryStreamExt, stream};

use crate::{
    BlobStore, Bucket, Digest, Error, Repository, Result, Tag,
    bucket::{BLOBS, CONCURRENCY, build_blob_key},
    hold::HOLDS,
};

/// Adds the blobs, holds and tags of each repository in `from`, which may be in use, to `to`. Of
/// two tags with one name, the later one stays. It can be repeated after an interruption.
///
/// # Errors
///
/// Fails if either bucket does, or with [`Error::Invalid`] for a damaged blob.
pub async fn copy_repositories(from: &Bucket, to: &Bucket) -> Result<()> {
    for name in from.list_children().await? {
        let [from, to] = [from, to].map(|parent| Repository::new(parent.child(&name), None));
        // References are read first and written last, so that none lacks its blobs.
        let tags = from.list_tags().await?;
        let holds = from.bucket.list(HOLDS).await?;
        let blobs = from.bucket.list(BLOBS).await?;
        let digests: Vec<Digest> =
            blobs.iter().filter_map(|blob| Digest::from_hex(&blob.name)).collect();
        let missing = to.find_missing(&digests).await?;
        let copies =
            stream::iter(missing).map(|digest| copy_blob(&from.bucket, &to.bucket, digest));
        match copies.buffer_unordered(CONCURRENCY).try_collect::<()>().await {
            Err(Error::Mismatch(digest)) => {
                let key = build_blob_key(&digest);
                return Err(Error::Invalid(format!("{name}/{key} is damaged; remove it")));
            }
            other => other?,
        }
        for hold in holds {
            to.bucket.child(HOLDS).write(&hold.name, bytes::Bytes::new()).await?;
        }
        for tag in tags {
            let existing = to.get_tag(&Tag::compute_id(&tag.name)).await?;
            if existing.is_none_or(|existing| existing.created < tag.created) {
                to.write_tag(&tag).await?;
            }
        }
    }
    Ok(())
}

async fn copy_blob(from: &Bucket, to: &Bucket, digest: Digest) -> Result<()> {
    match from.get(&digest).await {
        Ok(blob) => to.put(&digest, blob.size, blob.stream).await,
        // It was garbage.
        Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
