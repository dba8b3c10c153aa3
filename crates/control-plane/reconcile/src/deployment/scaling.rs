//! Decides the size of each ReplicaSet (spec/workloads.md 3.2).

use k8s_openapi::{api::apps::v1::ReplicaSet, apimachinery::pkg::util::intstr::IntOrString};

use super::{
    Rollout, count_available, count_possible, is_drained, is_observed,
    revision::{DESIRED_REPLICAS, MAX_REPLICAS, annotate, build_replica_set, parse_count},
    size,
};

/// The numbers of Pods that a rollout must stay within.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    desired: i64,
    max_total: i64,
    pub min_available: i64,
}

impl Bounds {
    /// Scales `set` and records the bounds on it, which reveals later changes of `spec.replicas`.
    fn resize(self, set: &mut ReplicaSet, replicas: i64) {
        let is_stored = set.metadata.uid.is_some();
        if is_stored && replicas == 0 && size(set) == 0 {
            return;
        }
        set.spec.replicas = Some(i32::try_from(replicas).unwrap_or(i32::MAX));
        annotate(&mut set.metadata, DESIRED_REPLICAS, self.desired);
        annotate(&mut set.metadata, MAX_REPLICAS, self.max_total);
    }
}

/// Resolves a number or a percentage of `total` to hundredths of a Pod.
fn resolve_hundredths(value: Option<&IntOrString>, total: i64) -> i64 {
    match value {
        Some(IntOrString::Int(number)) => i64::from(*number) * 100,
        Some(IntOrString::String(percent)) => {
            i64::from(percent.trim_end_matches('%').parse().unwrap_or(i32::MAX)) * total
        }
        None => 0,
    }
}

impl Rollout<'_> {
    fn uses_recreate(&self) -> bool {
        let strategy = self.deployment.spec.strategy.as_ref();
        strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("Recreate"))
    }

    pub(super) fn compute_bounds(&self) -> Bounds {
        let desired = self.desired();
        let strategy = self.deployment.spec.strategy.as_ref();
        let Some(rolling) = strategy.and_then(|strategy| strategy.rolling_update.as_ref()) else {
            return Bounds { desired, max_total: desired, min_available: desired };
        };
        let surge = (resolve_hundredths(rolling.max_surge.as_ref(), desired) + 99) / 100;
        let unavailable = resolve_hundredths(rolling.max_unavailable.as_ref(), desired) / 100;
        // Rounding must not leave the rollout without room to move.
        let unavailable = if surge == 0 { unavailable.max(1) } else { unavailable };
        Bounds {
            desired,
            max_total: (desired + surge).min(i32::MAX.into()),
            min_available: (desired - unavailable).max(0),
        }
    }

    /// Takes the next step towards the Deployment's template and size.
    pub(super) fn scale(&mut self) {
        let bounds = self.compute_bounds();
        let was_resized = self.sets().filter(|set| size(set) > 0).any(|set| {
            parse_count(&set.metadata, DESIRED_REPLICAS).is_some_and(|n| n != bounds.desired)
        });
        if self.uses_recreate() && !self.is_paused() {
            self.recreate(bounds);
        } else if was_resized {
            self.scale_proportionally(bounds);
        } else if self.is_paused() {
            self.scale_paused(bounds);
        } else {
            self.roll(bounds);
        }
    }

    fn recreate(&mut self, bounds: Bounds) {
        if self.old.iter().all(is_drained) {
            let new = self.new.get_or_insert_with(|| build_replica_set(self.deployment));
            bounds.resize(new, bounds.desired);
        }
        self.old.iter_mut().for_each(|set| bounds.resize(set, 0));
    }

    fn roll(&mut self, bounds: Bounds) {
        // The bounds hold only if each step is based on the outcome of the previous one.
        if !self.sets().all(is_observed) {
            return;
        }
        let new = self.new.get_or_insert_with(|| build_replica_set(self.deployment));
        let old_total: i64 = self.old.iter().map(size).sum();
        let mut removable = (old_total + count_available(new) - bounds.min_available).max(0);
        let room = bounds.max_total - self.old.iter().map(count_possible).sum::<i64>();
        bounds.resize(new, room.max(size(new)).min(bounds.desired));
        for keeps_available in [true, false] {
            for set in &mut self.old {
                let kept = if keeps_available { count_available(set) } else { 0 };
                let removed = removable.min(size(set) - kept);
                bounds.resize(set, size(set) - removed);
                removable -= removed;
            }
        }
    }

    /// Restores the size of a paused Deployment, unless it is between two templates.
    fn scale_paused(&mut self, bounds: Bounds) {
        let may_start = !self.uses_recreate() || self.sets().all(is_drained);
        match self.sets().filter(|set| size(set) > 0).count() {
            0 if may_start => {
                if let Some(latest) = self.new.as_mut().or(self.old.last_mut()) {
                    bounds.resize(latest, bounds.desired);
                }
            }
            1 => self.scale_proportionally(bounds),
            _ => {}
        }
    }

    /// Spreads a change of `spec.replicas` over the ReplicaSets in use, without advancing the
    /// rollout.
    fn scale_proportionally(&mut self, bounds: Bounds) {
        let mut active: Vec<&mut ReplicaSet> =
            self.old.iter_mut().chain(&mut self.new).filter(|set| size(set) > 0).collect();
        let may_surge = active.len() > 1 && bounds.desired > 0;
        let target = if may_surge { bounds.max_total } else { bounds.desired };
        let total: i64 = active.iter().map(|set| size(set)).sum();
        active.sort_by_key(|set| size(set));
        let Some(largest) = active.pop() else { return };
        let mut remaining = target;
        for set in active {
            // Using the recorded total keeps the shares right after a partly applied plan.
            let before =
                parse_count(&set.metadata, MAX_REPLICAS).filter(|n| *n > 0).unwrap_or(total);
            let share = ((size(set) * target + before / 2) / before).min(remaining);
            bounds.resize(set, share);
            remaining -= share;
        }
        bounds.resize(largest, remaining);
    }
}
