//! Who is woken when there is room, and how often others are refused for it.
#![allow(clippy::unwrap_used)]

use super::*;
use kube::core::Status;

/// Refused one after the other.
fn line(jobs: &[&str], now: Instant) -> Line {
    let mut line = Line::default();
    for key in jobs {
        assert_eq!(line.begin(key, now), None);
        assert!(line.join(key, "q, requested: pods=1", false, now).is_empty());
    }
    line
}

#[test]
fn room_wakes_the_one_that_waits_longest() {
    let now = Instant::now();
    let mut line = line(&["n/b", "n/a", "n-2/a", "m/a"], now);
    assert!(line.begin("n/b", now).is_some(), "a change of its Pods is no reason to try again");
    assert_eq!(line.room("n"), ["n/b"]);
    assert_eq!(line.begin("n/b", now), None);
    assert_eq!(line.leave("n/b"), ["n/a"], "there may be room for more");
    assert_eq!(line.begin("n/a", now), None);
    assert!(line.join("n/a", "q, requested: pods=1", false, now).is_empty(), "there is none");
    assert!(line.begin("n/a", now).is_some());
    for key in ["n/a", "n-2/a", "m/a"] {
        assert!(line.leave(key).is_empty(), "{key} was not woken");
    }
    assert!(line.waiting.is_empty() && line.alike.is_empty() && line.trying.is_empty(), "nothing is kept");
}

#[test]
fn whoever_got_a_pod_goes_to_the_end() {
    let now = Instant::now();
    let mut line = line(&["n/a", "n/b", "n/c"], now);
    let mut turns = Vec::new();
    for got_some in [false, true, true, true, true] {
        let woken = line.room("n");
        line.begin(&woken[0], now);
        line.join(&woken[0], "q, requested: pods=1", got_some, now);
        turns.extend(woken);
    }
    assert_eq!(turns, ["n/a", "n/a", "n/b", "n/c", "n/a"]);
}

/// Room for a small Pod may be none for a large one: the small one must not wait behind it.
#[test]
fn those_that_lack_something_else_are_woken_too() {
    let now = Instant::now();
    let mut line = line(&["n/a", "n/b"], now);
    for key in ["n/large", "n/larger"] {
        line.begin(key, now);
        line.join(key, "q, requested: requests.cpu=8", false, now);
    }
    assert_eq!(line.room("n"), ["n/a", "n/large"]);
}

#[test]
fn room_that_appears_during_a_refusal_is_not_missed() {
    let now = Instant::now();
    let mut line = Line::default();
    for key in ["n/a", "n/b", "n/c"] {
        line.begin(key, now);
    }
    assert!(line.room("n").is_empty(), "nobody waits yet");
    assert_eq!(line.join("n/b", "pods", false, now), ["n/b"]);
    assert!(line.join("n/a", "pods", false, now).is_empty(), "one try is enough to know");
    assert!(line.leave("n/c").is_empty());
}

/// The other one that was woken may lack more than there is room for.
#[test]
fn room_is_not_missed_because_somebody_else_was_woken() {
    let now = Instant::now();
    let mut line = Line::default();
    line.begin("n/large", now);
    line.join("n/large", "cpu=8", false, now);
    line.begin("n/small", now);
    assert_eq!(line.room("n"), ["n/large"]);
    line.begin("n/large", now);
    assert!(line.join("n/large", "cpu=8", false, now).is_empty());
    assert_eq!(line.join("n/small", "cpu=1", false, now), ["n/small"]);
}

#[test]
fn the_delay_grows_with_refusals_and_with_the_line() {
    let now = Instant::now();
    let mut line = Line::default();
    let mut delay = |key: &str, now: Instant| {
        assert_eq!(line.begin(key, now), None);
        line.join(key, "pods", false, now);
        line.begin(key, now).unwrap().as_secs()
    };
    let mut at = now;
    for expected in [1, 2, 4, 8, 16, 32, 60, 60] {
        assert_eq!(delay("n/a", at), expected);
        at += Duration::from_secs(expected);
    }
    assert_eq!([delay("n/b", at), delay("n/c", at), delay("m/a", at)], [2, 3, 1]);
    line.retry("n/c");
    assert_eq!(line.begin("n/c", at), None, "the Job was changed");
}

/// Each ends at once when it has its Pod, and that is the next room.
#[test]
fn refusals_do_not_grow_with_the_square_of_the_jobs() {
    const JOBS: usize = 100;
    let now = Instant::now();
    let names: Vec<String> = (0..JOBS).map(|number| format!("n/{number:03}")).collect();
    let mut line = line(&names.iter().map(String::as_str).collect::<Vec<_>>(), now);
    let (mut done, mut refusals) = (Vec::new(), JOBS);
    while done.len() < JOBS {
        let mut room = 1;
        let mut woken = line.room("n");
        while let Some(key) = woken.pop() {
            assert_eq!(line.begin(&key, now), None);
            if room == 0 {
                refusals += 1;
                woken.extend(line.join(&key, "q, requested: pods=1", false, now));
            } else {
                room -= 1;
                woken.extend(line.leave(&key));
                done.push(key);
            }
        }
    }
    assert_eq!(done, names, "in the order in which they came");
    assert!(refusals < 2 * JOBS, "{refusals}");
}

#[test]
fn what_is_lacking_is_the_same_for_equal_jobs() {
    let refused = |message: &str, reason: &str| lacking(&kube::Error::Api(Status::failure(message, reason).with_code(403).boxed()));
    let message = "pods \"a-\" is forbidden: exceeded quota: few, requested: pods=1, used: pods=2, limited: pods=2";
    assert_eq!(refused(message, "Forbidden").as_deref(), Some("few, requested: pods=1"));
    assert_eq!(refused(message, "Conflict"), None);
    assert_eq!(refused("pods \"a-\" is forbidden: no such account", "Forbidden"), None);
}
