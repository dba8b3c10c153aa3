//! Tells which capabilities this process has.

use rustix::thread::{CapabilitySet, capabilities};

/// The capabilities needed to create namespaces and interfaces.
const REQUIRED_CAPABILITIES: &[(CapabilitySet, &str)] =
    &[(CapabilitySet::SYS_ADMIN, "CAP_SYS_ADMIN"), (CapabilitySet::NET_ADMIN, "CAP_NET_ADMIN")];

/// Returns whether this process may mount. Without that, the runtime starts only host processes.
pub fn can_mount() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN))
}

/// Returns whether this process may use only the cgroups that were delegated to it.
pub fn is_restricted() -> bool {
    !can_mount() || crate::host::rootless::is_active()
}

/// Returns the name of a capability that the runtime needs and this process lacks.
pub fn find_missing_capability() -> Option<&'static str> {
    let effective = capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective);
    REQUIRED_CAPABILITIES
        .iter()
        .find(|(required, _)| !effective.contains(*required))
        .map(|(_, name)| *name)
}
