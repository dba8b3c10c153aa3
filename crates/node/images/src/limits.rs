//! Size limits and timeouts that protect against untrusted archives and registries.

use std::time::Duration;

use crate::Error;

/// Bytes of an image manifest, an index or an `index.json`; the distribution specification asks
/// registries to accept 4 MiB.
pub const MAX_MANIFEST_BYTES: u64 = 4 << 20;
/// Bytes of an image configuration.
pub const MAX_CONFIG_BYTES: u64 = 8 << 20;
/// Bytes of a token response, and of a credential helper's output.
pub const MAX_TOKEN_BYTES: u64 = 1 << 20;
/// Bytes of a registry's error body. For a longer one, only the status is reported.
pub const MAX_ERROR_BODY_BYTES: u64 = 16 << 10;
/// Redirections that are followed for one request.
pub const MAX_REDIRECTIONS: usize = 10;
/// Credentials that one pull tries per host, most specific first.
pub const MAX_CREDENTIALS: usize = 32;
/// Bytes of an archive entry's header, long names and attributes, which are held in memory.
pub const MAX_ENTRY_HEADER_BYTES: u64 = 4 << 20;
/// Layers of one image. overlayfs stacks 500 lower directories, and the runtime adds one.
pub const MAX_LAYERS: usize = 499;
/// Depth of indexes within indexes before a manifest must be reached.
pub const MAX_INDEX_DEPTH: usize = 4;
/// Longest path inside a layer, in bytes (PATH_MAX).
pub const MAX_PATH_BYTES: usize = 4096;
/// Symlinks followed while creating a path inside a layer. Matches the kernel's limit.
pub const MAX_LINKS: usize = 40;
/// Data extents in one sparse file.
pub const MAX_SPARSE_PARTS: u64 = 1 << 20;
/// Longest value of one extended attribute taken from a layer, in bytes (XATTR_SIZE_MAX).
pub const MAX_XATTR_BYTES: usize = 64 << 10;
/// Time to connect to a registry before a pull gives up.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Idle time allowed while reading a registry response.
pub const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a credential helper is killed and the pull continues without it.
pub const CREDENTIAL_HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for Docker or Podman to say whether it has an image. A build can hold Podman's lock.
pub const ENGINE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same, if the answer only adds advice to another error.
pub const ENGINE_HINT_TIMEOUT: Duration = Duration::from_secs(10);
/// Retries of a manifest request that an overloaded registry has rejected.
pub const MANIFEST_RETRIES: u32 = 4;
/// Delay before each retry of a manifest request.
pub const MANIFEST_RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 200 });
/// The longest `Retry-After` that is waited for. A longer one fails the pull.
pub const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// Characters of a registry's message that an error quotes.
pub const MAX_QUOTED_CHARS: usize = 300;
/// Time for a registry to show whether an image has changed.
pub const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
/// External `urls` of one layer that are tried.
pub const MAX_LAYER_URLS: usize = 8;
/// Layers that one pull downloads at the same time.
pub const CONCURRENT_DOWNLOADS: usize = 3;
/// Pulled images that one process unpacks at the same time.
pub const CONCURRENT_UNPACKING: usize = 16;
/// Consecutive attempts without progress before a blob download fails. Each attempt resumes the
/// previous one.
pub const MAX_DOWNLOAD_ATTEMPTS: u32 = 4;
/// Additional bytes that count as progress and reset the attempt count.
pub const DOWNLOAD_PROGRESS_BYTES: u64 = 1 << 20;
/// Initial delay before retrying a blob download. It quadruples with each attempt that makes no
/// progress.
pub const DOWNLOAD_RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 500 });
/// Bytes moved at a time when blobs are copied and digested.
pub const COPY_BUFFER_BYTES: usize = 128 << 10;

/// Per-archive limits that guard against decompression bombs.
#[derive(Debug, Clone, Copy)]
pub struct UnpackLimits {
    /// Maximum size of both the uncompressed archive and the extracted files, including holes.
    pub bytes: u64,
    /// Maximum number of entries, including implicit directories.
    pub entries: u64,
}

impl Default for UnpackLimits {
    /// 32 GiB and two million entries.
    fn default() -> Self {
        Self { bytes: 32 << 30, entries: 2_000_000 }
    }
}

/// A limit on what pulls store, across all their blobs and layers.
pub trait Meter: std::fmt::Debug + Send + Sync {
    /// Accounts for content before it is written.
    ///
    /// # Errors
    ///
    /// An error ends the pull.
    fn charge(&self, bytes: u64, files: u64) -> Result<(), Error>;
}

/// Verified images cached in memory. The cache is cleared when full.
pub const MAX_CACHED_IMAGES: usize = 1024;
