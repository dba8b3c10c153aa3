//! Decides what follows on one node from the members' storage budgets (spec/team.md, "Storage").
//! All amounts are bytes.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use piecework_batch_api::usage::storage::{
    MemberStorage, StorageAmounts, StorageReport, compute_default_budget,
};

use crate::host::stats::DiskSpace;

/// Growth that is too small to stop a Pod for, or to publish.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;
/// An amount is published again once it has changed by this fraction.
const CHANGE_DIVISOR: u64 = 20;
/// At least this fraction of the free space is written between two early scans, which would
/// otherwise never pause while a member is close to their budget.
const RESCAN_DIVISOR: u64 = 50;
/// How long a default budget outlasts a fall.
const BUDGET_MEMORY: SignedDuration = SignedDuration::from_secs(10);

/// The default budgets of recent scans, by namespace.
///
/// They dip whenever the free space has fallen by data that is not charged yet, or not any more.
/// One member's burst must not put another over their budget.
#[derive(Default)]
pub struct RecentBudgets(Vec<(Timestamp, BTreeMap<String, u64>)>);

impl RecentBudgets {
    /// Raises each default budget to its highest value in the last scan or ten seconds.
    pub fn smooth(&mut self, members: &mut [MemberStorage], now: Timestamp) {
        let mut current = BTreeMap::new();
        for member in members.iter_mut().filter(|member| member.is_default_budget) {
            current.insert(member.namespace.clone(), member.budget_bytes);
            let earlier = self.0.iter().filter_map(|(_, budgets)| budgets.get(&member.namespace));
            member.budget_bytes = earlier.copied().fold(member.budget_bytes, u64::max);
        }
        self.0.retain(|(at, _)| now.duration_since(*at).abs() < BUDGET_MEMORY);
        self.0.push((now, current));
    }
}

fn sum(amounts: &StorageAmounts) -> u64 {
    amounts.values().copied().fold(0, u64::saturating_add)
}

fn sum_on_node(member: &MemberStorage, node: &str) -> u64 {
    member.nodes.get(node).map_or(0, sum)
}

/// Returns the members, with each default budget lowered to what `node`'s own disk allows.
pub fn limit_to_disk(report: StorageReport, node: &str, disk: &DiskSpace) -> Vec<MemberStorage> {
    let mut members = report.items;
    // The server's data may be on this disk too, as far as that is in use.
    let held = members.iter().map(|member| sum_on_node(member, node) + sum(&member.server));
    let held =
        held.fold(0, u64::saturating_add).min(disk.capacity.saturating_sub(disk.available()));
    let local_budget = compute_default_budget(disk.capacity, disk.available(), held);
    for member in members.iter_mut().filter(|member| member.is_default_budget) {
        let elsewhere = member.used_bytes() - sum_on_node(member, node);
        member.budget_bytes = member.budget_bytes.min(elsewhere.saturating_add(local_budget));
    }
    members
}

/// Returns what the member can still store.
pub fn compute_headroom(member: &MemberStorage) -> u64 {
    member.budget_bytes.saturating_sub(member.used_bytes())
}

/// Returns how much of what `node` holds is beyond the members' budgets.
pub fn sum_excess(members: &[MemberStorage], node: &str) -> u64 {
    let excess = |member: &MemberStorage| {
        member.used_bytes().saturating_sub(member.budget_bytes).min(sum_on_node(member, node))
    };
    members.iter().map(excess).fold(0, u64::saturating_add)
}

/// Returns how much can be written before a member may have exceeded their budget.
pub fn compute_rescan_bytes(members: &[MemberStorage], available: u64) -> u64 {
    let headroom = members.iter().map(compute_headroom).min().unwrap_or(0);
    headroom.max(available / RESCAN_DIVISOR).max(NEGLIGIBLE_BYTES)
}

/// Returns whether a Pod or claim adds storage. `baseline` is its size when its member was last
/// within their budget, if it existed.
pub fn has_grown(baseline: Option<u64>, size: u64) -> bool {
    size.saturating_sub(baseline.unwrap_or(0)) > NEGLIGIBLE_BYTES
}

