//! Eviction signals and their names in `--eviction-hard` and the API.

use std::collections::BTreeMap;

use piecework_api::quantity::format_bytes;

/// An eviction signal. Variants are in handling order: memory first and PIDs last, as upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    MemoryAvailable,
    /// The filesystem with logs, volumes and writable layers.
    NodeDiskAvailable,
    NodeInodesFree,
    /// The filesystem of the image store.
    ImageDiskAvailable,
    ImageInodesFree,
    PidsAvailable,
}

/// A node pressure condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pid,
}

/// The available and total amount of a resource, in bytes, inodes or PIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measurement {
    pub available: i64,
    pub capacity: i64,
}

/// Measurements by signal. Unreadable signals are absent.
pub type Observations = BTreeMap<Signal, Measurement>;

impl Signal {
    /// All signals, in handling order.
    pub const ALL: [Signal; 6] = [
        Signal::MemoryAvailable,
        Signal::NodeDiskAvailable,
        Signal::NodeInodesFree,
        Signal::ImageDiskAvailable,
        Signal::ImageInodesFree,
        Signal::PidsAvailable,
    ];

    /// Returns the name used in `--eviction-hard`.
    pub fn name(self) -> &'static str {
        match self {
            Signal::MemoryAvailable => "memory.available",
            Signal::NodeDiskAvailable => "nodefs.available",
            Signal::NodeInodesFree => "nodefs.inodesFree",
            Signal::ImageDiskAvailable => "imagefs.available",
            Signal::ImageInodesFree => "imagefs.inodesFree",
            Signal::PidsAvailable => "pid.available",
        }
    }

    /// Returns the resource name used in messages.
    pub fn resource(self) -> &'static str {
        match self {
            Signal::MemoryAvailable => "memory",
            Signal::NodeDiskAvailable | Signal::ImageDiskAvailable => "ephemeral-storage",
            Signal::NodeInodesFree | Signal::ImageInodesFree => "inodes",
            Signal::PidsAvailable => "pids",
        }
    }

    /// Returns the condition that this signal triggers.
    pub fn pressure(self) -> Pressure {
        match self {
            Signal::MemoryAvailable => Pressure::Memory,
            Signal::PidsAvailable => Pressure::Pid,
            _ => Pressure::Disk,
        }
    }

    /// Returns `true` for disk space and inode signals.
    pub fn is_disk(self) -> bool {
        self.pressure() == Pressure::Disk
    }

    fn is_bytes(self) -> bool {
        matches!(self.resource(), "memory" | "ephemeral-storage")
    }

    /// Formats an amount of this resource for messages.
    pub fn format_amount(self, amount: i64) -> String {
        if self.is_bytes() { format_bytes(amount) } else { amount.to_string() }
    }
}

impl Pressure {
    /// Type of the Node's condition.
    pub fn condition(self) -> &'static str {
        match self {
            Pressure::Memory => "MemoryPressure",
            Pressure::Disk => "DiskPressure",
            Pressure::Pid => "PIDPressure",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_amounts() {
        let cases = [
            (0, "0"),
            (1, "1"),
            (1024, "1Ki"),
            (1536, "1536"),
            (100 << 20, "100Mi"),
            (3_i64 << 40, "3Ti"),
            ((100 << 20) + 1024, "102401Ki"),
        ];
        for (bytes, text) in cases {
            assert_eq!(format_bytes(bytes), text);
        }
        assert_eq!(Signal::NodeInodesFree.format_amount(2048), "2048");
    }
}
