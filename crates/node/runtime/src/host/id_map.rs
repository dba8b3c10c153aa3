//! Maps the user or group IDs of a user namespace to those of the host.

use std::fmt;

use super::features::IDS_PER_POD;

/// A range of `IDS_PER_POD` IDs. It displays in the syntax of `/proc/PID/uid_map`.
#[derive(Clone, Copy)]
pub struct IdMap {
    pub first_host_id: u32,
    /// An ID in the namespace, within the range or beyond it, and the account's ID on the host.
    pub account: Option<(u32, u32)>,
}

impl IdMap {
    /// Returns `None` if `id` is not mapped.
    pub fn to_host(self, id: u32) -> Option<u32> {
        match self.account {
            Some((inside, host)) if inside == id => Some(host),
            _ => (id < IDS_PER_POD).then(|| self.first_host_id + id),
        }
    }

    /// Returns the host ID of the namespace's root.
    pub fn root(self) -> u32 {
        self.to_host(0).unwrap_or(self.first_host_id)
    }
}

impl fmt::Display for IdMap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = self.account.map_or(IDS_PER_POD, |(inside, _)| inside.min(IDS_PER_POD));
        for ids in [0..gap, gap + 1..IDS_PER_POD].into_iter().filter(|ids| !ids.is_empty()) {
            writeln!(formatter, "{} {} {}", ids.start, self.first_host_id + ids.start, ids.len())?;
        }
        self.account.map_or(Ok(()), |(inside, host)| writeln!(formatter, "{inside} {host} 1"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_replaces_one_id_or_extends_the_range() {
        for (inside, expected) in [
            (0, "1 100001 65535\n0 7 1\n"),
            (1000, "0 100000 1000\n1001 101001 64535\n1000 7 1\n"),
            (65_535, "0 100000 65535\n65535 7 1\n"),
            (70_000, "0 100000 65536\n70000 7 1\n"),
        ] {
            let map = IdMap { first_host_id: 100_000, account: Some((inside, 7)) };
            assert_eq!(map.to_string(), expected);
            let mapped = [inside, 5, 65_536].map(|id| map.to_host(id));
            assert_eq!(mapped, [Some(7), Some(100_005), None]);
        }
    }
}
