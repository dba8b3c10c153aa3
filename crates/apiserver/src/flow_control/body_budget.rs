//! Room for bodies that have arrived, in part or whole, and whose requests have no seat yet.
//!
//! In: who sends, and bytes as they come. Out: whether there is room for them. Never: all of the room for one sender, however slowly it
//! sends: nobody may hold more than is still free. So the first can get a half, the next a quarter, and a newcomer finds some.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::identity::Identity;

/// Bytes of bodies that have arrived and wait for their request's seat, or for the rest of the body. One user, or the ServiceAccounts of
/// one namespace, can get half of them.
pub const WAITING_BYTES: usize = 256 << 20;

#[derive(Default)]
pub(crate) struct WaitingBodies(Mutex<Held>);

#[derive(Default)]
struct Held {
    all: usize,
    /// By `sender`; only those who hold some.
    by_sender: BTreeMap<u64, usize>,
}

/// The bytes of one body, until it is dropped.
pub(crate) struct Arrived<'a> {
    room: &'a WaitingBodies,
    sender: u64,
    bytes: usize,
}

impl WaitingBodies {
    pub(crate) fn begin(&self, from: &Identity) -> Arrived<'_> {
        Arrived { room: self, sender: sender(from), bytes: 0 }
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whoever has a namespace can make any number of ServiceAccounts in it.
pub(crate) fn sender(identity: &Identity) -> u64 {
    let namespace = identity.user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split(':').next());
    piecework_fairness::name(namespace.ok_or(&identity.user))
}

impl Arrived<'_> {
    /// Out: whether there is room for them.
    #[must_use]
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        let mut held = self.room.lock();
        let own = held.by_sender.get(&self.sender).copied().unwrap_or(0) + bytes;
        let fits = own + held.all + bytes <= WAITING_BYTES;
        if fits && bytes > 0 {
            held.by_sender.insert(self.sender, own);
            held.all += bytes;
            self.bytes += bytes;
        }
        fits
    }
}

impl Drop for Arrived<'_> {
    fn drop(&mut self) {
        let mut held = self.room.lock();
        held.all -= self.bytes;
        match held.by_sender.get_mut(&self.sender) {
            Some(own) if *own > self.bytes => *own -= self.bytes,
            _ => drop(held.by_sender.remove(&self.sender)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_holds_more_than_is_free() {
        let room = WaitingBodies::default();
        // Each body stays, if there was room for it.
        let rows = [
            ("system:serviceaccount:a:first", WAITING_BYTES / 2, true),
            ("system:serviceaccount:a:first", 1, false),
            ("system:serviceaccount:a:second", 1, false),
            ("a", WAITING_BYTES / 4 + 1, false),
            ("a", WAITING_BYTES / 4, true),
            ("system:serviceaccount:b:first", WAITING_BYTES / 8, true),
        ];
        let bodies = rows.map(|(user, bytes, fits)| {
            let mut body = room.begin(&Identity::new(user, &[]));
            assert_eq!(body.add(bytes), fits, "{user}: {bytes}");
            body
        });
        assert_eq!(room.lock().all, WAITING_BYTES / 8 * 7);
        drop(bodies);
        let held = room.lock();
        assert_eq!((held.all, held.by_sender.len()), (0, 0));
    }
}
