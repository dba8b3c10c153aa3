//! Decides what follows on one node from the members' storage budgets (spec/team.md, "Storage").
//! All amounts are bytes.

use std::collections::BTreeMap;

use piecework_api::quantity::format_size;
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
/// A disk is running low once less than this fraction of it is free above the eviction threshold.
const LOW_SPACE_DIVISOR: u64 = 10;
/// Whoever took less than this fraction of a disk has not filled it, however short it already was.
const MIN_BLAME_DIVISOR: u64 = 100;

/// The state of the node's disk before it began to run low, which shows who has filled it.
///
/// Budgets do not follow the free space, so a member can fill a disk within theirs.
#[derive(Default)]
pub struct DiskMark {
    available: u64,
    /// What each member held on the node, by namespace.
    held: BTreeMap<String, u64>,
}

impl DiskMark {
    /// Moves the mark to the present, unless the disk is running low. `reserve` is the free space
    /// below which the node evicts.
    pub fn update(
        &mut self,
        members: &[MemberStorage],
        node: &str,
        disk: &DiskSpace,
        reserve: u64,
    ) {
        let enough = reserve.saturating_add(disk.capacity / LOW_SPACE_DIVISOR);
        if disk.available() >= self.available.min(enough) {
            let held =
                |member: &MemberStorage| (member.namespace.clone(), sum_on_node(member, node));
            *self = Self { available: disk.available(), held: members.iter().map(held).collect() };
        }
    }

    /// Says so if the disk is short, and the member took at least half of what it has lost.
    pub fn describe_filling(
        &self,
        member: &MemberStorage,
        node: &str,
        disk: &DiskSpace,
        reserve: u64,
    ) -> Option<String> {
        let before = self.held.get(&member.namespace).copied().unwrap_or(0);
        let taken = sum_on_node(member, node).saturating_sub(before);
        let lost = self.available.saturating_sub(disk.available());
        let limit = (lost / 2).max(disk.capacity / MIN_BLAME_DIVISOR);
        (disk.available() <= reserve && lost > 0 && taken >= limit).then(|| {
            format!(
                "namespace {} has filled the disk of node {node}: it wrote {} when {} was free; \
                 write less, or ask an administrator for more disk space",
                member.namespace,
                format_size(taken),
                format_size(self.available)
            )
        })
    }
}

fn sum(amounts: &StorageAmounts) -> u64 {
    amounts.values().copied().fold(0, u64::saturating_add)
}

/// Returns what `node` holds for a member.
pub fn sum_on_node(member: &MemberStorage, node: &str) -> u64 {
    member.nodes.get(node).map_or(0, sum)
}

/// Returns each member's budget on `node`, with the storage that counts against it.
pub fn select_budgets(report: &StorageReport, node: &str, disk: &DiskSpace) -> Vec<MemberStorage> {
    let select = |mut member: MemberStorage| {
        if member.is_default_budget && report.server_node.as_deref() != Some(node) {
            member.node_budgets.insert(node.to_owned(), compute_default_budget(disk.capacity));
        }
        member.select_budget(Some(node))
    };
    report.items.iter().cloned().map(select).collect()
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

/// Returns how much can be written before a member may have exceeded their budget, or has taken
/// half of the `available` space.
pub fn compute_rescan_bytes(members: &[MemberStorage], available: u64) -> u64 {
    let headroom = members.iter().map(compute_headroom).min().unwrap_or(0);
    headroom.min(available / 2).max(available / RESCAN_DIVISOR).max(NEGLIGIBLE_BYTES)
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

    fn build_disk(free: u64) -> DiskSpace {
        DiskSpace { capacity: 1000 * MIB, free_bytes: free * MIB, ..DiskSpace::default() }
    }

    #[test]
    fn a_default_budget_belongs_to_one_disk_and_ignores_its_free_space() {
        let default = MemberStorage {
            is_default_budget: true,
            node_budgets: [("there".into(), 9000 * MIB)].into(),
            server: [(StorageKind::Files, 7 * MIB)].into(),
            ..member(100, 40, 500)
        };
        let items = vec![default, member(900, 60, 500)];
        for (server_node, expected) in
            [(None, [(40, 250), (560, 900)]), (Some("here".into()), [(47, 100), (560, 900)])]
        {
            let report = StorageReport { items: items.clone(), server_node };
            for free in [900, 0] {
                let members = select_budgets(&report, "here", &build_disk(free));
                let sizes = members.iter().map(|it| (it.used_bytes() / MIB, it.budget_bytes / MIB));
                assert_eq!(Vec::from_iter(sizes), expected);
            }
        }
    }

    #[test]
    fn only_the_member_who_took_the_last_space_has_filled_the_disk() {
        // Each scan finds what the member holds and what is free.
        for (scans, expected) in [
            (&[(0, 200), (200, 0)][..], true),
            (&[(0, 200), (60, 140), (120, 80), (185, 15)], true),
            (&[(0, 200), (170, 30)], false),
            (&[(0, 900), (240, 660), (240, 0)], false),
            (&[(0, 900), (0, 25), (10, 15)], false),
            (&[(200, 0)], false),
            (&[(0, 15), (2, 13)], false),
        ] {
            let mut mark = DiskMark::default();
            let mut message = None;
            for &(held, free) in scans {
                let members = [member(250, held, 0)];
                mark.update(&members, "here", &build_disk(free), 20 * MIB);
                message = mark.describe_filling(&members[0], "here", &build_disk(free), 20 * MIB);
            }
            assert_eq!(message.is_some(), expected, "{scans:?}");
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
