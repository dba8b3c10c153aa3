//! The one tree of v2: where this program may make cgroups, and that these can have limits.
//!
//! In: the tree, directories in it. Out: cgroups whose parents hand the controllers down to them.
//! Never: processes in a cgroup that hands controllers down, which the kernel forbids everywhere but at the machine's root; for each
//! container what its parents need once.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::hierarchy::{PROCESSES, children, make_directory};
use crate::{Error, error::Context as _, linux::cgroup};

/// In every cgroup: the controllers that it hands down.
pub const CONTROLLERS: &str = "cgroup.subtree_control";
/// In every cgroup but the machine's root.
const TYPE: &str = "cgroup.type";
/// Rounds of moving processes out of a cgroup: each round moves all that came during the one before.
const MOVE_ROUNDS: usize = 8;

/// Of the cgroups from `own` up to `root` the highest that is `mine`. For a user's service that is the one of all his services: with
/// containers below its own a service could not start again, because systemd could not put a process into it.
pub fn highest(root: &Path, own: &str, mine: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let own = root.join(own.trim_start_matches('/'));
    own.ancestors().take_while(|place| place.starts_with(root)).filter(|&place| mine(place)).last().map(Path::to_owned)
}

/// Makes room below `root`, and gives controllers to what an earlier process made at `top` and had no time to give them to.
pub fn prepare(root: &Path, top: &Path) -> Result<(), Error> {
    make_room(root)?;
    if top.exists() {
        create_parent(root, top)?;
        children(top).iter().for_each(|sandbox| offer_controllers(sandbox));
    }
    Ok(())
}

/// The processes of a cgroup that was given to this program, or to the container that it is in, move into one below.
fn make_room(root: &Path) -> Result<(), Error> {
    for _ in 0..MOVE_ROUNDS {
        let processes = fs::read_to_string(root.join(PROCESSES)).unwrap_or_default();
        if processes.trim().is_empty() || !root.join(TYPE).exists() {
            return Ok(());
        }
        let aside = root.join(cgroup::V2_ASIDE);
        make_directory(&aside)?;
        for process in processes.lines() {
            match fs::write(aside.join(PROCESSES), process) {
                // It has ended.
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                result => result.context(|| format!("move process {process} to {}", aside.display()))?,
            }
        }
        // Then nobody can come in any more. All or none: beside processes the kernel would take some, and let nobody into the ones below.
        let _ = fs::write(root.join(CONTROLLERS), cgroup::V2_USED);
    }
    Ok(())
}

/// Makes a cgroup. Its parent is there nearly always, with controllers.
pub fn create(root: &Path, directory: &Path) -> Result<(), Error> {
    match fs::create_dir(directory) {
        Ok(()) => return Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {}
        Err(_) => directory.parent().map_or(Ok(()), |parent| create_parent(root, parent))?,
    }
    make_directory(directory)
}

/// Makes what is missing of a cgroup and of those above it. From the top: none can hand down what it has not got.
fn create_parent(root: &Path, directory: &Path) -> Result<(), Error> {
    if let Some(above) = directory.parent().filter(|_| directory != root) {
        create_parent(root, above)?;
        make_directory(directory)?;
    }
    offer_controllers(directory);
    Ok(())
}

/// Has a cgroup hand down its controllers. Whoever has made the ones above it may not have got to theirs yet.
pub fn hand_down(root: &Path, directory: &Path) -> Result<(), Error> {
    if fs::write(directory.join(CONTROLLERS), cgroup::V2_USED).is_ok() { Ok(()) } else { create_parent(root, directory) }
}

/// With one write, as each takes a lock of all cgroups. The kernel refuses it if one of the controllers cannot be had.
fn offer_controllers(parent: &Path) {
    let file = parent.join(CONTROLLERS);
    if fs::write(&file, cgroup::V2_USED).is_err() {
        for controller in cgroup::V2_USED.split(' ') {
            // What is missing is told of at the limit that needs it.
            let _ = fs::write(&file, controller);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Which directories of a stand-in for the tree were told to hand controllers down since the last time.
    fn told(root: &Path) -> Vec<&'static str> {
        let all = ["", "top", "top/pod", "top/pod/container"];
        all.into_iter().filter(|directory| fs::remove_file(root.join(directory).join(CONTROLLERS)).is_ok()).collect()
    }

    #[test]
    fn controllers_are_handed_down_once() {
        let place = tempfile::tempdir().unwrap();
        let root = place.path();
        let (top, pod, container) = (root.join("top"), root.join("top/pod"), root.join("top/pod/container"));
        prepare(root, &top).unwrap();
        assert!(told(root).is_empty() && !top.exists(), "an idle server leaves nothing");
        create(root, &pod).unwrap();
        assert_eq!(fs::read_to_string(top.join(CONTROLLERS)).unwrap(), "+cpu +memory +pids");
        assert_eq!(told(root), ["", "top"]);
        create(root, &container).unwrap();
        create(root, &container).unwrap();
        assert!(told(root).is_empty() && container.is_dir());
        // Whoever made them may have been killed before they had controllers.
        prepare(root, &top).unwrap();
        assert_eq!(told(root), ["", "top", "top/pod"]);
        // Somebody has tidied up.
        fs::remove_dir_all(&top).unwrap();
        create(root, &container).unwrap();
        assert_eq!(told(root), ["", "top", "top/pod"]);
    }

    #[test]
    fn what_cannot_be_handed_down_is_asked_of_those_above() {
        let place = tempfile::tempdir().unwrap();
        let (root, pod) = (place.path(), place.path().join("top/pod"));
        // It cannot be written.
        fs::create_dir_all(pod.join(CONTROLLERS)).unwrap();
        hand_down(root, &pod).unwrap();
        assert_eq!(told(root), ["", "top"]);
    }

    #[test]
    fn processes_leave_a_cgroup_that_others_are_made_in() {
        // Without a type: the machine's root, which may have both.
        for (kind, moved) in [(Some("domain"), Some("7")), (None, None)] {
            let place = tempfile::tempdir().unwrap();
            let root = place.path();
            fs::write(root.join(PROCESSES), "1\n7\n").unwrap();
            if let Some(kind) = kind {
                fs::write(root.join(TYPE), kind).unwrap();
            }
            prepare(root, &root.join("top")).unwrap();
            let last = fs::read_to_string(root.join(cgroup::V2_ASIDE).join(PROCESSES)).ok();
            assert_eq!(last.as_deref(), moved, "{kind:?}");
        }
    }

    #[test]
    fn containers_are_beside_the_service_of_a_user() {
        let user = "/user.slice/user-1000.slice/user@1000.service";
        let service = format!("{user}/app.slice/piecework-user.service");
        let rows = [
            (service.as_str(), user, Some(user)),
            ("/system.slice/own.service", "/system.slice/own.service", Some("/system.slice/own.service")),
            // By ssh.
            ("/user.slice/user-1000.slice/session-3.scope", user, None),
            // In a container.
            ("/", "/", Some("/")),
        ];
        let root = Path::new("/sys/fs/cgroup");
        let directory = |path: &str| root.join(path.trim_start_matches('/'));
        for (own, given, expected) in rows {
            assert_eq!(highest(root, own, |place| place.starts_with(directory(given))), expected.map(directory), "{own}");
        }
    }
}
