//! A btrfs ioctl that has no safe wrapper in rustix.
#![allow(unsafe_code)]

use std::os::fd::AsFd;

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

/// From `<linux/btrfs.h>`.
const BTRFS_IOC_SUBVOL_SETFLAGS: Opcode = opcode::write::<u64>(0x94, 26);

/// Clears the read-only flag of a subvolume. Fails unless `directory` is the root of one.
pub(crate) fn make_writable(directory: impl AsFd) -> rustix::io::Result<()> {
    // SAFETY: this opcode takes a pointer to a `u64`, which the kernel only reads.
    unsafe { ioctl(directory, Setter::<BTRFS_IOC_SUBVOL_SETFLAGS, u64>::new(0)) }
}
