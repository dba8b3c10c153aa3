//! Token volumes that serve a second Pod (ADR 0038). To make and remove their ten files costs more than anything else that the agent does
//! for a short Pod.
//!
//! In: the directory of a Pod that is over, and what a new Pod needs. Out: the same directory under the new Pod's name, with a new token.
//! Never: a token in a spare one; one Pod's token under another Pod's name, also not after a crash; a volume for another ServiceAccount, or
//! from a Pod that could have changed it or handed it out.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::Notify;

use super::atomic_writer;
use super::setup::is_quick;
use super::tmpfs::Memory;
use crate::limits::{SPARE_VOLUME_INTERVAL, SPARE_VOLUMES};
use crate::resolve::volumes::{File, Preparation};

/// What API servers call the volume that they add to every Pod, and the one file in it that differs from Pod to Pod.
const VOLUME_PREFIX: &str = "kube-api-access-";
const TOKEN: &str = "token";

/// The only volume of a Pod, as it was written.
#[derive(Debug)]
pub struct TokenVolume {
    name: PathBuf,
    token: File,
    likeness: Likeness,
}

/// What two Pods must have in common.
#[derive(Debug, PartialEq)]
struct Likeness {
    namespace: Option<String>,
    account: Option<String>,
    group: Option<u32>,
    /// All but the token.
    files: Vec<File>,
}

impl TokenVolume {
    /// `preparations`: those of the Pod's container. None: its volumes are made and removed as any others.
    pub fn of(pod: &Pod, preparations: &[(String, Preparation)]) -> Option<Self> {
        let spec = pod.spec.as_ref().filter(|spec| is_quick(spec, preparations))?;
        let ([container], [(_, Preparation::Files { path, files, group })]) = (spec.containers.as_slice(), preparations) else {
            return None;
        };
        let name = Path::new(path.file_name().filter(|name| name.as_encoded_bytes().starts_with(VOLUME_PREFIX.as_bytes()))?);
        let is_alone = spec.init_containers.iter().flatten().count() + spec.ephemeral_containers.iter().flatten().count() == 0;
        // An open directory outlives its Pod if it is handed to another one.
        let is_secluded = ![spec.host_network, spec.host_pid, spec.host_ipc].contains(&Some(true));
        let has_more_rights = container.security_context.as_ref().is_some_and(|security| {
            security.privileged == Some(true) || security.capabilities.iter().any(|given| given.add.iter().flatten().next().is_some())
        });
        // Other mounts make places in it.
        let is_mounted_whole =
            matches!(container.volume_mounts.as_deref(), Some([mount]) if mount.sub_path.is_none() && mount.sub_path_expr.is_none());
        if !is_alone || !is_secluded || has_more_rights || !is_mounted_whole {
            return None;
        }
        let (mut token, files): (Vec<File>, _) = files.iter().cloned().partition(|file| file.path == Path::new(TOKEN));
        let likeness =
            Likeness { namespace: pod.metadata.namespace.clone(), account: spec.service_account_name.clone(), group: *group, files };
        Some(TokenVolume { name: name.to_owned(), token: token.pop()?, likeness })
    }
}

/// The directory of a Pod that is over, with its volume, without the token.
#[derive(Debug)]
struct Spare {
    /// Beside those of Pods, so that a later agent removes it as that of a Pod that is gone.
    directory: PathBuf,
    name: PathBuf,
    likeness: Likeness,
    /// It was there at the last look.
    is_old: bool,
}

/// Those of one node.
#[derive(Debug)]
pub struct SpareVolumes {
    memory: Memory,
    /// The oldest first.
    spares: Mutex<VecDeque<Spare>>,
    kept: Notify,
}

impl SpareVolumes {
    pub fn new(memory: Memory) -> Self {
        SpareVolumes { memory, spares: Mutex::default(), kept: Notify::new() }
    }

