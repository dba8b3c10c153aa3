//! Divides a node's memory so that one member's Pods cannot take what another's request or use.
//!
//! A member may grow into the memory that nobody requests or uses, and a *margin* beyond. A sudden
//! runaway reaches that limit, and the kernel kills within that member's Pods. Slow growth, or a
//! new request, uses up the *free* memory first, which leaves time to choose whom to evict.

/// The margin is the allocatable memory divided by this, or [`MIN_MARGIN_BYTES`].
const MARGIN_DIVISOR: i64 = 100;
/// Above the default eviction threshold, so that a runaway causes no `MemoryPressure`.
const MIN_MARGIN_BYTES: i64 = 128 << 20;
/// Memory is kept empty for unused requests only up to the allocatable memory divided by this. Pods
/// rarely fill that much before an eviction can make more room, and many never use their request.
const KEPT_EMPTY_DIVISOR: i64 = 4;

/// The memory of one or more Pods, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Demand {
    pub requested: i64,
    /// Without caches that the kernel can reclaim.
    pub used: i64,
}

impl Demand {
    /// Returns the bytes that are used but not requested.
    pub fn excess(self) -> i64 {
        (self.used - self.requested).max(0)
    }

    fn held(self) -> i64 {
        self.used.max(self.requested)
    }
}

/// What the Pods of a node leave over, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct SpareMemory {
    /// Negative if Pods must be evicted.
    pub free: i64,
    /// The limit of all Pods together. It exceeds any one member's by a margin, because the others
    /// grow between measurements and use kernel memory.
    pub total_limit: i64,
    margin: i64,
    /// What would remain if every Pod used its whole request.
    unpromised: i64,
}

impl SpareMemory {
    /// `available` is the host's `MemAvailable`, which also reflects processes outside Pods.
    /// `demands` covers all Pods.
    pub fn new(allocatable: i64, available: i64, demands: &[Demand]) -> Self {
        let margin = (allocatable / MARGIN_DIVISOR).max(MIN_MARGIN_BYTES);
        let used: i64 = demands.iter().map(|demand| demand.used).sum();
        let unused = demands.iter().map(|demand| demand.held()).sum::<i64>() - used;
        // One margin is for the member at their limit, and the other stays with the host.
        let on_host = available - 2 * margin;
        SpareMemory {
            free: on_host.min(allocatable - used - unused.min(allocatable / KEPT_EMPTY_DIVISOR)),
            total_limit: allocatable + 2 * margin,
            margin,
            unpromised: on_host.min(allocatable - used) - unused,
        }
    }

    /// Returns the limit of all Pods of a member. One whose Pods are being evicted cannot grow.
    pub fn compute_limit(self, member: Demand, is_evicted: bool) -> i64 {
        match is_evicted {
            true => member.held().max(member.requested + self.margin),
            false => member.held() + self.margin + self.unpromised.max(0),
        }
    }

    /// Returns which `pods` to evict from the member who is furthest above their requests.
    pub fn select_victims<T>(self, member: Demand, mut pods: Vec<(T, Demand)>) -> Vec<(T, Demand)> {
        // Otherwise most of the excess belongs to Pods that have ended, and no eviction frees it.
        if pods.iter().map(|(_, pod)| pod.excess()).sum::<i64>() < member.excess() / 2 {
            return Vec::new();
        }
        pods.sort_by_key(|(_, pod)| -pod.excess());
        let mut missing = member.excess().min(-self.free);
        pods.retain(|(_, pod)| {
            let is_needed = missing > 0 && pod.excess() > 0;
            missing -= pod.excess();
            is_needed
        });
        pods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEBIBYTE: i64 = 1 << 20;

    fn demand(requested: i64, used: i64) -> Demand {
        Demand { requested: requested * MEBIBYTE, used: used * MEBIBYTE }
    }

    fn spare(available: i64, demands: &[Demand]) -> SpareMemory {
        SpareMemory::new(4000 * MEBIBYTE, available * MEBIBYTE, demands)
    }

    #[test]
    fn a_member_cannot_take_what_others_request_or_use() {
        let own = demand(100, 50);
        // MemAvailable, the other member, the limit
        for (available, other, limit) in [
            (9000, demand(1000, 10), 3128),
            (9000, demand(100, 1000), 3128),
            (9000, demand(100, 5000), 228),
            // A login shell uses much of the host.
            (2000, demand(1000, 1000), 1922),
            (2000, demand(1000, 0), 922),
            (500, demand(1000, 0), 228),
        ] {
            let actual = spare(available, &[own, other]).compute_limit(own, false);
            assert_eq!(actual / MEBIBYTE, limit, "{available} {other:?}");
        }
    }

    #[test]
    fn an_evicted_member_cannot_grow() {
        let own = demand(100, 4100);
        assert_eq!(spare(9000, &[own]).compute_limit(own, true), own.used);
    }

    #[test]
    fn evicts_the_fewest_pods_and_none_within_its_request() {
        let pods = [("within", demand(1000, 1000)), ("far", demand(100, 1100))];
        let pods = [pods.as_slice(), &[("near", demand(100, 600))]].concat();
        // the member's usage, the other Pods, the victims
        for (used, others, expected) in [
            (2700, demand(1300, 1300), ""),
            (2700, demand(2800, 300), ""),
            (2700, demand(2800, 400), "far"),
            (2700, demand(2800, 1400), "far near"),
            (2700, demand(2800, 2800), "far near"),
            // Files in a tmpfs have outlived their Pod.
            (9000, demand(0, 0), ""),
        ] {
            let member = demand(1200, used);
            let spare = spare(9000, &[member, others]);
            let victims = spare.select_victims(member, pods.clone());
            let names = Vec::from_iter(victims.into_iter().map(|(name, _)| name));
            assert_eq!(names.join(" "), expected, "{used} {others:?}");
        }
    }
}
