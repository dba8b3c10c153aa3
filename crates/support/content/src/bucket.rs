//! Blobs and small named objects in a directory or an S3 bucket. Writes are atomic and durable.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Seek, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, future::try_join, stream};
use jiff::{SignedDuration, Timestamp};
use object_store::{
    GetOptions, GetRange, GetResult, GetResultPayload, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, local::LocalFileSystem, memory::InMemory, path::Path as ObjectPath,
};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::StreamReader;

use crate::{
    Blob, BlobStore, BlobStream, Digest, Error, Limits, Result,
    blobs::{collect, fail_when_idle, resume, verify},
    s3, stream_file,
};

pub(crate) const BLOBS: &str = "blobs";
/// How many small requests one operation has in flight.
pub(crate) const CONCURRENCY: usize = 16;
/// With more digests than this, one listing is cheaper than a request for each.
const MAX_SINGLE_LOOKUPS: usize = 500;
const RENEWAL_AGE: SignedDuration = SignedDuration::from_hours(7 * 24);
const FILE_PART_BYTES: u64 = 1 << 20;
/// S3 takes up to 10,000 parts of at least 5 MiB.
const S3_PART_BYTES: u64 = 5 << 20;
const S3_MAX_PARTS: u64 = 10_000;
/// Blobs leave this much of a disk, or a twentieth of a small one, to the server's other data.
const MAX_DISK_RESERVE_BYTES: u64 = 8 << 20;

/// A directory or a prefix of an S3 bucket. Clones are cheap.
///
/// Keys have the form `a/b/c`. Those below `blobs` belong to the [`BlobStore`].
///
/// # Errors
///
/// Requests can fail with [`Error::Unavailable`] or [`Error::Refused`], and writes also with
/// [`Error::Full`].
#[derive(Clone)]
pub struct Bucket {
    backend: Backend,
    prefix: ObjectPath,
    renew_before: Option<Timestamp>,
    reserve: Option<Arc<dyn Fn(u64) -> u64 + Send + Sync>>,
}

/// The filesystem of a directory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    pub capacity: u64,
    pub available: u64,
    /// The capacity divided by the number of inodes, or zero if that is unlimited.
    pub bytes_per_inode: u64,
}

#[derive(Clone)]
enum Backend {
    /// Created by the first write.
    Directory(PathBuf),
    Service(Arc<dyn ObjectStore>),
}

/// An object in a [`Bucket`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The last part of the key.
    pub name: String,
    /// The length in bytes.
    pub size: u64,
    /// When it was written, by the bucket's clock.
    pub modified: Timestamp,
}

impl From<ObjectMeta> for Entry {
    fn from(object: ObjectMeta) -> Self {
        let modified = Timestamp::from_microsecond(object.last_modified.timestamp_micros());
        Self {
            name: object.location.filename().unwrap_or_default().to_owned(),
            size: object.size,
            modified: modified.unwrap_or(Timestamp::MAX),
        }
    }
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Bucket {
    /// Like [`Self::open_with`], with the variables of this process.
    pub fn open(location: &str) -> Result<Self> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::open_with(location, variables)
    }