    /// Makes a spare one the Pod's `directory`. False: none fits, or it has failed.
    pub fn serve(&self, directory: &Path, wanted: &TokenVolume) -> bool {
        let spare = {
            let mut spares = self.lock();
            spares.iter().rposition(|spare| spare.likeness == wanted.likeness).and_then(|at| spares.remove(at))
        };
        let Some(spare) = spare else { return false };
        let volume = spare.directory.join(&wanted.name);
        // The Pod's name comes last: an agent that starts later takes what it finds there for complete.
        let served = fs::rename(spare.directory.join(&spare.name), &volume)
            .and_then(|()| atomic_writer::add_to_first(&volume, &wanted.token, wanted.likeness.group))
            .and_then(|()| self.rename(&spare.directory, directory));
        served.inspect_err(|_| self.remove(&spare)).is_ok()
    }

    /// Takes the `directory` of a Pod of which nothing runs any more. False: it is still there, and has to be removed.
    pub fn keep(&self, directory: &Path, TokenVolume { name, token, likeness }: TokenVolume) -> bool {
        let place = PathBuf::from(OsString::from_iter([directory.as_os_str(), OsStr::new(".spare")]));
        if atomic_writer::take_from_first(&directory.join(&name), &token).and_then(|()| self.rename(directory, &place)).is_err() {
            return false;
        }
        let surplus = {
            let mut spares = self.lock();
            spares.push_back(Spare { directory: place, name, likeness, is_old: false });
            (spares.len() > SPARE_VOLUMES).then(|| spares.pop_front()).flatten()
        };
        surplus.iter().for_each(|spare| self.remove(spare));
        self.kept.notify_one();
        true
    }

    /// Removes what nobody has asked for. Never returns.
    pub async fn expire(&self) {
        loop {
            self.kept.notified().await;
            while !self.lock().is_empty() {
                tokio::time::sleep(SPARE_VOLUME_INTERVAL).await;
                self.remove_while(|spare| spare.is_old).await;
                self.lock().iter_mut().for_each(|spare| spare.is_old = true);
            }
        }
    }

    /// For the end of the agent.
    pub async fn clear(&self) {
        self.remove_while(|_| true).await;
        // `expire` may have been dropped in the middle of this.
        self.memory.close_if_empty().await;
    }

    async fn remove_while(&self, goes: impl Fn(&Spare) -> bool) {
        let mut is_any_gone = false;
        while let Some(spare) = self.take_oldest(&goes) {
            self.remove(&spare);
            is_any_gone = true;
        }
        if is_any_gone {
            self.memory.close_if_empty().await;
        }
    }

    fn take_oldest(&self, goes: impl Fn(&Spare) -> bool) -> Option<Spare> {
        let mut spares = self.lock();
        spares.front().is_some_and(goes).then(|| spares.pop_front()).flatten()
    }

