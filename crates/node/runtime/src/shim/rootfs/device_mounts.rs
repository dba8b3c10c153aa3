//! Prepares the mounts of a container's devices as detached mounts.

use std::{io, os::fd::AsFd};

use libc::{
    MOUNT_ATTR__ATIME, MOUNT_ATTR_NOATIME, MOUNT_ATTR_NODEV, MOUNT_ATTR_NODIRATIME,
    MOUNT_ATTR_NOEXEC, MOUNT_ATTR_NOSUID, MOUNT_ATTR_RDONLY, MOUNT_ATTR_STRICTATIME,
};

use super::bind_mounts::{self, BindMount};
use crate::{
    DeviceMount, Error,
    error::Context as _,
    sys::mount::{self, MountAttributes, MountRef},
};

/// Parsed `mount(8)` options.
#[derive(Debug, Default, PartialEq)]
struct MountOptions<'a> {
    bind: bool,
    recursive: bool,
    attributes: MountAttributes,
    /// Attributes that also apply to submounts.
    recursive_attributes: MountAttributes,
    propagation: Option<u64>,
    /// The filesystem's own `key=value` options.
    data: Vec<(&'a str, &'a str)>,
}

/// Opens a mount. Runs in the host's mount namespace.
///
/// # Errors
///
/// Fails if an option is unsupported, the source is missing or the target is inside `/proc`.
pub fn open(spec: &DeviceMount) -> Result<BindMount, Error> {
    let source = spec.host_path.to_string_lossy();
    let target = &spec.container_path;
    let step = || format!("mount {source} at {target} for a CDI device");
    bind_mounts::check_proc_mount(target)?;
    let mut options = parse_options(spec).context(step)?;
    let tree = match &spec.fs_type {
        Some(kind) if !options.bind => {
            options.data.push(("source", &*source));
            mount::create_filesystem(kind, &options.data, 0).context(step)?
        }
        _ => mount::open_tree(None, &spec.host_path, options.recursive).context(step)?,
    };
    let propagation = options.propagation.unwrap_or(libc::MS_PRIVATE);
    let mounted = || MountRef::Tree(tree.as_fd());
    mount::set_attributes(mounted(), options.recursive_attributes, propagation, true)
        .and_then(|()| mount::set_attributes(mounted(), options.attributes, 0, false))
        .context(step)?;
    let mode = rustix::fs::fstat(&tree).context(step)?.st_mode;
    let is_directory = mode & libc::S_IFMT == libc::S_IFDIR;
    Ok(BindMount { tree, target: target.clone(), is_directory, maps_ids: false })
}

fn parse_options(spec: &DeviceMount) -> io::Result<MountOptions<'_>> {
    let has = |name: &str| spec.options.iter().any(|option| option == name);
    let has_filesystem = !matches!(spec.fs_type.as_deref(), None | Some("" | "bind" | "none"));
    let mut parsed = MountOptions {
        bind: has("bind") || has("rbind") || !has_filesystem,
        recursive: has("rbind"),
        ..MountOptions::default()
    };
    for option in &spec.options {
        let attributes = &mut parsed.attributes;
        match option.as_str() {
            "bind" | "rbind" | "defaults" => {}
            "ro" => *attributes |= MOUNT_ATTR_RDONLY,
            "rw" => *attributes &= !MOUNT_ATTR_RDONLY,
            "nosuid" => *attributes |= MOUNT_ATTR_NOSUID,
            "suid" => *attributes &= !MOUNT_ATTR_NOSUID,
            "nodev" => *attributes |= MOUNT_ATTR_NODEV,
            "dev" => *attributes &= !MOUNT_ATTR_NODEV,
            "noexec" => *attributes |= MOUNT_ATTR_NOEXEC,
            "exec" => *attributes &= !MOUNT_ATTR_NOEXEC,
            "nodiratime" => *attributes |= MOUNT_ATTR_NODIRATIME,
            "noatime" => *attributes |= MOUNT_ATTR_NOATIME,
            "strictatime" => *attributes |= MOUNT_ATTR_STRICTATIME,
            "relatime" => *attributes &= !MOUNT_ATTR__ATIME,
            "rro" => parsed.recursive_attributes |= MOUNT_ATTR_RDONLY,
            "private" | "rprivate" => parsed.propagation = Some(libc::MS_PRIVATE),
            "slave" | "rslave" => parsed.propagation = Some(libc::MS_SLAVE),
            "shared" | "rshared" => parsed.propagation = Some(libc::MS_SHARED),
            other => match other.split_once('=') {
                Some(pair) if !parsed.bind => parsed.data.push(pair),
                _ => return Err(io::Error::other(format!("unsupported option {other:?}"))),
            },
        }
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_mount(fs_type: Option<&str>, options: &str) -> DeviceMount {
        DeviceMount {
            fs_type: fs_type.map(Into::into),
            options: options.split(',').map(Into::into).collect(),
            ..DeviceMount::default()
        }
    }

    #[test]
    fn later_options_override_earlier_ones() {
        let expected = MountOptions {
            bind: true,
            recursive: true,
            attributes: MOUNT_ATTR_NOSUID,
            ..MountOptions::default()
        };
        assert_eq!(parse_options(&build_mount(None, "ro,nosuid,rbind,rw")).unwrap(), expected);
    }

    #[test]
    fn only_new_filesystems_take_data() {
        let tmpfs = build_mount(Some("tmpfs"), "size=1m");
        assert_eq!(parse_options(&tmpfs).unwrap().data, [("size", "1m")]);
        let error = parse_options(&build_mount(None, "size=1m")).unwrap_err();
        assert_eq!(error.to_string(), "unsupported option \"size=1m\"");
    }
}
