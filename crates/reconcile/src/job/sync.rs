//! One sync of a Job whose Pods are known: decide, then stop its Pods or see that it has the right ones, count what has ended, write the
//! status.
//!
//! In: the Job, its Pods, what is known in memory, the time, a plan that begins with what claiming Pods took. Out: the whole plan. Never: a
//! count that a status write before it does not hold; a Pod created before a failure is noted.

use super::{
    Known, Plan, Stage, backoff, coalescing, count,
    count::Tally,
    creation,
    outcome::{self, Outcome},
    pod_summary::{self, Member, State},
    scaling,
    snapshot::Seen,
    status::{self, Written},
    suspend,
};
use crate::ownership;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec, JobStatus},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::whole_seconds;
use std::collections::BTreeSet;

pub(super) struct Sync<'a> {
    job: &'a Job,
    pub spec: &'a JobSpec,
    pub known: &'a Known,
    pub now: Timestamp,
    pub mine: &'a [Member<'a>],
    deleting: bool,
    /// As they will be when the plan was applied so far.
    live: Live,
    pub tally: Tally,
    /// What the status is to be.
    pub status: JobStatus,
    /// What the plan writes so far.
    written: Written,
    /// That has the ends of Pods which are counted next: nothing of the counters can get lost any more.
    noted: bool,
    plan: Plan,
}

/// The numbers of `status` that follow from the Pods alone.
#[derive(Debug, Clone, Copy)]
struct Live {
    active: usize,
    ready: usize,
    terminating: usize,
}

/// What becomes of the Job in this sync.
#[derive(Default)]
struct Course {
    /// None: it goes on.
    outcome: Option<Outcome>,
    creations: Vec<Pod>,
    /// UIDs of the surplus: deleted, and never counted.
    unlinked: BTreeSet<String>,
    told: Option<(&'static str, &'static str)>,
}

