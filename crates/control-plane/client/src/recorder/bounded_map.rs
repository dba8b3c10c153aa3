//! A bounded map that evicts the entry with the earliest timestamp.
//!
//! Entries share one vector, because thousands of small allocations made under load would each pin
//! a memory page afterwards.

use jiff::Timestamp;

use super::dedup::EventKey;

/// Entries sorted by key. Timestamps are stored as microseconds, which halves their size.
#[derive(Debug)]
pub(super) struct BoundedMap<V, const LIMIT: usize>(Vec<(EventKey, (i64, V))>);

impl<V, const LIMIT: usize> Default for BoundedMap<V, LIMIT> {
    fn default() -> Self {
        BoundedMap(Vec::new())
    }
}

impl<V: Copy, const LIMIT: usize> BoundedMap<V, LIMIT> {
    fn search(&self, key: EventKey) -> Result<usize, usize> {
        self.0.binary_search_by_key(&key, |entry| entry.0)
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= LIMIT
    }

    pub(super) fn get(&self, key: EventKey) -> Option<(Timestamp, V)> {
        let (time, value) = self.0[self.search(key).ok()?].1;
        Some((Timestamp::from_microsecond(time).ok()?, value))
    }

    pub(super) fn insert(&mut self, key: EventKey, time: Timestamp, value: V) {
        let time = time.as_microsecond();
        if self.is_full()
            && self.search(key).is_err()
            && let Some((earliest, _)) = self.0.iter().min_by_key(|(_, (time, _))| time)
        {
            self.remove(*earliest);
        }
        match self.search(key) {
            Ok(index) => self.0[index].1 = (time, value),
            Err(index) => self.0.insert(index, (key, (time, value))),
        }
    }

    /// Keeps the `count` latest entries and frees the remaining memory.
    pub(super) fn keep_latest(&mut self, count: usize) {
        if self.0.len() > count {
            self.0.sort_by_key(|(_, (time, _))| *time);
            self.0 = self.0.split_off(self.0.len() - count);
            self.0.sort_by_key(|(key, _)| *key);
        }
    }

    pub(super) fn remove(&mut self, key: EventKey) {
        if let Ok(index) = self.search(key) {
            self.0.remove(index);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::{
        super::{EventNote, EventType},
        *,
    };

    #[test]
    fn evicts_earliest_entry() {
        let note = |text: &str| EventNote {
            object: Default::default(),
            event_type: EventType::Normal,
            reason: "R".into(),
            message: text.into(),
        };
        let [a, b, c] = ["a", "b", "c"].map(|text| EventKey::for_note(&note(text)));
        let values =
            |map: &BoundedMap<i64, 2>| [a, b, c].map(|key| map.get(key).map(|(_, value)| value));
        let mut map = BoundedMap::default();
        for (key, second) in [(a, 1), (b, 2), (a, 3), (c, 4), (c, 5)] {
            map.insert(key, Timestamp::from_second(second).unwrap(), second);
        }
        assert_eq!(values(&map), [Some(3), None, Some(5)]);
        map.keep_latest(1);
        assert_eq!(values(&map), [None, None, Some(5)]);
        map.remove(c);
        assert_eq!(values(&map), [None; 3]);
    }
}
