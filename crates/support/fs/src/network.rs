//! Recognizes filesystems that other hosts may use at the same time.

use std::{
    fs::{self, File},
    io,
    os::fd::AsFd,
    path::Path,
};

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

/// Returns whether `flock` on `file` is known to exclude every host that mounts its filesystem.
///
/// # Errors
///
/// Fails if the file is on a network filesystem and the mount table cannot be read.
pub fn has_global_locks(file: impl AsFd) -> io::Result<bool> {
    if !is_network_file(&file) {
        return Ok(true);
    }
    let device = rustix::fs::fstat(file)?.st_dev;
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let table = fs::read("/proc/self/mountinfo")?;
    let table = String::from_utf8_lossy(&table);
    let mount = table.lines().find(|line| line.split(' ').nth(2) == Some(&device));
    Ok(mount.and_then(|line| line.split_once(" - ")).is_some_and(|(_, rest)| forwards_locks(rest)))
}

/// Takes a mount's type, source and options, as in `/proc/self/mountinfo`.
fn forwards_locks(mount: &str) -> bool {
    let has_option = |option| mount.split([' ', ',']).any(|word| word == option);
    match mount.split(' ').next().unwrap_or_default() {
        "nfs" | "nfs4" => has_option("local_lock=none") && !has_option("nolock"),
        "cifs" | "smb3" => !has_option("nobrl"),
        "lustre" => has_option("flock"),
        "ceph" => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_depend_on_the_type_and_options_of_a_mount() {
        for (mount, expected) in [
            ("nfs4 a:/home rw,vers=4.2,local_lock=none,addr=10.0.0.1", true),
            ("nfs4 a:/home rw,vers=4.2,local_lock=flock", false),
            ("nfs a:/home rw,vers=3,nolock,local_lock=all", false),
            ("cifs //a/home rw", true),
            ("cifs //a/home rw,nobrl", false),
            ("lustre a@tcp:/home rw,flock", true),
            ("lustre a@tcp:/home rw,localflock", false),
            ("fuse.sshfs a:/home rw", false),
        ] {
            assert_eq!(forwards_locks(mount), expected, "{mount}");
        }
    }
}
