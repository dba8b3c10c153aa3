//! Recognizes filesystems that other hosts may use at the same time.

use std::{fs::File, os::fd::AsFd, path::Path};

/// The values of `statfs.f_type`.
const NETWORK_TYPES: [u32; 13] = [
    0x0102_1997, // 9P
    0x5346_414f, // AFS (OpenAFS)
    0x6b41_4653, // AFS (kernel)
    0x1983_0326, // BeeGFS
    0x00c3_6400, // CephFS
    0xff53_4d42, // CIFS
    0x6573_5546, // FUSE
    0x4750_4653, // GPFS
    0x0bd0_0bd0, // Lustre
    0x0000_6969, // NFS
    0xaad7_aaea, // PanFS
    0xfe53_4d42, // SMB2
    0x1803_1977, // WekaFS
];

/// Returns whether `file` is on a network filesystem. Any FUSE filesystem counts as one.
pub fn is_network_file(file: impl AsFd) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|stats| NETWORK_TYPES.contains(&(stats.f_type as u32)))
}

/// Like [`is_network_file`]. Returns `false` if the directory cannot be opened.
pub fn is_network_directory(path: &Path) -> bool {
    File::open(path).is_ok_and(is_network_file)
}
