//! Aggregates Events that differ only in their message.
//!
//! From the tenth distinct message on, they share one Event that shows the latest message. The
//! thresholds and the message prefix match client-go's event aggregator.

use jiff::{SignedDuration, Timestamp};

use super::{EventNote, bounded_map::BoundedMap, dedup::EventKey};

/// The number of distinct messages at which aggregation starts.
pub const SIMILAR_EVENTS: usize = 10;
/// Idle seconds after which a group's count resets.
pub const SIMILAR_EVENT_SECONDS: i64 = 600;
/// Maximum tracked groups (object, type and reason). The least recently used is evicted first.
pub const MAX_EVENT_GROUPS: usize = 1024;
const COMBINED_PREFIX: &str = "(combined from similar events): ";

#[derive(Debug, Default)]
pub(super) struct Aggregator {
    groups: BoundedMap<MessageSet, MAX_EVENT_GROUPS>,
}

/// The messages of a group that were written as separate Events.
#[derive(Debug, Clone, Copy, Default)]
struct MessageSet {
    keys: [EventKey; SIMILAR_EVENTS - 1],
    count: usize,
}

impl MessageSet {
    /// Adds `message` if there is a free slot, and returns whether it is in the set.
    fn admit(&mut self, message: EventKey) -> bool {
        if !self.keys[..self.count].contains(&message) {
            let Some(slot) = self.keys.get_mut(self.count) else { return false };
            *slot = message;
            self.count += 1;
        }
        true
    }
}

impl Aggregator {
    pub(super) fn shrink(&mut self) {
        self.groups.keep_latest(super::IDLE_CACHE_ENTRIES);
    }

    /// Returns the key of the Event to write, and prefixes the note's message if it is aggregated.
    pub(super) fn combine(&mut self, note: &mut EventNote, now: Timestamp) -> EventKey {
        let key = EventKey::for_note(note);
        let group = EventKey::for_group(note);
        let is_recent = |last: &Timestamp| {
            now.duration_since(*last) <= SignedDuration::from_secs(SIMILAR_EVENT_SECONDS)
        };
        let mut messages = self
            .groups
            .get(group)
            .filter(|(last, _)| is_recent(last))
            .map(|(_, messages)| messages)
            .unwrap_or_default();
        let is_separate = messages.admit(key);
        self.groups.insert(group, now, messages);
        if is_separate {
            return key;
        }
        note.message.insert_str(0, COMBINED_PREFIX);
        group
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use k8s_openapi::api::core::v1::ObjectReference;

    use super::{super::EventType, *};

    fn timestamp(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + seconds).unwrap()
    }

    fn note(name: &str, reason: &str, message: String) -> EventNote {
        let object = ObjectReference { name: Some(name.to_owned()), ..ObjectReference::default() };
        EventNote { object, event_type: EventType::Normal, reason: reason.into(), message }
    }

    #[test]
    fn aggregates_from_tenth_message() {
        let mut aggregator = Aggregator::default();
        let mut record = |object: &str, reason: &str, message: i32, seconds: i64| {
            let mut note = note(object, reason, format!("Created pod: p-{message}"));
            let key = aggregator.combine(&mut note, timestamp(seconds));
            (key, note.message)
        };
        let first: BTreeSet<EventKey> =
            (0..9).map(|number| record("a", "R", number, 0).0).collect();
        assert_eq!(first.len(), 9);
        let (tenth, message) = record("a", "R", 9, 1);
        assert_eq!(message, "(combined from similar events): Created pod: p-9");
        assert_eq!(record("a", "R", 10, 2).0, tenth);
        // Known messages, other reasons and other objects are not aggregated.
        assert_eq!(record("a", "R", 3, 3).1, "Created pod: p-3");
        assert!(
            !record("a", "S", 11, 3).1.starts_with('(')
                && !record("b", "R", 11, 3).1.starts_with('(')
        );
        assert_eq!(record("a", "R", 12, 3 + SIMILAR_EVENT_SECONDS).0, tenth);
        assert_eq!(
            record("a", "R", 13, 4 + 2 * SIMILAR_EVENT_SECONDS).1,
            "Created pod: p-13",
            "the count should reset when idle"
        );
    }
}
