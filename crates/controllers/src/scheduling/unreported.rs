//! Pods that have no node and have yet to be told why.
//!
//! In: the decisions of a round. Out: those that are carried out now. Never: holds back anything but such news; gives out a decision about
//! a Pod that was decided anew since, or that waits no longer.
//!
//! Each of them is a write. No Pod is bound before a round has ended, so thousands of them at once would leave the nodes idle.

use crate::limits::TOLD_PER_ROUND;
use piecework_reconcile::ownership::uid;
use piecework_scheduler::Decision;
use std::collections::BTreeMap;

/// By the UID of their Pod.
#[derive(Default)]
pub(super) struct Untold(BTreeMap<String, Decision>);

impl Untold {
    /// Out: first those that give Pods a place. `knows`: whether the Pod of this UID was told this message last; `waits`: whether it has no
    /// node yet.
    pub(super) fn portion(
        &mut self,
        decisions: Vec<Decision>,
        knows: impl Fn(&str, &str) -> bool,
        waits: impl Fn(&str) -> bool,
    ) -> Vec<Decision> {
        let (mut places, mut reasons, mut room) = (Vec::new(), Vec::new(), TOLD_PER_ROUND);
        for decision in decisions {
            let uid = uid(&decision.pod().metadata);
            self.0.remove(uid);
            match &decision {
                Decision::Unschedulable { message, .. } if knows(uid, message) => reasons.push(decision),
                Decision::Unschedulable { .. } if room == 0 => drop(self.0.insert(uid.to_owned(), decision)),
                Decision::Unschedulable { .. } => {
                    room -= 1;
                    reasons.push(decision);
                }
                _ => places.push(decision),
            }
        }
        let earlier = std::iter::from_fn(|| self.0.pop_first()).filter(|(uid, _)| waits(uid)).map(|(_, decision)| decision);
        places.into_iter().chain(reasons).chain(earlier.take(room)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use std::sync::Arc;

    fn pod(uid: &str) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid.to_owned());
        Arc::new(pod)
    }

    fn unschedulable(uid: &str) -> Decision {
        Decision::Unschedulable { pod: pod(uid), message: "no room".into(), keeps_promise: false }
    }

    fn bind(uid: &str) -> Decision {
        Decision::Bind { pod: pod(uid), node: "n".into() }
    }

    /// A round's worth of news, and then these.
    fn behind_a_crowd(uids: &[&str]) -> Vec<Decision> {
        (0..TOLD_PER_ROUND).map(|number| unschedulable(&number.to_string())).chain(uids.iter().map(|uid| unschedulable(uid))).collect()
    }

    fn uids(decisions: &[Decision]) -> Vec<&str> {
        decisions.iter().map(|decision| uid(&decision.pod().metadata)).collect()
    }

    #[test]
    fn only_news_waits_and_places_come_first() {
        let (mut untold, mut decisions) = (Untold::default(), behind_a_crowd(&["news", "known"]));
        decisions.push(bind("fits"));
        let first = untold.portion(decisions, |uid, _| uid == "known", |_| true);
        assert_eq!((first.len(), uids(&first)[0], uids(&first).pop()), (TOLD_PER_ROUND + 2, "fits", Some("known")));
        assert_eq!(uids(&untold.portion(Vec::new(), |_, _| false, |_| true)), ["news"]);
        assert!(untold.is_empty());
    }

    #[test]
    fn what_is_no_longer_true_is_not_told() {
        let mut untold = Untold::default();
        untold.portion(behind_a_crowd(&["bound", "gone", "waits"]), |_, _| false, |_| true);
        assert_eq!(uids(&untold.portion(vec![bind("bound")], |_, _| false, |uid| uid != "gone")), ["bound", "waits"]);
        assert!(untold.is_empty());
    }
}
