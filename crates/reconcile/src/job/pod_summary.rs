//! A Pod of a Job in a few bytes: what all of one sync asks about it (spec/jobs.md, words at the top, and 4.5).
//!
//! In: a Pod, read once. Out: its state, whether it failed, its index. A Job may have a hundred thousand Pods with which nothing happens,
//! and a sync looks through all of them more than once: it looks at members, and only at those Pods again that it acts on. Never: a
//! decision about the Job.

use super::{indexed, memory::Known, pods, replacement};
use crate::ownership::{self, ObjectRef, TRACKING_FINALIZER};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Active,
    /// Being deleted and not yet ended.
    Terminating,
    Succeeded,
    Failed,
}

#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    pub pod: &'a Pod,
    pub uid: &'a str,
    pub state: State,
    /// Active, and its Ready condition is True.
    pub ready: bool,
    /// Passes the failed test of 4.5.
    pub failed: bool,
    /// This sync makes it the Job's, and gives it the finalizer.
    adopted: bool,
    /// Its finalizer was removed, which the cache need not show yet.
    freed: bool,
    /// Its completion index, if the Job is Indexed and the index is a good one.
    pub index: Option<i32>,
}

impl<'a> Member<'a> {
    pub fn of(pod: &'a Pod, adopted: bool, spec: &JobSpec, known: &Known) -> Self {
        let state = match pods::phase(pod) {
            "Succeeded" => State::Succeeded,
            "Failed" => State::Failed,
            _ if pods::deleting(pod) => State::Terminating,
            _ => State::Active,
        };
        let uid = ownership::uid(&pod.metadata);
        Member {
            pod,
            uid,
            state,
            ready: state == State::Active && pods::is_ready(pod),
            failed: state == State::Failed || (state == State::Terminating && !replacement::only_terminal(spec)),
            adopted,
            freed: known.finalizers_removed.contains(uid),
            index: indexed::limit(spec).and_then(|limit| indexed::index_of(pod, limit)),
        }
    }

    /// Carries the tracking finalizer, as far as anybody knows. A look into the Pod, which most Pods are spared.
    pub fn tracked(&self) -> bool {
        !self.freed && (self.adopted || ownership::has_finalizer(&self.pod.metadata, TRACKING_FINALIZER))
    }

    /// It has ended as far as the Job is concerned, and its end is perhaps not counted yet.
    pub fn uncounted(&self) -> bool {
        (self.failed || self.state == State::Succeeded) && self.tracked()
    }

    /// Which Pods come first wherever that shows, so that the order of a cache does not.
    pub fn order(&self) -> (Timestamp, &'a str) {
        order(self.pod)
    }
}

pub fn order(pod: &Pod) -> (Timestamp, &str) {
    (pods::created(pod), ownership::uid(&pod.metadata))
}

pub fn in_order<'a>(members: impl Iterator<Item = Member<'a>>) -> Vec<Member<'a>> {
    let mut members: Vec<Member<'a>> = members.collect();
    members.sort_unstable_by_key(Member::order);
    members
}

pub fn references(members: &[Member<'_>]) -> Vec<ObjectRef> {
    members.iter().map(|member| ObjectRef::of(&member.pod.metadata)).collect()
}
