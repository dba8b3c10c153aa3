//! Status writes that wait for more to tell (docs/compat.md): Pods that succeed in quick succession are replaced at once and counted
//! together, and a Job that begins in a crowd is told of when something has become of its Pods.
//!
//! In: what a sync of a Job that goes on has seen, and when its status was last written. Out: until when the status may wait. Never: a wait
//! for a failure, a deletion, a refusal or the first success; a wait longer than `STATUS_PERIOD`.
//!
//! Nothing can get lost meanwhile: a Pod keeps its finalizer until it is noted, so every sync sees its success again.

use super::{
    Known,
    pod_summary::{Member, State},
    snapshot::Seen,
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::JobStatus;

/// How far the status of a Job may be behind Pods that only succeed, or that begin in a crowd. Upstream's is a second behind.
pub const STATUS_PERIOD: SignedDuration = SignedDuration::from_millis(200);
/// Successes that are worth their status writes at once.
pub const COALESCED_SUCCESSES: usize = 64;

/// None: count now. `stored`: the Job's status.
pub(super) fn counts_at(seen: &Seen<'_>, stored: &JobStatus, known: &Known, now: Timestamp) -> Option<Timestamp> {
    let until = period_from(known.written_at?, now)?;
    let only_successes = stored.succeeded.is_some()
        && seen.uncounted.iter().all(|member| member.state == State::Succeeded)
        && seen.terminating.is_empty()
        && seen.backoff == known.backoff;
    (only_successes && !is_refused(known) && seen.held.is_empty() && seen.uncounted.len() < COALESCED_SUCCESSES).then_some(until)
}

/// The same for the first status of a Job that has none. That of a short one would be a third of its writes. `creates`: whether this sync
/// makes Pods.
pub(super) fn begins_at(mine: &[Member<'_>], creates: bool, known: &Known, now: Timestamp) -> Option<Timestamp> {
    let since = if creates { known.is_new().then_some(now) } else { known.untold_since }?;
    let nothing_to_tell = mine.iter().all(|member| member.state == State::Active && !member.ready);
    period_from(since, now).filter(|_| known.is_crowded && nothing_to_tell && !is_refused(known))
}

/// None: it is over. A beginning that lies ahead is of a clock that was set back.
fn period_from(since: Timestamp, now: Timestamp) -> Option<Timestamp> {
    since.checked_add(STATUS_PERIOD).ok().filter(|until| (since..*until).contains(&now))
}

fn is_refused(known: &Known) -> bool {
    known.refused || known.no_room_until.is_some()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{Stage, test_cluster::World};
    use super::*;
    use k8s_openapi::api::batch::v1::JobSpec;

    /// Some of a thousand Pods run, and one has succeeded and was counted just now.
    fn under_way(mode: &str, parallelism: i32) -> World {
        let mut world = World::job(|spec| {
            (spec.completions, spec.parallelism, spec.completion_mode) = (Some(1000), Some(parallelism), Some(mode.into()));
        });
        world.coalesces = true;
        world.settle();
        end(&mut world, 1, true);
        assert_eq!(world.numbers(), (1, 0, parallelism, 0), "the first success does not wait");
        world
    }

    fn end(world: &mut World, pods: usize, well: bool) -> Option<Timestamp> {
        for uid in &world.active()[..pods] {
            world.end(uid, i32::from(!well));
        }
        world.settle()
    }

    #[test]
    fn successes_are_replaced_at_once_and_counted_when_the_period_is_over() {
        for mode in ["NonIndexed", "Indexed"] {
            let mut world = under_way(mode, 4);
            let due = world.now + STATUS_PERIOD;
            for made in [7, 9, 11] {
                assert_eq!(end(&mut world, 2, true), Some(due), "{mode}");
                assert_eq!((world.created.len(), world.active().len(), world.numbers().0), (made, 4, 1), "{mode}");
            }
            world.now = due;
            world.observe_all();
            let plan = world.plan();
            assert!(plan.stages.iter().any(|stage| matches!(stage, Stage::RemoveFinalizers(pods) if pods.len() == 6)), "{plan:?}");
            world.settle();
            assert_eq!((world.created.len(), world.numbers()), (11, (7, 0, 4, 0)), "{mode}");
        }
    }

    #[test]
    fn what_does_not_wait() {
        type Then = fn(&mut World);
        // With what is counted as succeeded then, the success that waited included.
        let rows: [(&str, Then, i32); 8] = [
            ("a failure", |world| _ = end(world, 1, false), 2),
            ("many successes", |world| _ = end(world, COALESCED_SUCCESSES - 1, true), 1 + COALESCED_SUCCESSES as i32),
            ("a deletion", |world| world.delete(&world.active()[0]), 2),
            ("a suspension", |world| world.change_spec(|spec| spec.suspend = Some(true)), 2),
            ("fewer Pods", |world| world.change_spec(|spec| spec.parallelism = Some(1)), 2),
            ("a refusal", |world| world.known.refused = true, 2),
            ("another controller", World::crash, 2),
            ("a clock that was set back", |world| world.advance(-3600), 2),
        ];
        for (what, then, succeeded) in rows {
            let mut world = under_way("NonIndexed", 100);
            end(&mut world, 1, true);
            assert_eq!(world.numbers().0, 1, "{what}");
            then(&mut world);
            world.settle();
            assert_eq!(world.numbers().0, succeeded, "{what}");
        }
    }

    /// Two Pods were made, just before a second ends, and nothing is told yet.
    fn begun_in_a_crowd() -> World {
        let mut world = World::job(|spec| (spec.completions, spec.parallelism) = (Some(2), Some(2)));
        world.now += SignedDuration::from_millis(950);
        world.known.is_crowded = true;
        assert_eq!(world.settle(), Some(world.now + STATUS_PERIOD));
        assert_eq!((world.created.len(), &world.job.status), (2, &None));
        world
    }

    #[test]
    fn a_status_that_has_waited_tells_when_the_job_began() {
        let mut world = begun_in_a_crowd();
        let began = world.now;
        world.now += STATUS_PERIOD;
        assert_eq!((world.settle(), world.numbers()), (None, (0, 0, 2, 0)));
        assert_eq!(world.status().start_time.unwrap().0.as_second(), began.as_second());
    }

    #[test]
    fn what_ends_the_wait_for_a_first_status() {
        type Then = fn(&mut World);
        let rows: [(&str, Then); 11] = [
            ("a Pod that runs", |world| world.start(&world.active()[0])),
            ("a success", |world| world.end(&world.active()[0], 0)),
            ("a failure", |world| world.end(&world.active()[0], 1)),
            ("a deletion", |world| world.delete(&world.active()[0])),
            ("a suspension", |world| world.change_spec(|spec| spec.suspend = Some(true))),
            ("fewer Pods", |world| world.change_spec(|spec| spec.parallelism = Some(1))),
            ("more Pods", |world| world.change_spec(|spec| (spec.completions, spec.parallelism) = (Some(3), Some(3)))),
            ("a refusal", |world| world.known.refused = true),
            ("no crowd", |world| world.known.is_crowded = false),
            ("another controller", |world| {
                world.crash();
                world.known.is_crowded = true;
            }),
            ("a clock that was set back", |world| world.advance(-3600)),
        ];
        for (what, then) in rows {
            let mut world = begun_in_a_crowd();
            then(&mut world);
            world.settle();
            assert!(world.job.status.is_some(), "{what}");
            assert!(world.status().start_time.is_none_or(|began| began.0 <= world.now), "{what}");
        }
    }

    #[test]
    fn a_job_without_pods_is_told_of_at_once_in_a_crowd() {
        for change in [|spec: &mut JobSpec| spec.suspend = Some(true), |spec: &mut JobSpec| spec.parallelism = Some(0)] {
            let mut world = World::job(change);
            world.known.is_crowded = true;
            assert_eq!((world.settle(), world.job.status.is_some()), (None, true));
        }
    }

    #[test]
    fn the_last_success_does_not_wait() {
        let mut world = World::job(|spec| spec.completions = Some(3));
        world.coalesces = true;
        world.settle();
        for _ in 0..3 {
            end(&mut world, 1, true);
        }
        assert_eq!((world.created.len(), world.numbers().0), (3, 3));
        assert!(world.conditions().contains(&"Complete/CompletionsReached".to_owned()));
    }
}
