//! Whether mounts that a container makes in a volume can reach the machine, as `mountPropagation: Bidirectional` promises.
//!
//! In: the container's mounts, those of the machine. Out: an error that says what to do where they cannot: in silence a Pod would wait for
//! files that never come. Never: a change of the machine's mounts.

use crate::{Error, Mount, Propagation, error::Context as _, linux::rootless, mounts};

/// Looks only if somebody asks for it.
pub fn check(asked: &[Mount]) -> Result<(), Error> {
    for mount in asked.iter().filter(|mount| mount.propagation == Propagation::Bidirectional) {
        let part = mount.sub_path.as_ref().map(|path| mount.source.join(path)).filter(|part| part.exists());
        let place = part.as_ref().unwrap_or(&mount.source);
        let below = mounts::of(place).context(|| format!("find the mount of {}", place.display()))?;
        if let Some(why) = refusal(mount, &below, rootless::is_inside()) {
            return Err(Error::Unsupported(why));
        }
    }
    Ok(())
}

/// `below`: what the volume lies on.
fn refusal(mount: &Mount, below: &mounts::Mount, rootless: bool) -> Option<String> {
    if below.shared {
        return None;
    }
    let (source, mount_point) = (mount.source.display(), below.mount_point.display());
    let advice = if rootless {
        "only as root piecework can share mounts with the machine".to_owned()
    } else {
        format!("run `mount --make-shared {mount_point}` on the node")
    };
    Some(format!("path {source} is mounted on {mount_point} but it is not a shared mount, which Bidirectional propagation needs: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_mounts_carry_others_to_the_machine() {
        let mount = Mount { source: "/data/x".into(), ..Mount::default() };
        let advice = |shared: bool, rootless: bool| {
            let below = mounts::Mount { mount_point: "/data".into(), shared, ..mounts::Mount::default() };
            refusal(&mount, &below, rootless).and_then(|why| why.rsplit(": ").next().map(str::to_owned))
        };
        assert_eq!((advice(true, false), advice(true, true)), (None, None));
        assert_eq!(advice(false, false).as_deref(), Some("run `mount --make-shared /data` on the node"));
        assert_eq!(advice(false, true).as_deref(), Some("only as root piecework can share mounts with the machine"));
    }
}
