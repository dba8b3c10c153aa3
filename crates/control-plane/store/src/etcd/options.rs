//! Options and limits of the etcd backend.

use std::time::Duration;

use crate::{
    embedded::{HISTORY_AGE, HISTORY_BYTES, HISTORY_CHANGES, MonotonicClock, monotonic_clock},
    history::HistoryLimits,
};

/// The default key prefix in etcd.
pub const DEFAULT_PREFIX: &str = "/piecework/";
/// How long one connection attempt to a member may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a member's response before trying another member.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a read is retried before it fails with `Unavailable`.
pub const READ_DEADLINE: Duration = Duration::from_secs(10);
/// How long a write is retried.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(10);
/// How long opening waits for etcd.
pub const OPEN_DEADLINE: Duration = Duration::from_secs(10);
/// How long opening waits for the history replay once etcd has responded.
pub const REPLAY_DEADLINE: Duration = Duration::from_secs(120);
/// The first delay after all members have failed. Doubles up to `MAX_BACKOFF`.
pub const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
/// The maximum delay between rounds of retries.
pub const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// If a reader waits this long without cache progress, the watch moves to another member.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit for the stall timeout, which doubles after each watch that makes no progress.
pub const MAX_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between keepalive pings on an idle connection. etcd rejects intervals below 5 s.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for the response to a keepalive ping.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which etcd is compacted up to the start of the in-memory history.
pub const COMPACT_INTERVAL: Duration = Duration::from_secs(60);
/// The bytes written that trigger an early compaction, because a minute of large updates can fill
/// etcd.
pub const COMPACT_BYTES: usize = 32 << 20;
/// The maximum number of etcd revisions replayed at startup. Each can hold a group of writes, and
/// etcd scans all remaining ones for every 1,000 that it sends.
pub const MAX_REPLAY_REVISIONS: u64 = 5_000;
/// The maximum number of entries per page when loading a snapshot.
pub const MAX_PAGE_ENTRIES: i64 = 500;
/// The target page size, estimated from the previous page.
pub const PAGE_BYTES: usize = 8 << 20;
/// The number of entries per page after a page request has failed.
pub const MIN_PAGE_ENTRIES: i64 = 4;
/// The maximum size of a response from etcd.
pub const MAX_MESSAGE_BYTES: usize = 1 << 30;
/// The maximum number of writes in flight. Further writes wait.
pub const MAX_CONCURRENT_WRITES: usize = 256;
/// The maximum number of keys in a group. etcd accepts 128 conditions, and metadata keys need two.
pub const MAX_GROUP_KEYS: usize = 126;
/// The maximum size of a group's keys and values. Larger transactions are sent separately.
pub const MAX_GROUP_BYTES: usize = 256 << 10;
/// How long the reads of one request rely on the same read index.
pub const READ_INDEX_LIFETIME: Duration = Duration::from_millis(100);
/// The capacity of the read index queue. Further readers wait for a slot.
pub const MAX_QUEUED_READERS: usize = 4096;

/// PEM-encoded TLS credentials for etcd.
#[derive(Clone, Default)]
pub struct EtcdTls {
    /// The CA certificate that signed the members' certificates.
    pub ca: Option<String>,
    /// The client's certificate and private key.
    pub client: Option<(String, String)>,
}

/// Options for opening an etcd store.
#[derive(Clone)]
pub struct EtcdOptions {
    /// `https://host:port`, or `http://` on loopback.
    pub endpoints: Vec<String>,
    pub tls: EtcdTls,
    /// The prefix of all keys of this store. Must end with a slash.
    pub prefix: String,
    /// A single line that is unique across all past and present clients, used in transaction IDs.
    pub instance: String,
    /// A new store starts above this revision, so that a copy continues from its source.
    pub first_revision: u64,
    /// Whether to create the store if it does not exist.
    pub create_if_missing: bool,
    /// Whether to convert an older layout, which stops the servers that still use it.
    pub convert_layout: bool,
    /// The maximum size of the history, which is kept entirely in memory.
    pub history_bytes: usize,
    /// The time source for history expiry.
    pub clock: MonotonicClock,
}

impl EtcdOptions {
    /// Creates options with the defaults. `instance` must be [unique](Self::instance).
    pub fn new(endpoints: Vec<String>, instance: String) -> Self {
        EtcdOptions {
            endpoints,
            tls: EtcdTls::default(),
            prefix: DEFAULT_PREFIX.to_owned(),
            instance,
            first_revision: 0,
            create_if_missing: true,
            convert_layout: true,
            history_bytes: HISTORY_BYTES,
            clock: monotonic_clock(),
        }
    }

    /// Returns the embedded store's history limits, with the size capped by `history_bytes`.
    pub(super) fn history_limits(&self) -> HistoryLimits {
        HistoryLimits {
            changes: HISTORY_CHANGES,
            bytes: self.history_bytes,
            age: HISTORY_AGE,
            prune_batch: usize::MAX,
            resident: None,
        }
    }
}
