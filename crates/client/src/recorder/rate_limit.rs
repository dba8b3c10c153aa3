//! How many Events are worth their writes: a bound for one object, and one for everything that one recorder tells.
//!
//! In: notes and when they happened. Out: whether to write them. Never: I/O; more than a bounded number of entries; a Warning that is held
//! back because something else is talkative.
//!
//! The numbers are those of upstream's nodes (`--event-qps`) and of its client library's spam filter: a Job of ten thousand Pods has no ten
//! thousand Events of its own there either.

use jiff::{SignedDuration, Timestamp};

use super::{EventNote, EventType, bounded_map::Recent, dedup::Identity};

/// Events of one object at once; then one per `OBJECT_EVENT_SECONDS`.
pub const OBJECT_EVENT_BURST: i32 = 25;
/// Of these, how many are kept for what is told once, such as how a Job ended; one Event for each of its Pods may not use them up.
pub const OBJECT_EVENT_RESERVE: i32 = 5;
/// The same for repeated warnings, which are left a few more: a quota refuses a Pod after many were created.
pub const OBJECT_WARNING_RESERVE: i32 = 2;
/// Reasons that one object may have many Events of.
const REPEATED: [&str; 5] = ["SuccessfulCreate", "SuccessfulDelete", "FailedCreate", "FailedDelete", "SawCompletedJob"];
/// Seconds until one more Event of a talkative object is written.
pub const OBJECT_EVENT_SECONDS: i64 = 300;
/// Normal Events of one recorder at once; then so many a second as `EVENTS_PER_SECOND` says.
pub const EVENT_BURST: i32 = 256;
/// Normal Events that one recorder writes in a second, over time.
pub const EVENTS_PER_SECOND: i64 = 50;
/// Objects whose Events are counted; those that have been silent longest are forgotten first.
pub const PACED_OBJECTS: usize = 4096;

/// A bucket that refills evenly, as one instant: when it will be full again. `size`: how much it holds; `burst`: how much of that may be
/// taken for this. An instant further away than that of an empty bucket is of a clock that was ahead, and would keep all Events out until
/// then.
fn take(full_at: Option<Timestamp>, now: Timestamp, interval: SignedDuration, size: i32, burst: i32) -> Option<Timestamp> {
    let possible = full_at.filter(|at| at.duration_since(now) <= interval * size);
    let from = possible.map_or(now, |at| at.max(now));
    let free = from.duration_since(now) <= interval * (burst - 1);
    free.then(|| from.checked_add(interval).unwrap_or(from))
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    full_at: Recent<(), PACED_OBJECTS>,
    all_full_at: Option<Timestamp>,
}

impl Pace {
    /// Those stay that have said most.
    pub(super) fn rest(&mut self) {
        self.full_at.keep_latest(super::REMEMBERED_AT_REST);
    }

    /// Whether this note is written; it counts then.
    pub(super) fn allows(&mut self, note: &EventNote, now: Timestamp) -> bool {
        let object = Identity::of_object(note);
        let before = self.full_at.get(object).map(|(full_at, ())| full_at);
        let reserve = match note.event_type {
            _ if !REPEATED.contains(&note.reason.as_str()) => 0,
            EventType::Normal => OBJECT_EVENT_RESERVE,
            EventType::Warning => OBJECT_WARNING_RESERVE,
        };
        let interval = SignedDuration::from_secs(OBJECT_EVENT_SECONDS);
        let own = take(before, now, interval, OBJECT_EVENT_BURST, OBJECT_EVENT_BURST - reserve);
        let Some(own) = own else { return false };
        if note.event_type == EventType::Normal {
            let interval = SignedDuration::from_millis(1000 / EVENTS_PER_SECOND);
            let Some(all) = take(self.all_full_at, now, interval, EVENT_BURST, EVENT_BURST) else { return false };
            self.all_full_at = Some(all);
        }
        self.full_at.insert(object, own, ());
        true
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;

    fn note(name: &str, event_type: EventType) -> EventNote {
        let object = ObjectReference { name: Some(name.to_owned()), ..ObjectReference::default() };
        EventNote { object, event_type, reason: "R".into(), message: "m".into() }
    }

    fn at(milliseconds: i64) -> Timestamp {
        Timestamp::from_millisecond(1_800_000_000_000 + milliseconds).unwrap()
    }

    #[test]
    fn one_object_says_so_much_at_once_and_more_later() {
        let mut pace = Pace::default();
        let mut said = |name: &str, time: i64| pace.allows(&note(name, EventType::Warning), at(time));
        assert!((0..OBJECT_EVENT_BURST).all(|_| said("a", 0)));
        assert!(!said("a", 1000) && said("b", 1000), "another object is none of its concern");
        assert!(!said("a", OBJECT_EVENT_SECONDS * 1000 - 1));
        assert!(said("a", OBJECT_EVENT_SECONDS * 1000) && !said("a", OBJECT_EVENT_SECONDS * 1000));
    }

    #[test]
    fn what_held_up_a_large_job_and_how_it_ended_is_told() {
        let mut pace = Pace::default();
        let mut said = |reason: &str, kind| pace.allows(&EventNote { reason: reason.into(), ..note("a", kind) }, at(0));
        let repeated = [("SuccessfulCreate", EventType::Normal), ("FailedCreate", EventType::Warning)];
        let written = repeated.map(|(reason, kind)| (0..100).filter(|_| said(reason, kind)).count() as i32);
        assert_eq!(written, [OBJECT_EVENT_BURST - OBJECT_EVENT_RESERVE, OBJECT_EVENT_RESERVE - OBJECT_WARNING_RESERVE]);
        assert!(said("Completed", EventType::Normal));
    }

    #[test]
    fn all_objects_together_have_a_pace_that_warnings_ignore() {
        let mut pace = Pace::default();
        let mut said = |number: i32, kind: EventType, time: i64| pace.allows(&note(&format!("o{number}"), kind), at(time));
        assert!((0..EVENT_BURST).all(|number| said(number, EventType::Normal, 0)));
        assert!(!said(-1, EventType::Normal, 0) && said(-1, EventType::Warning, 0));
        let second = (0..1000).filter(|number| said(10_000 + number, EventType::Normal, 1000)).count();
        assert_eq!(second, EVENTS_PER_SECOND as usize);
    }

    #[test]
    fn a_clock_that_was_ahead_silences_nobody() {
        let mut pace = Pace::default();
        let mut said = |time: i64| pace.allows(&note("a", EventType::Normal), at(time));
        let (hour, empty) = (3600 * 1000, i64::from(OBJECT_EVENT_BURST) * OBJECT_EVENT_SECONDS * 1000);
        assert!((0..OBJECT_EVENT_BURST).all(|_| said(3 * hour)) && !said(3 * hour));
        assert!(said(0), "set back by three hours");
        assert!((1..OBJECT_EVENT_BURST).all(|_| said(0)) && !said(0), "and counted again from there");
        assert!(said(empty));
    }
}