impl<'a> Sync<'a> {
    pub fn new(job: &'a Job, spec: &'a JobSpec, mine: &'a [Member<'a>], known: &'a Known, now: Timestamp, plan: Plan) -> Self {
        let stored = status::normal(job.status.clone().unwrap_or_default());
        let mut status = stored.clone();
        if status.start_time.is_none() && !suspend::suspended(spec) {
            status.start_time = Some(Time(whole_seconds(known.untold_since.map_or(now, |since| since.min(now)))));
        }
        let count = |state| mine.iter().filter(|member| member.state == state).count();
        Sync {
            job,
            spec,
            known,
            now,
            mine,
            deleting: job.metadata.deletion_timestamp.is_some(),
            live: Live {
                active: count(State::Active),
                ready: mine.iter().filter(|member| member.ready).count(),
                terminating: count(State::Terminating),
            },
            tally: Tally::of(spec, &status),
            status,
            written: Written(stored),
            noted: false,
            plan,
        }
    }

    pub fn run(mut self) -> Plan {
        let seen = Seen::of(&self);
        let decided = outcome::decide(self.spec, &self.status, self.mine, seen.failed, seen.progress.as_ref(), self.now);
        let course = match decided {
            Some(outcome) => self.end(&seen, outcome),
            None => self.go_on(&seen),
        };
        if let Some(until) = self.status_waits_until(&seen, &course) {
            self.plan.requeue(until);
            self.plan.stages.extend((!course.creations.is_empty()).then_some(Stage::CreatePods(course.creations)));
            return self.plan;
        }
        let all_counted = self.count(&seen, &course);
        self.write(&seen, course, all_counted);
        self.plan
    }

    /// Only where the sync does nothing but create Pods.
    fn status_waits_until(&self, seen: &Seen<'a>, course: &Course) -> Option<Timestamp> {
        if course.outcome.is_some() || course.told.is_some() || self.deleting || !self.plan.stages.is_empty() {
            None
        } else if self.written.0 == JobStatus::default() {
            coalescing::begins_at(self.mine, !course.creations.is_empty(), self.known, self.now)
        } else {
            coalescing::counts_at(seen, &self.status, self.known, self.now).filter(|_| self.status == self.written.0)
        }
    }

    /// The Job's end is decided: its Pods are stopped.
    fn end(&mut self, seen: &Seen<'a>, outcome: Outcome) -> Course {
        if !seen.active.is_empty() {
            // First of all: a later sync that sees its Pods stopping would take them for failures of their own, and decide differently.
            let mut decided = self.written.0.clone();
            // Without indexes that a smaller `completions` has cut off.
            self.tally.write(&mut decided);
            outcome.announce(&mut decided, self.now);
            if let Some(progress) = &seen.progress {
                progress.write_failed(&mut decided);
            }
            self.written.change(&mut self.plan, &decided, &self.known.backoff, false);
        }
        self.delete(&pod_summary::in_order(seen.active.iter().copied()), false);
        Course { outcome: Some(outcome), ..Course::default() }
    }

    /// Nothing ends the Job early: it gets the Pods that it lacks and loses those that are too many, unless it has all its completions.
    fn go_on(&mut self, seen: &Seen<'a>) -> Course {
        let deadline = outcome::deadline(self.spec, &self.status);
        let mut course = if self.deleting { Course::default() } else { self.scale(seen) };
        let done = match self.spec.completions {
            None => seen.succeeded > 0 && self.live.active == 0,
            Some(completions) => seen.succeeded >= i64::from(completions) && self.live.active == 0,
        };
        // A work queue that is paused or still has Pods to create is not done; creations are empty after a success.
        if done && course.creations.is_empty() {
            course.outcome = Some(Outcome::completions_reached());
            return course;
        }
        if !self.deleting {
            course.told = suspend::update(self.spec, &mut self.status, self.now);
        }
        if let Some(deadline) = deadline {
            self.plan.requeue(deadline);
        }
        course
    }

    /// The right number of Pods.
    fn scale(&mut self, seen: &Seen<'a>) -> Course {
        let settings = backoff::settings_of(self.job, &self.known.settings);
        let changes = scaling::manage(&scaling::Situation {
            spec: self.spec,
            active: &seen.active,
            terminating: &seen.terminating,
            succeeded: seen.succeeded,
            indexes: seen.progress.as_ref().map(|progress| scaling::Indexes {
                progress,
                active: &seen.active_indexes,
                waiting: seen.waiting.as_ref(),
            }),
            backoff: &seen.backoff,
            settings: &settings,
            no_room_until: self.known.no_room_until,
            now: self.now,
        });
        // A Pod that this sync adopts has another version by then; its change wakes the Job again.
        let adopts = self.plan.stages.iter().any(|stage| matches!(stage, Stage::AdoptPods(_)));
        let surplus = if adopts { Vec::new() } else { changes.delete };
        self.delete(&surplus, true);
        if let Some(until) = changes.delayed_until {
            self.plan.requeue(until);
        }
        if changes.cut {
            self.plan.requeue(self.now);
        }
        Course {
            creations: creation::pods(self.job, &changes.create, seen.waiting.as_ref(), self.mine),
            unlinked: surplus.iter().map(|member| member.uid.to_owned()).collect(),
            ..Course::default()
        }
    }

    /// Counts (4.10) what is already gone, then what is new. Out: whether that was all.
    fn count(&mut self, seen: &Seen<'a>, course: &Course) -> bool {
        let tracked = |member: &Member<'_>| !course.unlinked.contains(member.uid) && member.tracked();
        let held = self.mine.iter().filter(|member| seen.held.contains(member.uid) && tracked(member));
        let still: BTreeSet<&str> = held.map(|member| member.uid).collect();
        self.tally.flush(|uid| still.contains(uid));
        if let (Some(stored), Some(progress)) = (self.tally.progress.as_mut(), &seen.progress) {
            stored.failed = progress.failed.clone();
        }
        // All of them once the Job ends; before, those that have ended, but for the ones whose count a replacement is to take over (4.9.2).
        let free = if self.deleting || course.outcome.is_some() {
            pod_summary::in_order(self.mine.iter().copied().filter(tracked))
        } else {
            let waiting: BTreeSet<&str> = seen.waiting.iter().flatten().map(|(_, pod)| ownership::uid(&pod.metadata)).collect();
            seen.uncounted.iter().copied().filter(|member| !waiting.contains(member.uid)).collect()
        };
        let noted = count::note(&mut self.tally, &free, self.spec, course.outcome.as_ref());
        if noted.limited {
            self.plan.requeue(self.now);
        }
        self.tally.write(&mut self.status);
        self.live_numbers();
        if let Some(outcome) = &course.outcome {
            outcome.announce(&mut self.status, self.now);
        }
        if !noted.strip.is_empty() {
            if self.written.0 == self.status && seen.backoff != self.known.backoff {
                // An ignored failure leaves no mark in the status, but the record of the delay must not get lost with its finalizer.
                self.plan.write(&self.status, &seen.backoff, false);
            }
            self.written.change(&mut self.plan, &self.status, &seen.backoff, false);
            self.noted = true;
            let stripped: BTreeSet<&str> = noted.strip.iter().map(|pod| pod.uid.as_str()).collect();
            self.tally.flush(|uid| !stripped.contains(uid));
            self.tally.write(&mut self.status);
            self.plan.stages.push(Stage::RemoveFinalizers(noted.strip));
        }
        !noted.limited
    }

    /// The status, the Events, and last the new Pods.
    fn write(&mut self, seen: &Seen<'a>, course: Course, all_counted: bool) {
        let over = all_counted && self.tally.uncounted() == 0 && self.live.terminating == 0 && self.live.active == 0;
        let terminal = course.outcome.filter(|_| over);
        if let Some(outcome) = &terminal {
            outcome.finish(&mut self.status, self.now);
        }
        // Before creating, only what must not be lost is written; the other numbers follow once the Pods exist. Where creation was refused
        // (a quota), they may never exist, and the numbers of those that do are told first.
        let creates = !course.creations.is_empty();
        let in_danger = !self.noted && status::counted(&self.written.0) != status::counted(&self.status);
        if !creates || self.known.refused || in_danger {
            self.written.change(&mut self.plan, &self.status, &seen.backoff, terminal.is_some());
        }
        if let Some(outcome) = &terminal {
            self.tell_end(outcome);
        }
        if let Some((reason, message)) = course.told {
            self.plan.tell(false, reason, message);
        }
        if creates {
            self.live.active += course.creations.len();
            self.plan.stages.push(Stage::CreatePods(course.creations));
            self.live_numbers();
            self.written.change(&mut self.plan, &self.status, &seen.backoff, false);
        }
    }

    fn delete(&mut self, victims: &[Member<'_>], uncounted: bool) {
        if victims.is_empty() {
            return;
        }
        self.live.active -= victims.len();
        self.live.ready -= victims.iter().filter(|member| member.ready).count();
        self.live.terminating += victims.len();
        self.plan.stages.push(Stage::DeletePods { pods: pod_summary::references(victims), uncounted });
    }

    fn live_numbers(&mut self) {
        self.status.active = count::counter(self.live.active as i64);
        self.status.ready = Some(self.live.ready as i32);
        self.status.terminating = Some(self.live.terminating as i32);
    }

    fn tell_end(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Failure { reason, message } => self.plan.tell(true, reason, message),
            Outcome::Success { .. } => {
                if self.spec.completions.is_some_and(|completions| self.status.succeeded.unwrap_or(0) > completions) {
                    self.plan.tell(true, "TooManySucceededPods", "Too many succeeded pods running after completion count reached");
                }
                self.plan.tell(false, "Completed", "Job completed");
            }
        }
    }
}
