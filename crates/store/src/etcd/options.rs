//! Where etcd is and how it is spoken to, and the limits of this backend.
//!
//! In: choices of the opener. Out: named numbers, checked addresses. Never: a secret in an error.

use std::time::Duration;

use crate::embedded::{HISTORY_AGE, HISTORY_BYTES, HISTORY_CHANGES, MonotonicClock, monotonic_clock};
use crate::history::HistoryLimits;

/// Where piecework's keys begin in etcd when nothing is said.
pub const DEFAULT_PREFIX: &str = "/piecework/";
/// How long one connection attempt to a member may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one member may take for an answer before another one is asked.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a read is tried before the caller is told that the store cannot be reached.
pub const READ_DEADLINE: Duration = Duration::from_secs(10);
/// How long a write is tried, through whatever member answers.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(10);
/// How long opening waits for etcd.
pub const OPEN_DEADLINE: Duration = Duration::from_secs(10);
/// How long opening waits for the history that it reads back, of an etcd that has answered.
pub const REPLAY_DEADLINE: Duration = Duration::from_secs(120);
/// The first pause after all members failed; doubles up to `LONGEST_PAUSE`.
pub const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between two rounds of tries.
pub const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// A reader that waits so long for the memory without any progress has the watch opened again, at another member.
pub const STALL: Duration = Duration::from_secs(1);
/// The longest silence of a watch that readers wait for: `STALL` at first, and twice as long after each watch that brought nothing.
pub const LONGEST_STALL: Duration = Duration::from_secs(30);
/// Between two signs of life on a connection that is otherwise silent (etcd refuses less than 5 s).
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a sign of life may take.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two compactions of etcd up to where the memory's history begins.
pub const COMPACT_INTERVAL: Duration = Duration::from_secs(60);
/// Written bytes after which etcd is compacted before that time: a minute of large updates would fill it.
pub const COMPACT_BYTES: usize = 32 << 20;
/// Revisions of history that a server reads back when it starts; etcd replays about 10,000 a second.
pub const REPLAYED_REVISIONS: u64 = 20_000;
/// Entries of one page while everything is read.
pub const PAGE_ENTRIES: i64 = 500;
/// Bytes that a page should have, going by the one before.
pub const PAGE_BYTES: usize = 8 << 20;
/// Entries of a page after one that did not come.
pub const FEWEST_PAGE_ENTRIES: i64 = 4;
/// Bytes of one message from etcd (a page, or the changes of one moment).
pub const MESSAGE_BYTES: usize = 1 << 30;
/// Writes under way at once; more wait.
pub const WRITES_UNDER_WAY: usize = 256;
/// Readers that wait for the next look at the newest revision; more wait for a place.
pub const WAITING_READERS: usize = 4096;

/// Certificates as PEM texts.
#[derive(Clone, Default)]
pub struct EtcdTls {
    /// Of the authority that signed the members' certificates.
    pub ca: Option<String>,
    /// The client's certificate and private key.
    pub client: Option<(String, String)>,
}

/// How an etcd store is opened.
#[derive(Clone)]
pub struct EtcdOptions {
    /// `https://host:port`, or `http://` on loopback.
    pub endpoints: Vec<String>,
    pub tls: EtcdTls,
    /// Ends with a slash. Everything of this store is below.
    pub prefix: String,
    /// A name that no other opener has or had: by it a writer knows its own transactions.
    pub instance: String,
    /// The store begins above this revision when it is new, so that copies go on where their source was.
    pub first_revision: u64,
    /// Whether a store is made where there is none.
    pub make: bool,
    /// Bytes of history, which lies in memory.
    pub history_bytes: usize,
    pub clock: MonotonicClock,
}

impl EtcdOptions {
    /// `instance`: see there.
    pub fn new(endpoints: Vec<String>, instance: String) -> Self {
        EtcdOptions {
            endpoints,
            tls: EtcdTls::default(),
            prefix: DEFAULT_PREFIX.to_owned(),
            instance,
            first_revision: 0,
            make: true,
            history_bytes: HISTORY_BYTES,
            clock: monotonic_clock(),
        }
    }

    /// As much history as the embedded store keeps, if there is room for all of it in memory.
    pub(super) fn history(&self) -> HistoryLimits {
        HistoryLimits { changes: HISTORY_CHANGES, bytes: self.history_bytes, age: HISTORY_AGE, at_once: usize::MAX, resident: None }
    }
}