/// Returns whether the server should learn that a member's storage on `node` has changed.
pub fn is_noticeable(old: &MemberStorage, new: &MemberStorage, node: &str) -> bool {
    let is_over = |member: &MemberStorage| member.used_bytes() > old.budget_bytes;
    let before = sum_on_node(old, node);
    let after = sum_on_node(new, node);
    before.abs_diff(after) > NEGLIGIBLE_BYTES.max(before / CHANGE_DIVISOR)
        || (before > 0 && after == 0)
        || is_over(old) != is_over(new)
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::usage::storage::StorageKind;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Builds a member with a budget, and with claims on the nodes `here` and `there`, in MiB.
    fn member(budget: u64, here: u64, there: u64) -> MemberStorage {
        let claims = |size| StorageAmounts::from([(StorageKind::Claims, size * MIB)]);
        MemberStorage {
            budget_bytes: budget * MIB,
            nodes: [("here".into(), claims(here)), ("there".into(), claims(there))].into(),
            ..MemberStorage::default()
        }
    }

    #[test]
    fn a_small_disk_lowers_only_default_budgets() {
        let default = |member| MemberStorage { is_default_budget: true, ..member };
        let items =
            vec![default(member(900, 40, 500)), default(member(50, 0, 0)), member(900, 60, 0)];
        let disk = |free_inodes| DiskSpace {
            capacity: 500 * MIB,
            free_bytes: 300 * MIB,
            free_inodes,
            inode_bytes: MIB,
        };
        for (free_inodes, expected) in [(500, [600, 50, 900]), (20, [530, 30, 900])] {
            let report = StorageReport { items: items.clone() };
            let members = limit_to_disk(report, "here", &disk(free_inodes));
            let budgets = members.iter().map(|member| member.budget_bytes / MIB);
            assert_eq!(Vec::from_iter(budgets), expected);
        }
    }

    #[test]
    fn a_default_budget_falls_only_if_it_stays_low() {
        let mut recent = RecentBudgets::default();
        for (second, budget, expected) in
            [(0, 100, 100), (60, 10, 100), (61, 90, 90), (62, 10, 90), (80, 10, 90), (81, 10, 10)]
        {
            let mut members = [MemberStorage { is_default_budget: true, ..member(budget, 0, 0) }];
            recent.smooth(&mut members, Timestamp::UNIX_EPOCH + SignedDuration::from_secs(second));
            assert_eq!(members[0].budget_bytes / MIB, expected, "at {second} s");
        }
    }

    #[test]
    fn only_data_on_this_node_is_its_excess() {
        let members = [member(100, 90, 0), member(100, 130, 0), member(100, 5, 500)];
        assert_eq!(sum_excess(&members, "here"), 35 * MIB);
    }

    #[test]
    fn rescans_before_the_closest_member_exceeds_their_budget() {
        let rescan = |members: &[MemberStorage]| compute_rescan_bytes(members, 500 * MIB) / MIB;
        assert_eq!(rescan(&[member(100, 10, 0), member(100, 20, 50)]), 30);
        assert_eq!(rescan(&[member(100, 10, 0), member(100, 200, 0)]), 10);
    }

    #[test]
    fn a_pod_that_only_logs_a_few_lines_adds_no_storage() {
        assert!(!has_grown(Some(900 * MIB), 900 * MIB + 4096) && !has_grown(None, 4096));
        assert!(has_grown(Some(900 * MIB), 902 * MIB) && has_grown(None, 2 * MIB));
    }

    #[test]
    fn publishes_large_changes_and_those_that_cross_the_budget() {
        for (before, after, expected) in [
            (0, 1, false),
            (0, 2, true),
            (1, 0, true),
            (500, 520, false),
            (500, 470, true),
            (999, 1001, true),
            (1001, 1000, true),
        ] {
            let old = member(1000, before, 0);
            let new = member(1000, after, 0);
            assert_eq!(is_noticeable(&old, &new, "here"), expected, "{before} to {after}");
        }
    }
}
