//! Per-object and per-recorder rate limits for Events.
//!
//! Warnings are exempt from the per-recorder limit, so a noisy object cannot suppress those of
//! others. The values follow the kubelet's `--event-qps` and client-go's spam filter.

use jiff::{SignedDuration, Timestamp};
use piecework_api::reserved::{FAILED_TRANSFER_REASON, WAITING_TO_STORE_REASON};

use super::{EventNote, EventType, bounded_map::BoundedMap, dedup::EventKey};

/// Burst size of the per-object limit.
pub const OBJECT_EVENT_BURST: i32 = 25;
/// The part of the burst that repetitive Normal Events cannot use, reserved for one-off Events such
/// as Job completion.
pub const OBJECT_EVENT_RESERVE: i32 = 5;
/// The part that repetitive warnings cannot use. It is smaller, so that a quota error still appears
/// after many Pod creations.
pub const OBJECT_WARNING_RESERVE: i32 = 2;
/// Reasons that can occur many times for one object.
const REPETITIVE_REASONS: [&str; 5] =
    ["SuccessfulCreate", "SuccessfulDelete", "FailedCreate", "FailedDelete", "SawCompletedJob"];
/// Refill interval of the per-object limit, in seconds.
pub const OBJECT_EVENT_SECONDS: i64 = 300;
/// Reasons that are repeated for as long as a Pod waits. Clients take an old Event for the end of
/// the wait, so each has a limit of its own.
const WAIT_REASONS: [&str; 2] = [FAILED_TRANSFER_REASON, WAITING_TO_STORE_REASON];
/// Refill interval of the limit for Events that say that a Pod still waits.
pub const WAIT_EVENT_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// Burst size of the per-recorder limit on Normal Events.
pub const EVENT_BURST: i32 = 256;
/// Sustained rate of Normal Events per recorder.
pub const EVENTS_PER_SECOND: i64 = 50;
/// Maximum objects tracked for rate limiting. The least active are evicted first.
pub const MAX_RATE_LIMITED_OBJECTS: usize = 4096;

/// Takes a token from a bucket that is represented by the time at which it will be full. Returns
/// the new time, or `None` if no token is available.
///
/// Only `burst` of the bucket's `size` tokens may be used. An impossibly distant `full_at` means
/// that the clock was set back, and resets the bucket.
fn take_token(
    full_at: Option<Timestamp>,
    now: Timestamp,
    interval: SignedDuration,
    size: i32,
    burst: i32,
) -> Option<Timestamp> {
    let plausible = full_at.filter(|time| time.duration_since(now) <= interval * size);
    let from = plausible.map_or(now, |time| time.max(now));
    let has_token = from.duration_since(now) <= interval * (burst - 1);
    has_token.then(|| from.checked_add(interval).unwrap_or(from))
}

#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    full_at: BoundedMap<(), MAX_RATE_LIMITED_OBJECTS>,
    global_full_at: Option<Timestamp>,
}

impl RateLimiter {
    /// Keeps only the most depleted buckets.
    pub(super) fn shrink(&mut self) {
        self.full_at.keep_latest(super::IDLE_CACHE_ENTRIES);
    }

