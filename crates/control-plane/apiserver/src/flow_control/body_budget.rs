//! Limits the memory used by bodies of requests that have no seat yet.
//!
//! No sender may hold more than remains free, however slowly it sends. The first sender can use
//! half of the budget, the next a quarter and so on, which always leaves some for a new one.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::identity::Identity;

/// Budget in bytes for request bodies that are incomplete or waiting for a seat. One user, or all
/// ServiceAccounts of one namespace, can use half of it.
pub const BODY_BUDGET_BYTES: usize = 256 << 20;

#[derive(Default)]
pub(crate) struct BodyBudget(Mutex<BodyUsage>);

#[derive(Default)]
struct BodyUsage {
    total: usize,
    /// Usage by `sender_key`. Senders with no usage have no entry.
    by_sender: BTreeMap<u64, usize>,
}

/// The bytes reserved for one body, released on drop.
pub(crate) struct BodyReservation<'a> {
    budget: &'a BodyBudget,
    sender: u64,
    bytes: usize,
}

impl BodyBudget {
    pub(crate) fn reserve(&self, caller: &Identity) -> BodyReservation<'_> {
        self.reserve_for(sender_key(caller))
    }

    pub(super) fn reserve_for(&self, sender: u64) -> BodyReservation<'_> {
        BodyReservation { budget: self, sender, bytes: 0 }
    }
}

/// Returns the fairness key of `identity`. ServiceAccounts are grouped by namespace, because its
/// owner can create any number of them.
pub(crate) fn sender_key(identity: &Identity) -> u64 {
    let namespace = identity
        .user
        .strip_prefix("system:serviceaccount:")
        .and_then(|rest| rest.split(':').next());
    piecework_fairness::flow_id(namespace.ok_or(&identity.user))
}

impl BodyReservation<'_> {
    /// Reserves `bytes` more. Returns `false` if they exceed the budget.
    #[must_use]
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        let mut usage = self.budget.0.lock();
        let sender_bytes = usage.by_sender.get(&self.sender).copied().unwrap_or(0) + bytes;
        let fits = sender_bytes + usage.total + bytes <= BODY_BUDGET_BYTES;
        if fits && bytes > 0 {
            usage.by_sender.insert(self.sender, sender_bytes);
            usage.total += bytes;
            self.bytes += bytes;
        }
        fits
    }
}

impl Drop for BodyReservation<'_> {
    fn drop(&mut self) {
        let mut usage = self.budget.0.lock();
        usage.total -= self.bytes;
        match usage.by_sender.get_mut(&self.sender) {
            Some(sender_bytes) if *sender_bytes > self.bytes => *sender_bytes -= self.bytes,
            _ => drop(usage.by_sender.remove(&self.sender)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_cannot_hold_more_than_remains_free() {
        let budget = BodyBudget::default();
        // Successful reservations are held until the end of the test.
        let rows = [
            ("system:serviceaccount:a:first", BODY_BUDGET_BYTES / 2, true),
            ("system:serviceaccount:a:first", 1, false),
            ("system:serviceaccount:a:second", 1, false),
            ("a", BODY_BUDGET_BYTES / 4 + 1, false),
            ("a", BODY_BUDGET_BYTES / 4, true),
            ("system:serviceaccount:b:first", BODY_BUDGET_BYTES / 8, true),
        ];
        let bodies = rows.map(|(user, bytes, fits)| {
            let mut body = budget.reserve(&Identity::new(user, &[]));
            assert_eq!(body.add(bytes), fits, "{user}: {bytes}");
            body
        });
        assert_eq!(budget.0.lock().total, BODY_BUDGET_BYTES / 8 * 7);
        drop(bodies);
        let usage = budget.0.lock();
        assert_eq!((usage.total, usage.by_sender.len()), (0, 0));
    }
}