    fn remove(&self, spare: &Spare) {
        if let Err(error) = self.memory.remove(&spare.directory) {
            tracing::warn!(%error, "cannot remove a spare volume; the next start of the agent tries again");
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Who reads a directory may miss an entry that moves meanwhile, and take the filesystem for empty.
        let _alone = self.memory.hold();
        Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Spare>> {
        self.spares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::MetadataExt;

    use futures::FutureExt;
    use serde_json::{Value, json};

    use super::*;
    use crate::worker::pod_volumes::PodVolumes;

    struct Node {
        root: tempfile::TempDir,
        spares: SpareVolumes,
    }

    impl Node {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            Node { spares: SpareVolumes::new(Memory::new(root.path().to_owned(), false)), root }
        }

        fn volume(&self, uid: &str) -> PathBuf {
            self.root.path().join(uid).join(format!("{VOLUME_PREFIX}{uid}"))
        }

        /// Its token is its uid. `change`: a merge patch of the usual Pod.
        fn start(&self, uid: &str, change: &Value, authority: &str) -> PodVolumes {
            let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
            let mut pod = json!({"metadata": {"namespace": "n"}, "spec": {"containers": [container], "volumes": [{"name": "v"}]}});
            json_patch::merge(&mut pod, change);
            let file = |(path, text): (&str, &str)| File { path: path.into(), content: text.into(), mode: 0o644, owner: None };
            let files = [(TOKEN, uid), ("ca.crt", authority)].map(file).into();
            let preparations = [("v".to_owned(), Preparation::Files { path: self.volume(uid), files, group: None })];
            let directory = self.root.path().join(uid);
            let volumes = PodVolumes::new(directory.exists());
            let token = TokenVolume::of(&piecework_codec::from_value(pod).unwrap(), &preparations).map(|token| (&self.spares, token));
            volumes.make(&self.spares.memory, &directory, &preparations, token).unwrap();
            assert_eq!([TOKEN, "ca.crt"].map(|name| fs::read_to_string(self.volume(uid).join(name)).unwrap()), [uid, authority]);
            volumes
        }

        /// Out: whether its directory is spare now.
        fn end(&self, uid: &str, volumes: &PodVolumes) -> bool {
            volumes.end().is_some_and(|token| self.spares.keep(&self.root.path().join(uid), token))
        }

        fn directories(&self) -> usize {
            fs::read_dir(self.root.path()).unwrap().count()
        }
    }

    #[test]
    fn the_next_pod_of_the_same_account_gets_the_directory_with_its_own_token() {
        let rows = [
            (json!({}), "ca", true),
            (json!({}), "another ca", false),
            (json!({"metadata": {"namespace": "other"}}), "ca", false),
            (json!({"spec": {"serviceAccountName": "other"}}), "ca", false),
        ];
        for (change, authority, is_served) in rows {
            let node = Node::new();
            let first = node.start("a", &json!({}), "ca");
            let (place, open) = (fs::metadata(node.volume("a")).unwrap().ino(), fs::File::open(node.volume("a").join(TOKEN)).unwrap());
            assert!(node.end("a", &first));
            assert_eq!((node.volume("a").exists(), open.metadata().unwrap().nlink()), (false, 0), "the token is gone");
            node.start("b", &change, authority);
            assert_eq!(fs::metadata(node.volume("b")).unwrap().ino() == place, is_served, "{change} {authority}");
        }
    }

    #[test]
    fn what_a_pod_could_have_changed_or_handed_out_is_not_kept() {
        let mount = json!({"name": "v", "mountPath": "/v"});
        let secure = |security: Value| json!({"containers": [{"name": "c", "volumeMounts": [mount], "securityContext": security}]});
        let rows = [
            json!({"hostNetwork": true}),
            json!({"hostPID": true}),
            json!({"hostIPC": true}),
            json!({"volumes": [{"name": "v"}, {"name": "shared"}]}),
            json!({"initContainers": [{"name": "i"}]}),
            json!({"ephemeralContainers": [{"name": "e"}]}),
            json!({"containers": [{"name": "c", "volumeMounts": [mount, mount]}]}),
            json!({"containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v", "subPath": "x"}]}]}),
            secure(json!({"privileged": true})),
            secure(json!({"capabilities": {"add": ["SYS_ADMIN"]}})),
        ];
        for spec in rows {
            let node = Node::new();
            assert!(!node.end("a", &node.start("a", &json!({"spec": spec}), "ca")), "{spec}");
        }
        let node = Node::new();
        let volumes = node.start("a", &json!({}), "ca");
        drop(volumes.lock());
        assert!(!node.end("a", &volumes), "somebody may have written");
        assert!(node.end("b", &node.start("b", &json!({}), "ca")));
        assert!(!node.end("a", &node.start("a", &json!({}), "ca")), "an earlier agent has made it");
    }

    #[tokio::test(start_paused = true)]
    async fn few_are_kept_and_not_for_long() {
        let node = Node::new();
        let pods = Vec::from_iter((0..SPARE_VOLUMES + 2).map(|uid| (uid.to_string(), node.start(&uid.to_string(), &json!({}), "ca"))));
        assert!(pods.iter().all(|(uid, volumes)| node.end(uid, volumes)));
        let mut expiring = Box::pin(node.spares.expire());
        for left in [SPARE_VOLUMES, SPARE_VOLUMES, 0] {
            assert_eq!(((&mut expiring).now_or_never(), node.directories()), (None, left));
            tokio::time::advance(SPARE_VOLUME_INTERVAL * 2).await;
        }
        assert!(node.end("a", &node.start("a", &json!({}), "ca")));
        node.spares.clear().await;
        assert_eq!(node.directories(), 0);
    }
}
