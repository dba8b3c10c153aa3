//! Taking turns, so that who asks for much keeps nobody else waiting for long.
//!
//! In: what waits, each with its flow: whose it is, as names from the widest (a user, a namespace) to the narrowest. Out: whose turn it is.
//! Never: a clock or randomness: the same calls give the same order.

mod queue;
mod seats;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

pub use queue::FairQueue;
pub use seats::{Seat, Seats};

/// The name of a flow, or of a part of one, from whatever tells it from others. The same in every run of a program.
pub fn name(of: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(of)
}
