//! Named limits of the image store: what an archive or a registry may make us read, write or wait for.
//!
//! In: nothing. Out: constants and one value that tests may shrink. Never: a decision.

use std::time::Duration;

/// Bytes of an image manifest, an index or an `index.json`; the distribution specification asks registries to accept 4 MiB.
pub const MAX_MANIFEST_BYTES: u64 = 4 << 20;
/// Bytes of an image configuration.
pub const MAX_CONFIG_BYTES: u64 = 8 << 20;
/// Bytes of a token response, and of a credential helper's output.
pub const MAX_TOKEN_BYTES: u64 = 1 << 20;
/// Bytes of a registry's refusal; of a longer one only the status is told.
pub const MAX_REFUSAL_BYTES: u64 = 16 << 10;
/// Redirections that are followed for one request.
pub const MAX_REDIRECTIONS: usize = 10;
/// Logins that one pull tries at one host, the most specific first.
pub const MAX_LOGINS: usize = 32;
/// Bytes before the content of one entry of an archive: its header, long names, attributes. They are read into memory.
pub const MAX_ENTRY_HEADER_BYTES: u64 = 4 << 20;
/// Layers of one image. overlayfs stacks 500 lower directories, and the runtime adds one.
pub const MAX_LAYERS: usize = 499;
/// Depth of indexes within indexes before a manifest must be reached.
pub const MAX_INDEX_DEPTH: usize = 4;
/// Longest path inside a layer, in bytes (PATH_MAX).
pub const MAX_PATH_BYTES: usize = 4096;
/// Links that one path inside a layer may go through where directories are missing, as many as the kernel follows.
pub const MAX_LINKS: usize = 40;
/// Parts between the holes of one file of a layer.
pub const MAX_SPARSE_PARTS: u64 = 1 << 20;
/// Longest value of one extended attribute taken from a layer, in bytes (XATTR_SIZE_MAX).
pub const MAX_XATTR_BYTES: usize = 64 << 10;
/// Time to connect to a registry before a pull gives up.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Silence of a registry in the middle of an answer before a pull gives up.
pub const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a credential helper is killed and the pull continues without it.
pub const CREDENTIAL_HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// Retries of a manifest request that an overloaded registry has rejected.
pub const MANIFEST_RETRIES: u32 = 4;
/// Delay before each retry of a manifest request.
pub const MANIFEST_RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 200 });
/// External `urls` of one layer that are tried.
pub const MAX_LAYER_URLS: usize = 8;
/// Layers that one pull downloads at the same time.
pub const CONCURRENT_DOWNLOADS: usize = 3;
/// Pulled images that one process unpacks at the same time.
pub const CONCURRENT_UNPACKING: usize = 16;
/// Requests for one blob without progress, one after the other, before a pull gives up; each goes on where the last one ended.
pub const DOWNLOAD_TRIES: u32 = 4;
/// Bytes of a blob beyond the last progress that are progress again.
pub const DOWNLOAD_PROGRESS_BYTES: u64 = 1 << 20;
/// Pause after a download broke off, or a registry refused a blob for now or could not be reached. Without progress each further one is
/// four times as long.
pub const DOWNLOAD_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 500 });
/// Bytes moved at a time when blobs are copied and digested.
pub const COPY_BUFFER_BYTES: usize = 128 << 10;

/// What unpacking one archive may produce: the guard against decompression bombs.
#[derive(Debug, Clone, Copy)]
pub struct UnpackLimits {
    /// Uncompressed bytes of one archive, and bytes of all files that come out of it, with their holes.
    pub bytes: u64,
    /// Entries of one archive, with the directories that it does not describe.
    pub entries: u64,
}

impl Default for UnpackLimits {
    /// 32 GiB and two million entries.
    fn default() -> Self {
        Self { bytes: 32 << 30, entries: 2_000_000 }
    }
}

/// Verified images that are remembered; at this number all are forgotten and read again when they are asked for.
pub const KNOWN_IMAGES: usize = 1024;
