//! Can this process run containers at all?
//!
//! In: the process's own credentials and the kernel's interfaces. Out: nothing, or one line that says what to do.
//! Never: tries something and leaves traces.

use super::cgroup::hierarchy;
use crate::{Error, kernel_release, sys::mount};

/// CAP_SYS_ADMIN and CAP_NET_ADMIN: without them neither namespaces nor interfaces can be made.
const NEEDED: &[(u32, &str)] = &[(21, "CAP_SYS_ADMIN"), (12, "CAP_NET_ADMIN")];

/// The first kernel with all system calls used here (mount_setattr).
const OLDEST_KERNEL: (u32, u32) = (5, 12);

/// `Err(Error::Unsupported)` with one line for the person who started the server.
pub fn check_privileges() -> Result<(), Error> {
    let unsupported = |text: String| Err(Error::Unsupported(text));
    if !nix::unistd::geteuid().is_root() {
        return unsupported("containers need root: run piecework with sudo, or start the server with --no-agent".into());
    }
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = effective_capabilities(&status).unwrap_or(0);
    if let Some((_, name)) = NEEDED.iter().find(|(bit, _)| effective & (1 << bit) == 0) {
        return unsupported(format!(
            "{name} is missing: run piecework on the host or in a privileged container, or start the server with --no-agent"
        ));
    }
    if let Some((major, minor)) = kernel_release::running().filter(|version| *version < OLDEST_KERNEL) {
        let (least_major, least_minor) = OLDEST_KERNEL;
        return unsupported(format!("Linux {major}.{minor} is too old for containers: {least_major}.{least_minor} or newer is needed"));
    }
    // Most distributions have it as a module, which nothing has loaded on a machine that never ran containers.
    if let Err(error) = mount::filesystem_context("overlay") {
        return unsupported(format!("the kernel has no overlay filesystem ({error}): run `modprobe overlay` to see why"));
    }
    hierarchy::detect().map(|_| ())
}

fn effective_capabilities(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(line.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effective_set_is_read() {
        assert_eq!(effective_capabilities("Name:\tx\nCapEff:\t000001ffffffffff\n"), Some(0x1ff_ffff_ffff));
        assert_eq!(effective_capabilities("Name:\tx\n"), None);
    }
}