    /// Takes tokens for `note`, or returns `false` if it exceeds a limit.
    pub(super) fn try_acquire(&mut self, note: &EventNote, now: Timestamp) -> bool {
        let (object, interval) = match WAIT_REASONS.contains(&note.reason.as_str()) {
            true => (EventKey::for_group(note), WAIT_EVENT_INTERVAL),
            false => (EventKey::for_object(note), SignedDuration::from_secs(OBJECT_EVENT_SECONDS)),
        };
        let previous = self.full_at.get(object).map(|(full_at, ())| full_at);
        let reserve = match note.event_type {
            _ if !REPETITIVE_REASONS.contains(&note.reason.as_str()) => 0,
            EventType::Normal => OBJECT_EVENT_RESERVE,
            EventType::Warning => OBJECT_WARNING_RESERVE,
        };
        let object_full_at =
            take_token(previous, now, interval, OBJECT_EVENT_BURST, OBJECT_EVENT_BURST - reserve);
        let Some(object_full_at) = object_full_at else { return false };
        if note.event_type == EventType::Normal {
            let interval = SignedDuration::from_millis(1000 / EVENTS_PER_SECOND);
            let Some(global_full_at) =
                take_token(self.global_full_at, now, interval, EVENT_BURST, EVENT_BURST)
            else {
                return false;
            };
            self.global_full_at = Some(global_full_at);
        }
        self.full_at.insert(object, object_full_at, ());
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

    fn timestamp(milliseconds: i64) -> Timestamp {
        Timestamp::from_millisecond(1_800_000_000_000 + milliseconds).unwrap()
    }

    #[test]
    fn object_limit_allows_burst_then_refills() {
        let mut limiter = RateLimiter::default();
        let mut acquire = |name: &str, time: i64| {
            limiter.try_acquire(&note(name, EventType::Warning), timestamp(time))
        };
        assert!((0..OBJECT_EVENT_BURST).all(|_| acquire("a", 0)));
        assert!(!acquire("a", 1000) && acquire("b", 1000), "objects should have separate limits");
        assert!(!acquire("a", OBJECT_EVENT_SECONDS * 1000 - 1));
        assert!(
            acquire("a", OBJECT_EVENT_SECONDS * 1000) && !acquire("a", OBJECT_EVENT_SECONDS * 1000)
        );
    }

    #[test]
    fn reserves_tokens_for_warnings_and_completion() {
        let mut limiter = RateLimiter::default();
        let mut acquire = |reason: &str, kind| {
            limiter
                .try_acquire(&EventNote { reason: reason.into(), ..note("a", kind) }, timestamp(0))
        };
        let repeated =
            [("SuccessfulCreate", EventType::Normal), ("FailedCreate", EventType::Warning)];
        let written = repeated
            .map(|(reason, kind)| (0..100).filter(|_| acquire(reason, kind)).count() as i32);
        assert_eq!(
            written,
            [
                OBJECT_EVENT_BURST - OBJECT_EVENT_RESERVE,
                OBJECT_EVENT_RESERVE - OBJECT_WARNING_RESERVE
            ]
        );
        assert!(acquire("Completed", EventType::Normal));
    }

    #[test]
    fn a_long_wait_stays_current_and_displaces_no_other_event() {
        let mut limiter = RateLimiter::default();
        let other = note("a", EventType::Warning);
        let wait = EventNote { reason: "WaitingToStore".into(), ..note("a", EventType::Warning) };
        assert!((0..=1000).all(|step| limiter.try_acquire(&wait, timestamp(step * 10_000))));
        let end = timestamp(10_000_000);
        assert!(!(0..OBJECT_EVENT_BURST).all(|_| limiter.try_acquire(&wait, end)));
        assert!((0..OBJECT_EVENT_BURST).all(|_| limiter.try_acquire(&other, end)));
    }

    #[test]
    fn global_limit_exempts_warnings() {
        let mut limiter = RateLimiter::default();
        let mut acquire = |number: i32, kind: EventType, time: i64| {
            limiter.try_acquire(&note(&format!("o{number}"), kind), timestamp(time))
        };
        assert!((0..EVENT_BURST).all(|number| acquire(number, EventType::Normal, 0)));
        assert!(!acquire(-1, EventType::Normal, 0) && acquire(-1, EventType::Warning, 0));
        let second =
            (0..1000).filter(|number| acquire(10_000 + number, EventType::Normal, 1000)).count();
        assert_eq!(second, EVENTS_PER_SECOND as usize);
    }

    #[test]
    fn recovers_when_clock_is_set_back() {
        let mut limiter = RateLimiter::default();
        let mut acquire =
            |time: i64| limiter.try_acquire(&note("a", EventType::Normal), timestamp(time));
        let hour = 3600 * 1000;
        let empty = i64::from(OBJECT_EVENT_BURST) * OBJECT_EVENT_SECONDS * 1000;
        assert!((0..OBJECT_EVENT_BURST).all(|_| acquire(3 * hour)) && !acquire(3 * hour));
        assert!(acquire(0), "set back by three hours");
        assert!(
            (1..OBJECT_EVENT_BURST).all(|_| acquire(0)) && !acquire(0),
            "the limit should apply again"
        );
        assert!(acquire(empty));
    }
}
