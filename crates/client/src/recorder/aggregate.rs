//! Events of one object that differ in their message only: from the tenth on they are one Event, whose message is the newest.
//!
//! In: notes and when they happened. Out: which Event tells a note. Never: I/O; more than a bounded number of entries.
//!
//! The numbers are those of upstream's client library (its event aggregator), and so is the message: people know it from `kubectl describe
//! job`.

use jiff::{SignedDuration, Timestamp};

use super::{EventNote, bounded_map::Recent, dedup::Identity};

/// So many different messages make one Event of the last of them and all that follow.
pub const SIMILAR_EVENTS: usize = 10;
/// Seconds of silence after which counting begins anew.
pub const SIMILAR_EVENT_SECONDS: i64 = 600;
/// Kinds of Events (object, type and reason) that are counted; those that have been silent longest are forgotten first.
pub const SIMILAR_KINDS: usize = 1024;
const COMBINED: &str = "(combined from similar events): ";

#[derive(Debug, Default)]
pub(super) struct Similar {
    kinds: Recent<Messages, SIMILAR_KINDS>,
}

/// Those of one kind that have Events of their own.
#[derive(Debug, Clone, Copy, Default)]
struct Messages {
    told: [Identity; SIMILAR_EVENTS - 1],
    count: usize,
}

impl Messages {
    /// Whether it is one of them, now that it was added if there was room.
    fn admit(&mut self, message: Identity) -> bool {
        if !self.told[..self.count].contains(&message) {
            let Some(free) = self.told.get_mut(self.count) else { return false };
            *free = message;
            self.count += 1;
        }
        true
    }
}

impl Similar {
    pub(super) fn rest(&mut self) {
        self.kinds.keep_latest(super::REMEMBERED_AT_REST);
    }

    /// The Event that tells this note, whose message changes if that is one of many.
    pub(super) fn combine(&mut self, note: &mut EventNote, now: Timestamp) -> Identity {
        let (own, kind) = (Identity::of(note), Identity::of_kind(note));
        let recent = |last: &Timestamp| now.duration_since(*last) <= SignedDuration::from_secs(SIMILAR_EVENT_SECONDS);
        let mut messages = self.kinds.get(kind).filter(|(last, _)| recent(last)).map(|(_, messages)| messages).unwrap_or_default();
        let has_its_own = messages.admit(own);
        self.kinds.insert(kind, now, messages);
        if has_its_own {
            return own;
        }
        note.message.insert_str(0, COMBINED);
        kind
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use k8s_openapi::api::core::v1::ObjectReference;

    use super::super::EventType;
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + seconds).unwrap()
    }

    fn note(name: &str, reason: &str, message: String) -> EventNote {
        let object = ObjectReference { name: Some(name.to_owned()), ..ObjectReference::default() };
        EventNote { object, event_type: EventType::Normal, reason: reason.into(), message }
    }

    #[test]
    fn the_tenth_message_and_all_after_it_are_one() {
        let mut similar = Similar::default();
        let mut told = |object: &str, reason: &str, message: i32, seconds: i64| {
            let mut note = note(object, reason, format!("Created pod: p-{message}"));
            let identity = similar.combine(&mut note, at(seconds));
            (identity, note.message)
        };
        let first: BTreeSet<Identity> = (0..9).map(|number| told("a", "R", number, 0).0).collect();
        assert_eq!(first.len(), 9);
        let (tenth, message) = told("a", "R", 9, 1);
        assert_eq!(message, "(combined from similar events): Created pod: p-9");
        assert_eq!(told("a", "R", 10, 2).0, tenth);
        // Not: a message that has an Event of its own, another reason, another object.
        assert_eq!(told("a", "R", 3, 3).1, "Created pod: p-3");
        assert!(!told("a", "S", 11, 3).1.starts_with('(') && !told("b", "R", 11, 3).1.starts_with('('));
        assert_eq!(told("a", "R", 12, 3 + SIMILAR_EVENT_SECONDS).0, tenth);
        assert_eq!(told("a", "R", 13, 4 + 2 * SIMILAR_EVENT_SECONDS).1, "Created pod: p-13", "after a silence");
    }
}
