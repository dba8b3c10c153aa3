//! What a recorder remembers of notes: a bounded table that forgets the entry with the earliest time.
//!
//! In: identities with a time and a value. Out: the same, while there is room. Never: an allocation for an entry: thousands of small ones,
//! made during much work and kept after it, would each keep a page of memory from going back to the kernel.

use jiff::Timestamp;

use super::dedup::Identity;

/// In the order of the identities. Times are microseconds, which take half the room.
#[derive(Debug)]
pub(super) struct Recent<V, const LIMIT: usize>(Vec<(Identity, (i64, V))>);

impl<V, const LIMIT: usize> Default for Recent<V, LIMIT> {
    fn default() -> Self {
        Recent(Vec::new())
    }
}

impl<V: Copy, const LIMIT: usize> Recent<V, LIMIT> {
    fn place(&self, identity: Identity) -> Result<usize, usize> {
        self.0.binary_search_by_key(&identity, |(known, _)| *known)
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= LIMIT
    }

    pub(super) fn get(&self, identity: Identity) -> Option<(Timestamp, V)> {
        let (time, value) = self.0[self.place(identity).ok()?].1;
        Some((Timestamp::from_microsecond(time).ok()?, value))
    }

    pub(super) fn insert(&mut self, identity: Identity, time: Timestamp, value: V) {
        let time = time.as_microsecond();
        if self.is_full()
            && self.place(identity).is_err()
            && let Some((earliest, _)) = self.0.iter().min_by_key(|(_, (time, _))| time)
        {
            self.remove(*earliest);
        }
        match self.place(identity) {
            Ok(at) => self.0[at].1 = (time, value),
            Err(at) => self.0.insert(at, (identity, (time, value))),
        }
    }

    /// Forgets all but the latest, and gives their room back.
    pub(super) fn keep_latest(&mut self, count: usize) {
        if self.0.len() > count {
            self.0.sort_by_key(|(_, (time, _))| *time);
            self.0 = self.0.split_off(self.0.len() - count);
            self.0.sort_by_key(|(identity, _)| *identity);
        }
    }

    pub(super) fn remove(&mut self, identity: Identity) {
        if let Ok(at) = self.place(identity) {
            self.0.remove(at);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{EventNote, EventType};
    use super::*;

    #[test]
    fn the_earliest_is_forgotten() {
        let note =
            |text: &str| EventNote { object: Default::default(), event_type: EventType::Normal, reason: "R".into(), message: text.into() };
        let [a, b, c] = ["a", "b", "c"].map(|text| Identity::of(&note(text)));
        let values = |recent: &Recent<i64, 2>| [a, b, c].map(|identity| recent.get(identity).map(|(_, value)| value));
        let mut recent = Recent::default();
        for (identity, second) in [(a, 1), (b, 2), (a, 3), (c, 4), (c, 5)] {
            recent.insert(identity, Timestamp::from_second(second).unwrap(), second);
        }
        assert_eq!(values(&recent), [Some(3), None, Some(5)]);
        recent.keep_latest(1);
        assert_eq!(values(&recent), [None, None, Some(5)]);
        recent.remove(c);
        assert_eq!(values(&recent), [None; 3]);
    }
}
