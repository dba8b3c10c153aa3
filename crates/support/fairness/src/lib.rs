//! Fair queuing, so that one busy user or namespace cannot starve the others.
//!
//! A flow is a path of identifiers from broadest to narrowest, such as a namespace and then a Job.
//! [`FairQueue`] serves flows round-robin at each level, and [`Seats`] is a semaphore that grants
//! permits in that order. The order depends only on the sequence of calls.
//!
//! ```
//! use piecework_fairness::FairQueue;
//!
//! let mut queue = FairQueue::default();
//! queue.push(&[1], "busy 1");
//! queue.push(&[1], "busy 2");
//! queue.push(&[2], "quiet");
//! assert_eq!(queue.pop(), Some("busy 1"));
//! assert_eq!(queue.pop(), Some("quiet"));
//! ```

mod queue;
mod semaphore;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

pub use queue::FairQueue;
pub use semaphore::{Seat, Seats};

/// Hashes a key to a flow identifier. The result is stable across runs of the same binary.
pub fn flow_id(key: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}