    /// Opens a directory, or `s3://BUCKET/PREFIX` with the usual `AWS_*` variables. Sends no
    /// request. Fails with [`Error::Invalid`] if the location or a variable is malformed.
    pub fn open_with(
        location: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self> {
        let reject = |reason: &str| Error::Invalid(format!("cannot use {location}: {reason}"));
        let Some((scheme, rest)) = location.split_once("://") else {
            return Ok(Self::directory(Path::new(location)));
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if scheme != "s3" || name.is_empty() {
            return Err(reject("expected s3://BUCKET/PREFIX"));
        }
        let prefix = ObjectPath::parse(prefix).map_err(|error| reject(&error.to_string()))?;
        let service = s3::connect(name, variables.into_iter().collect())
            .map_err(|error| reject(&error.to_string()))?;
        Ok(Self { prefix, ..Self::new(Backend::Service(Arc::new(service))) })
    }

    fn new(backend: Backend) -> Self {
        Self { backend, prefix: ObjectPath::default(), renew_before: None, reserve: None }
    }

    /// Uses a directory, which the first write creates with mode 0700.
    pub fn directory(path: &Path) -> Self {
        Self::new(Backend::Directory(path.to_owned()))
    }

    /// Creates an empty bucket for tests.
    pub fn in_memory() -> Self {
        Self::new(Backend::Service(Arc::new(InMemory::new())))
    }

    /// Returns the part of this bucket below `directory`.
    #[must_use]
    pub fn child(&self, directory: &str) -> Self {
        Self { prefix: self.locate(directory), ..self.clone() }
    }

    /// For a bucket whose objects expire by age: makes [`BlobStore::find_missing`] write the blobs
    /// that it finds again, if they are more than a week old at `now`.
    #[must_use]
    pub fn with_renewal(self, now: Timestamp) -> Self {
        Self { renew_before: now.checked_sub(RENEWAL_AGE).ok(), ..self }
    }

    /// Makes blobs leave `reserve(capacity)` more bytes of a directory's disk free.
    #[must_use]
    pub fn with_reserve(self, reserve: impl Fn(u64) -> u64 + Send + Sync + 'static) -> Self {
        Self { reserve: Some(Arc::new(reserve)), ..self }
    }

    /// Creates or replaces an object.
    pub async fn write(&self, key: &str, bytes: Bytes) -> Result<()> {
        self.connect_for_writing()?.put(&self.locate(key), bytes.into()).await?;
        Ok(())
    }

    /// Reads an object into memory, if it exists.
    pub async fn read(&self, key: &str) -> Result<Option<Bytes>> {
        let found = allow_missing(self.connect()?.get(&self.locate(key)).await)?;
        let Some(object) = found else { return Ok(None) };
        Ok(Some(object.bytes().await?))
    }

    /// Creates or replaces an object of `size` bytes, which need not fit in memory.
    pub async fn write_stream(&self, key: &str, size: u64, stream: BlobStream) -> Result<()> {
        let store = self.connect_for_writing()?;
        self.check_disk_space(size)?;
        let part_bytes = match self.backend {
            Backend::Directory(_) => FILE_PART_BYTES,
            Backend::Service(_) => S3_PART_BYTES.max(size.div_ceil(S3_MAX_PARTS)),
        };
        if size <= part_bytes {
            return self.write(key, collect(stream).await?).await;
        }
        let upload = store.put_multipart(&self.locate(key)).await?;
        self.write_parts(key, upload, stream, part_bytes).await
    }

    /// Starts to read an object at `offset`, if it exists. The size is that of all of it, and its
    /// bytes are not verified.
    pub async fn read_stream(&self, key: &str, offset: u64) -> Result<Option<Blob>> {
        let store = self.connect()?;
        let path = self.locate(key);
        let select = |offset: u64| {
            GetOptions::new().with_range((offset > 0).then_some(GetRange::Offset(offset)))
        };
        let found = allow_missing(store.get_opts(&path, select(offset)).await)?;
        let Some(object) = found else { return Ok(None) };
        let ObjectMeta { size, e_tag, .. } = object.meta.clone();
        // object_store continues a download by itself, but only in its first seconds.
        let reopen = move |received: u64| {
            let options = select(offset + received).with_if_match(e_tag.clone());
            let store = store.clone();
            let path = path.clone();
            async move { stream_object(store.get_opts(&path, options).await.ok()?).ok() }
        };
        Ok(Some(Blob { size, stream: resume(stream_object(object)?, reopen) }))
    }

    /// Describes an object, if it exists.
    pub async fn find(&self, key: &str) -> Result<Option<Entry>> {
        let found = allow_missing(self.connect()?.head(&self.locate(key)).await);
        if matches!(found, Err(Error::Refused(_))) {
            // The response to a HEAD has no body, so only a GET learns the reason.
            allow_missing(self.connect()?.get(&self.locate(key)).await)?;
        }
        Ok(found?.map(Entry::from))
    }

    /// Writes, reads, lists, and looks for a missing object, which S3 answers with 403 unless the
    /// keys may list it.
    pub async fn check_access(&self) -> Result<()> {
        let digest = self.put_bytes("piecework".into()).await?;
        self.read(&build_blob_key(&digest)).await?;
        let missing = format!("{BLOBS}/missing");
        match try_join(self.find(&missing), self.list(&missing)).await {
            Err(Error::Refused(message)) => Err(Error::Refused(format!(
                "the keys need the permission s3:ListBucket, also to see that an object is \
                 missing: {message}"
            ))),
            other => other.map(drop),
        }
    }

    /// Lists the objects directly in `directory`, in no particular order.
    pub async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        let listing = self.connect()?.list_with_delimiter(Some(&self.locate(directory))).await?;
        Ok(listing.objects.into_iter().map(Entry::from).collect())
    }

    /// Lists all objects below `directory`, each named by the rest of its key, in no order.
    pub async fn list_below(&self, directory: &str) -> Result<Vec<Entry>> {
        let prefix = self.locate(directory);
        let describe = |object: ObjectMeta| {
            let key = object.location.as_ref();
            let name = key.strip_prefix(prefix.as_ref()).unwrap_or(key).trim_start_matches('/');
            Entry { name: name.to_owned(), ..object.clone().into() }
        };
        Ok(self.connect()?.list(Some(&prefix)).map_ok(describe).try_collect().await?)
    }

    /// Lists the names of the directories at the top of this bucket.
    pub async fn list_children(&self) -> Result<Vec<String>> {
        let listing = self.connect()?.list_with_delimiter(Some(&self.prefix)).await?;
        let names = listing.common_prefixes.iter().filter_map(ObjectPath::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// Removes an object, if it exists.
    pub async fn delete(&self, key: &str) -> Result<()> {
        allow_missing(self.connect()?.delete(&self.locate(key)).await).map(drop)
    }

    /// Describes those of `digests` that are stored, and possibly other blobs.
    pub(crate) async fn find_blobs(&self, digests: &[Digest]) -> Result<Vec<Entry>> {
        let keys: BTreeSet<String> = digests.iter().map(build_blob_key).collect();
        if keys.len() > MAX_SINGLE_LOOKUPS {
            return self.list(BLOBS).await;
        }
        let lookups = stream::iter(keys).map(|key| async move { self.find(&key).await });
        let found: Vec<Option<Entry>> = lookups.buffered(CONCURRENCY).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Removes the partial files in `directory` that nobody has written since `cutoff`.
    pub(crate) async fn remove_partial(&self, directory: &str, cutoff: Timestamp) -> Result<()> {
        let Backend::Directory(root) = &self.backend else { return Ok(()) };
        let path = root.join(self.locate(directory).to_string());
        let Ok(mut files) = tokio::fs::read_dir(path).await else { return Ok(()) };
        while let Some(file) = files.next_entry().await? {
            // object_store writes to `NAME#NUMBER`, and omits such files from its listings.
            if file.file_name().as_encoded_bytes().contains(&b'#')
                && let Ok(metadata) = file.metadata().await
                && metadata.modified()? < std::time::SystemTime::from(cutoff)
            {
                tokio::fs::remove_file(file.path()).await?;
            }
        }
        Ok(())
    }

    /// Sends a blob in parts. Garage cancels the upload if another write of `key` ends first,
    /// which has stored the same bytes. The stream is still read to its end, which verifies it.
    async fn write_parts(
        &self,
        key: &str,
        upload: Box<dyn MultipartUpload>,
        stream: BlobStream,
        part_bytes: u64,
    ) -> Result<()> {
        let mut guard = AbortOnDrop(None);
        let upload = guard.0.insert(upload);
        let mut reader: Reader = Box::new(StreamReader::new(stream));
        let mut part = read_part(&mut reader, part_bytes).await?;
        let mut accepted = Some(());
        while accepted.is_some() && !part.is_empty() {
            // Concurrent uploads have passed the first check with the same free space.
            self.check_disk_space(part.len() as u64)?;
            let sending = upload.put_part(part.into()).map(allow_missing);
            (accepted, part) = try_join(sending, read_part(&mut reader, part_bytes)).await?;
        }
        if accepted.is_some() && allow_missing(upload.complete().await)?.is_some() {
            guard.0.take();
            return Ok(());
        }
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await?;
        let message = format!("the bucket cancelled the upload of {key}; try again");
        self.find(key).await?.map(drop).ok_or(Error::Unavailable(message))
    }

    /// Escapes each part of `key`, so that it cannot leave the prefix.
    fn locate(&self, key: &str) -> ObjectPath {
        let parts = key.split('/').filter(|part| !part.is_empty());
        parts.fold(self.prefix.clone(), |path, part| path.join(part))
    }

    fn connect(&self) -> Result<Arc<dyn ObjectStore>> {
        match &self.backend {
            Backend::Directory(root) if !root.try_exists()? => Ok(Arc::new(InMemory::new())),
            _ => self.connect_for_writing(),
        }
    }

    fn connect_for_writing(&self) -> Result<Arc<dyn ObjectStore>> {
        let root = match &self.backend {
            Backend::Directory(root) => root,
            Backend::Service(service) => return Ok(service.clone()),
        };
        if !root.is_dir() {
            piecework_fs::private::make_directory(root)
                .and_then(|()| fs::File::open(root.join(".."))?.sync_all())
                .map_err(|error| {
                    Error::Refused(format!("cannot create {}: {error}", root.display()))
                })?;
        }
        Ok(Arc::new(LocalFileSystem::new_with_prefix(root)?.with_fsync(true)))
    }

    /// Measures the filesystem of a directory, if it has a size.
    pub fn measure_disk(&self) -> Option<Disk> {
        let Backend::Directory(root) = &self.backend else { return None };
        let disk = root.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
        let capacity = disk.f_blocks.saturating_mul(disk.f_frsize);
        (capacity > 0).then(|| Disk {
            capacity,
            available: disk.f_bavail.saturating_mul(disk.f_frsize),
            bytes_per_inode: capacity.checked_div(disk.f_files).unwrap_or_default(),
        })
    }

    /// Returns how many more bytes of blobs fit on the disk, if that is known.
    pub(crate) fn measure_free_space(&self) -> Option<u64> {
        let Disk { capacity, available, .. } = self.measure_disk()?;
        let reserve = self.reserve.as_ref().map_or(0, |reserve| reserve(capacity));
        Some(available.saturating_sub(reserve + (capacity / 20).min(MAX_DISK_RESERVE_BYTES)))
    }

    fn check_disk_space(&self, bytes: u64) -> Result<()> {
        let Backend::Directory(root) = &self.backend else { return Ok(()) };
        if self.measure_free_space().is_some_and(|free| free < bytes) {
            return Err(Error::Full(format!(
                "the disk of the content store {} has no room for {bytes} more bytes; free some \
                 space there",
                root.display()
            )));
        }
        Ok(())
    }
}

#[async_trait]
impl BlobStore for Bucket {
    async fn find_missing(&self, digests: &[Digest]) -> Result<Vec<Digest>> {
        let entries = self.find_blobs(digests).await?;
        for entry in &entries {
            if Some(entry.modified) < self.renew_before
                && let Some(digest) = Digest::from_hex(&entry.name)
                && digests.contains(&digest)
            {
                let Blob { size, stream } = self.get(&digest).await?;
                self.put(&digest, size, stream).await?;
            }
        }
        let mut seen: BTreeSet<Digest> =
            entries.iter().filter_map(|entry| Digest::from_hex(&entry.name)).collect();
        Ok(digests.iter().copied().filter(|digest| seen.insert(*digest)).collect())
    }

    async fn put(&self, digest: &Digest, size: u64, stream: BlobStream) -> Result<()> {
        self.write_stream(&build_blob_key(digest), size, verify(*digest, size, stream)).await
    }

    async fn get(&self, digest: &Digest) -> Result<Blob> {
        let found = self.read_stream(&build_blob_key(digest), 0).await?;
        let Blob { size, stream } = found.ok_or(Error::NotFound(*digest))?;
        Ok(Blob { size, stream: verify(*digest, size, stream) })
    }

    async fn limits(&self) -> Result<Limits> {
        Ok(Limits::default())
    }
}

pub(crate) fn build_blob_key(digest: &Digest) -> String {
    format!("{BLOBS}/{}", digest.hex())
}

fn stream_object(object: GetResult) -> io::Result<BlobStream> {
    match object.payload {
        GetResultPayload::File(mut file, _) => {
            file.seek(SeekFrom::Start(object.range.start))?;
            Ok(stream_file(file))
        }
        GetResultPayload::Stream(chunks) => {
            Ok(fail_when_idle(chunks.err_into::<Error>().err_into::<io::Error>().boxed()))
        }
    }
}

fn allow_missing<T>(result: object_store::Result<T>) -> Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => Ok(Some(other?)),
    }
}

type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// Reads exactly `bytes`, except at the end. Some services require parts of equal size.
async fn read_part(reader: &mut Reader, bytes: u64) -> Result<Vec<u8>> {
    let mut part = Vec::with_capacity(bytes.min(S3_PART_BYTES) as usize);
    AsyncReadExt::take(reader, bytes).read_to_end(&mut part).await?;
    Ok(part)
}

/// Releases the parts of an upload that fails or is cancelled.
struct AbortOnDrop(Option<Box<dyn MultipartUpload>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let Some(mut upload) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { upload.abort().await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reusing_an_old_blob_renews_it() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = Bucket::directory(directory.path());
        let digest = bucket.put_bytes("text".into()).await.unwrap();
        let key = build_blob_key(&digest);
        let written = Timestamp::UNIX_EPOCH;
        fs::File::open(directory.path().join(&key)).unwrap().set_modified(written.into()).unwrap();
        for (age, is_renewed) in [(RENEWAL_AGE / 2, false), (RENEWAL_AGE * 2, true)] {
            let bucket = bucket.clone().with_renewal(written + age);
            assert!(bucket.find_missing(&[digest]).await.unwrap().is_empty());
            assert_eq!(bucket.find(&key).await.unwrap().unwrap().modified > written, is_renewed);
        }
    }

    #[tokio::test]
    async fn a_read_can_start_at_an_offset() {
        let directory = tempfile::tempdir().unwrap();
        for bucket in [Bucket::directory(directory.path()), Bucket::in_memory()] {
            bucket.write("key", "text".into()).await.unwrap();
            let Blob { size, stream } = bucket.read_stream("key", 1).await.unwrap().unwrap();
            assert_eq!((size, collect(stream).await.unwrap()), (4, "ext".into()));
        }
    }

    /// An upload that the service forgets after this many parts.
    #[derive(Debug)]
    struct CancelledUpload(i32);

    fn fail<T>() -> object_store::Result<T> {
        Err(object_store::Error::NotFound { path: String::new(), source: "NoSuchUpload".into() })
    }

    #[async_trait]
    impl MultipartUpload for CancelledUpload {
        fn put_part(&mut self, _: object_store::PutPayload) -> object_store::UploadPart {
            self.0 -= 1;
            std::future::ready(if self.0 < 0 { fail() } else { Ok(()) }).boxed()
        }

        async fn complete(&mut self) -> object_store::Result<object_store::PutResult> {
            fail()
        }

        async fn abort(&mut self) -> object_store::Result<()> {
            fail()
        }
    }

    #[tokio::test]
    async fn an_overtaken_upload_succeeds_if_its_blob_is_stored() {
        let digest = Digest::of(b"text");
        for parts in [0, 2, 4] {
            let bucket = Bucket::in_memory();
            let upload = async |text: &'static str| {
                let chunks = stream::iter(text.bytes().map(|byte| Ok(Bytes::from(vec![byte]))));
                let stream = verify(digest, 4, chunks.boxed());
                let upload = Box::new(CancelledUpload(parts));
                bucket.write_parts(&build_blob_key(&digest), upload, stream, 1).await
            };
            assert!(upload("text").await.unwrap_err().is_transient());
            bucket.put_bytes("text".into()).await.unwrap();
            upload("text").await.unwrap();
            assert!(matches!(upload("evil").await, Err(Error::Mismatch(_))));
        }
    }
}
