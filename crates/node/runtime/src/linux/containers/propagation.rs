//! Checks that `mountPropagation: Bidirectional` volumes are on shared mounts.
//!
//! Otherwise mounts would silently fail to propagate to the host. The host's mounts are never
//! modified.

use crate::{Error, Mount, Propagation, error::Context as _, host::rootless, mounts};

/// Checks each bidirectional volume.
///
/// # Errors
///
/// Fails if its host mount cannot be found or is not shared.
pub fn check(volumes: &[Mount]) -> Result<(), Error> {
    for mount in volumes.iter().filter(|mount| mount.propagation == Propagation::Bidirectional) {
        let sub_path = mount
            .sub_path
            .as_ref()
            .map(|path| mount.source.join(path))
            .filter(|sub_path| sub_path.exists());
        let source = sub_path.as_ref().unwrap_or(&mount.source);
        let host_mount = mounts::find_containing(source)
            .context(|| format!("find the mount of {}", source.display()))?;
        if let Some(reason) = explain_rejection(mount, &host_mount, rootless::is_active()) {
            return Err(Error::Unsupported(reason));
        }
    }
    Ok(())
}

/// Returns why `host_mount`, which contains the volume, cannot propagate mounts.
fn explain_rejection(
    mount: &Mount,
    host_mount: &mounts::MountEntry,
    rootless: bool,
) -> Option<String> {
    if host_mount.shared {
        return None;
    }
    let source = mount.source.display();
    let mount_point = host_mount.mount_point.display();
    let advice = if rootless {
        "run piecework as root to share mounts with the host".to_owned()
    } else {
        format!("run `mount --make-shared {mount_point}` on the node")
    };
    Some(format!(
        "path {source} is mounted on {mount_point} but it is not a shared mount, which \
         Bidirectional propagation needs: {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bidirectional_requires_a_shared_mount() {
        let mount = Mount { source: "/data/x".into(), ..Mount::default() };
        let advice = |shared: bool, rootless: bool| {
            let host_mount = mounts::MountEntry {
                mount_point: "/data".into(),
                shared,
                ..mounts::MountEntry::default()
            };
            explain_rejection(&mount, &host_mount, rootless)
                .and_then(|reason| reason.rsplit(": ").next().map(str::to_owned))
        };
        assert_eq!((advice(true, false), advice(true, true)), (None, None));
        assert_eq!(
            advice(false, false).as_deref(),
            Some("run `mount --make-shared /data` on the node")
        );
        assert_eq!(
            advice(false, true).as_deref(),
            Some("run piecework as root to share mounts with the host")
        );
    }
}
