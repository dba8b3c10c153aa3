//! A pool of reusable ServiceAccount token volumes (ADR 0038). Creating and removing their ten
//! files is the agent's largest cost for a short Pod.
//!
//! A pooled volume contains no token, and a token is only ever visible under its own Pod's UID,
//! even after a crash. Volumes are reused only within one ServiceAccount, and only from Pods that
//! could not have modified or leaked them.

use std::{
    collections::VecDeque,
    ffi::{OsStr, OsString},
    fs, io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::Notify;

use super::{atomic_writer, setup::can_run_inline, tmpfs::Tmpfs};
use crate::{
    limits::{MAX_POOLED_VOLUMES, VOLUME_POOL_EXPIRY_INTERVAL},
    resolve::volumes::{VolumeFile, VolumePreparation},
};

/// Name prefix of the token volume that API servers add to every Pod.
const VOLUME_PREFIX: &str = "kube-api-access-";
/// The only file in the volume that differs between Pods.
const TOKEN: &str = "token";

/// A Pod's token volume that is eligible for reuse.
#[derive(Debug)]
pub struct TokenVolume {
    name: PathBuf,
    token: VolumeFile,
    key: PoolKey,
}

/// The properties that must match for a volume to be reused.
#[derive(Debug, PartialEq)]
struct PoolKey {
    namespace: Option<String>,
    account: Option<String>,
    group: Option<u32>,
    /// All files except the token.
    files: Vec<VolumeFile>,
}

impl TokenVolume {
    /// Returns the Pod's token volume if it is eligible for reuse. `preparations` are those of the
    /// Pod's only container.
    pub fn from_pod(pod: &Pod, preparations: &[(String, VolumePreparation)]) -> Option<Self> {
        let spec = pod.spec.as_ref().filter(|spec| can_run_inline(spec, preparations))?;
        let ([container], [(_, VolumePreparation::Files { path, files, group })]) =
            (spec.containers.as_slice(), preparations)
        else {
            return None;
        };
        let name = Path::new(
            path.file_name()
                .filter(|name| name.as_encoded_bytes().starts_with(VOLUME_PREFIX.as_bytes()))?,
        );
        let is_single_container = spec.init_containers.iter().flatten().count()
            + spec.ephemeral_containers.iter().flatten().count()
            == 0;
        // With host namespaces, a Pod could pass an open directory handle to a process that
        // outlives it.
        let is_isolated = ![spec.host_network, spec.host_pid, spec.host_ipc].contains(&Some(true));
        let is_privileged = container.security_context.as_ref().is_some_and(|security| {
            security.privileged == Some(true)
                || security
                    .capabilities
                    .iter()
                    .any(|capabilities| capabilities.add.iter().flatten().next().is_some())
        });
        // Nested mounts and subpaths create entries in the volume.
        let is_mounted_whole = matches!(
            container.volume_mounts.as_deref(),
            Some([mount]) if mount.sub_path.is_none() && mount.sub_path_expr.is_none()
        );
        if !is_single_container || !is_isolated || is_privileged || !is_mounted_whole {
            return None;
        }
        let (mut token, files): (Vec<VolumeFile>, _) =
            files.iter().cloned().partition(|file| file.path == Path::new(TOKEN));
        let key = PoolKey {
            namespace: pod.metadata.namespace.clone(),
            account: spec.service_account_name.clone(),
            group: *group,
            files,
        };
        Some(TokenVolume { name: name.to_owned(), token: token.pop()?, key })
    }
}

/// A finished Pod's directory, with the token removed from its volume.
#[derive(Debug)]
struct PooledVolume {
    /// Located next to the Pod directories, so that a later agent cleans it up as an orphan.
    directory: PathBuf,
    name: PathBuf,
    key: PoolKey,
    /// It was already pooled at the last expiry check.
    is_old: bool,
}

/// The node's pool of token volumes.
#[derive(Debug)]
pub struct TokenVolumePool {
    tmpfs: Tmpfs,
    /// The oldest first.
    pool: Mutex<VecDeque<PooledVolume>>,
    added: Notify,
}

impl TokenVolumePool {
    /// Creates an empty pool whose volumes live on `tmpfs`.
    pub fn new(tmpfs: Tmpfs) -> Self {
        TokenVolumePool { tmpfs, pool: Mutex::default(), added: Notify::new() }
    }

    /// Moves a matching pooled volume to the Pod's `directory` and writes the new token. Returns
    /// `false` if none matches or an operation fails.
    pub fn reuse(&self, directory: &Path, request: &TokenVolume) -> bool {
        let pooled = {
            let mut pool = self.lock();
            pool.iter()
                .rposition(|pooled| pooled.key == request.key)
                .and_then(|index| pool.remove(index))
        };
        let Some(pooled) = pooled else { return false };
        let volume = pooled.directory.join(&request.name);
        // Rename to the Pod's UID last, because a restarted agent treats that directory as
        // complete.
        let result = fs::rename(pooled.directory.join(&pooled.name), &volume)
            .and_then(|()| atomic_writer::add_to_first(&volume, &request.token, request.key.group))
            .and_then(|()| self.rename(&pooled.directory, directory));
        result.inspect_err(|_| self.remove(&pooled)).is_ok()
    }

    /// Moves a finished Pod's `directory` into the pool. Returns `false` if the caller must still
    /// remove it.
    pub fn recycle(&self, directory: &Path, TokenVolume { name, token, key }: TokenVolume) -> bool {
        let pooled_path =
            PathBuf::from(OsString::from_iter([directory.as_os_str(), OsStr::new(".spare")]));
        if atomic_writer::remove_from_first(&directory.join(&name), &token)
            .and_then(|()| self.rename(directory, &pooled_path))
            .is_err()
        {
            return false;
        }
        let surplus = {
            let mut pool = self.lock();
            pool.push_back(PooledVolume { directory: pooled_path, name, key, is_old: false });
            (pool.len() > MAX_POOLED_VOLUMES).then(|| pool.pop_front()).flatten()
        };
        surplus.iter().for_each(|pooled| self.remove(pooled));
        self.added.notify_one();
        true
    }

    /// Periodically removes unused volumes. Never returns.
    pub async fn expire(&self) {
        loop {
            self.added.notified().await;
            while !self.lock().is_empty() {
                tokio::time::sleep(VOLUME_POOL_EXPIRY_INTERVAL).await;
                self.remove_while(|pooled| pooled.is_old).await;
                self.lock().iter_mut().for_each(|pooled| pooled.is_old = true);
            }
        }
    }

    /// Empties the pool at agent shutdown.
    pub async fn clear(&self) {
        self.remove_while(|_| true).await;
        // `expire` may have been cancelled before it unmounted.
        self.tmpfs.try_unmount().await;
    }

    async fn remove_while(&self, should_remove: impl Fn(&PooledVolume) -> bool) {
        let mut removed_any = false;
        while let Some(pooled) = self.take_oldest(&should_remove) {
            self.remove(&pooled);
            removed_any = true;
        }
        if removed_any {
            self.tmpfs.try_unmount().await;
        }
    }

    fn take_oldest(&self, should_remove: impl Fn(&PooledVolume) -> bool) -> Option<PooledVolume> {
        let mut pool = self.lock();
        pool.front().is_some_and(should_remove).then(|| pool.pop_front()).flatten()
    }

    fn remove(&self, pooled: &PooledVolume) {
        if let Err(error) = self.tmpfs.remove(&pooled.directory) {
            tracing::warn!(
                %error,
                "failed to remove pooled token volume; will retry at the next agent start"
            );
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // A concurrent `readdir` could miss an entry that is being renamed and consider the tmpfs
        // empty.
        let _guard = self.tmpfs.lock();
        Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<PooledVolume>> {
        self.pool.lock()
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

    struct TestNode {
        root: tempfile::TempDir,
        pool: TokenVolumePool,
    }

    impl TestNode {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            TestNode { pool: TokenVolumePool::new(Tmpfs::new(root.path().to_owned(), false)), root }
        }

        fn volume(&self, uid: &str) -> PathBuf {
            self.root.path().join(uid).join(format!("{VOLUME_PREFIX}{uid}"))
        }

        /// Starts a Pod whose token is its UID. `change` is a merge patch for the default Pod.
        fn start(&self, uid: &str, change: &Value, ca: &str) -> PodVolumes {
            let container =
                json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
            let mut pod = json!({
                "metadata": {"namespace": "n"},
                "spec": {"containers": [container], "volumes": [{"name": "v"}]},
            });
            json_patch::merge(&mut pod, change);
            let file = |(path, text): (&str, &str)| VolumeFile {
                path: path.into(),
                content: text.into(),
                mode: 0o644,
                owner: None,
            };
            let files = [(TOKEN, uid), ("ca.crt", ca)].map(file).into();
            let preparations = [(
                "v".to_owned(),
                VolumePreparation::Files { path: self.volume(uid), files, group: None },
            )];
            let directory = self.root.path().join(uid);
            let volumes = PodVolumes::new(directory.exists());
            let token =
                TokenVolume::from_pod(&piecework_codec::from_value(pod).unwrap(), &preparations)
                    .map(|token| (&self.pool, token));
            volumes.set_up(&self.pool.tmpfs, &directory, &preparations, token).unwrap();
            assert_eq!(
                [TOKEN, "ca.crt"]
                    .map(|name| fs::read_to_string(self.volume(uid).join(name)).unwrap()),
                [uid, ca]
            );
            volumes
        }

        /// Finishes a Pod and returns `true` if its volume was pooled.
        fn end(&self, uid: &str, volumes: &PodVolumes) -> bool {
            volumes
                .mark_removed()
                .is_some_and(|token| self.pool.recycle(&self.root.path().join(uid), token))
        }

        fn count_directories(&self) -> usize {
            fs::read_dir(self.root.path()).unwrap().count()
        }
    }

    #[test]
    fn reuses_volume_within_service_account_with_new_token() {
        let rows = [
            (json!({}), "ca", true),
            (json!({}), "another ca", false),
            (json!({"metadata": {"namespace": "other"}}), "ca", false),
            (json!({"spec": {"serviceAccountName": "other"}}), "ca", false),
        ];
        for (change, ca, is_reused) in rows {
            let node = TestNode::new();
            let first = node.start("a", &json!({}), "ca");
            let (inode, open) = (
                fs::metadata(node.volume("a")).unwrap().ino(),
                fs::File::open(node.volume("a").join(TOKEN)).unwrap(),
            );
            assert!(node.end("a", &first));
            assert_eq!(
                (node.volume("a").exists(), open.metadata().unwrap().nlink()),
                (false, 0),
                "the token is gone"
            );
            node.start("b", &change, ca);
            assert_eq!(
                fs::metadata(node.volume("b")).unwrap().ino() == inode,
                is_reused,
                "{change} {ca}"
            );
        }
    }

    #[test]
    fn does_not_pool_volumes_that_could_be_modified_or_leaked() {
        let mount = json!({"name": "v", "mountPath": "/v"});
        let secure = |security: Value| {
            json!({
                "containers": [{"name": "c", "volumeMounts": [mount], "securityContext": security}],
            })
        };
        let rows = [
            json!({"hostNetwork": true}),
            json!({"hostPID": true}),
            json!({"hostIPC": true}),
            json!({"volumes": [{"name": "v"}, {"name": "shared"}]}),
            json!({"initContainers": [{"name": "i"}]}),
            json!({"ephemeralContainers": [{"name": "e"}]}),
            json!({"containers": [{"name": "c", "volumeMounts": [mount, mount]}]}),
            json!({
                "containers": [{
                    "name": "c",
                    "volumeMounts": [{"name": "v", "mountPath": "/v", "subPath": "x"}],
                }],
            }),
            secure(json!({"privileged": true})),
            secure(json!({"capabilities": {"add": ["SYS_ADMIN"]}})),
        ];
        for spec in rows {
            let node = TestNode::new();
            assert!(!node.end("a", &node.start("a", &json!({"spec": spec}), "ca")), "{spec}");
        }
        let node = TestNode::new();
        let volumes = node.start("a", &json!({}), "ca");
        drop(volumes.lock());
        assert!(!node.end("a", &volumes), "the volume may have been modified");
        assert!(node.end("b", &node.start("b", &json!({}), "ca")));
        assert!(
            !node.end("a", &node.start("a", &json!({}), "ca")),
            "a previous agent created the volume"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn pool_is_bounded_and_expires() {
        let node = TestNode::new();
        let pods = Vec::from_iter(
            (0..MAX_POOLED_VOLUMES + 2)
                .map(|uid| (uid.to_string(), node.start(&uid.to_string(), &json!({}), "ca"))),
        );
        assert!(pods.iter().all(|(uid, volumes)| node.end(uid, volumes)));
        let mut expiring = Box::pin(node.pool.expire());
        for remaining in [MAX_POOLED_VOLUMES, MAX_POOLED_VOLUMES, 0] {
            assert_eq!(
                ((&mut expiring).now_or_never(), node.count_directories()),
                (None, remaining)
            );
            tokio::time::advance(VOLUME_POOL_EXPIRY_INTERVAL * 2).await;
        }
        assert!(node.end("a", &node.start("a", &json!({}), "ca")));
        node.pool.clear().await;
        assert_eq!(node.count_directories(), 0);
    }
}
