//! Coordinates volume setup between the containers of one Pod.
//!
//! Writes are serialized, and volumes that only other containers mount are checked once per Pod.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use parking_lot::{Mutex, MutexGuard};
use piecework_client::error_log::format_api_error;
use piecework_runtime::account::PodAccount;
use tokio::sync::OnceCell;

use super::sources;
use crate::{
    context::Context,
    limits::MAX_CONTAINER_FILES_BYTES,
    pod::{
        resources::compute_pod_requests,
        spec::{all_containers, belongs_to_member},
    },
    resolve::{
        ConfigError, ResolveError,
        projected::VolumeInputs,
        required_volumes::find_required_volumes,
        sources::SourceRefs,
        volumes::{SizeBudget, VolumeDirs, VolumeFile, VolumePreparation, plan_preparations},
    },
    volumes::{
        atomic_writer, confinement, host_paths, nfs,
        setup::{self, SetupError},
        tmpfs::Tmpfs,
    },
};

/// The files of a member's Pod would take more bytes of memory than it may use for them.
#[derive(Debug, thiserror::Error)]
#[error(
    "the files of the Pod's volumes need {total} bytes of memory, but may take only {limit}; \
     mount fewer keys, or request more memory"
)]
pub struct FilesTooLarge {
    total: usize,
    limit: usize,
}

/// Volume state shared by a Pod's containers.
#[derive(Debug, Default)]
pub struct PodVolumes {
    /// Held during writes. `true` once the Pod's files are being removed, so that a refresh does
    /// not recreate them.
    removed: Mutex<bool>,
    /// Acquired asynchronously before `removed`, because a Pod can have 256 containers and the
    /// blocking pool has far fewer threads.
    queue: tokio::sync::Mutex<()>,
    /// Set once all volumes from `find_required_volumes` are ready.
    required_ready: OnceCell<()>,
    /// Shared directories to which `fsGroup` has already been applied.
    fs_group_applied: Mutex<BTreeSet<PathBuf>>,
    /// `true` while no agent has written anything for this Pod. Saves three directory lookups per
    /// new Pod.
    is_blank: AtomicBool,
    /// The memory that the files of a member's volumes take, by directory.
    file_bytes: Mutex<BTreeMap<PathBuf, usize>>,
}

/// Returns the Pod's volume directories and the volumes that are already written.
fn read_volume_dirs(context: &Context, uid: &str) -> VolumeDirs {
    let files = context.paths.tmpfs_volumes(uid);
    // Cheap enough to run inline: the directory is on tmpfs and does not exist before the first
    // start.
    let written = atomic_writer::list_written(&files);
    VolumeDirs { volumes: context.paths.volumes(uid), files, written }
}

/// Returns the first error that would block volume setup, based on API objects only. Creates
/// nothing, so a Pod deleted in the meantime leaves no files.
pub async fn find_missing(context: &Context, pod: &Pod) -> Option<ResolveError> {
    let spec = pod.spec.as_ref()?;
    let dirs = read_volume_dirs(context, pod.metadata.uid.as_deref().unwrap_or_default());
    let mounts =
        all_containers(spec).flat_map(|container| container.volume_mounts.iter().flatten());
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
    // One volume at a time, to use no more memory than a container start does.
    for volume in
        spec.volumes.iter().flatten().filter(|volume| mounted.contains(volume.name.as_str()))
    {
        let mut refs = SourceRefs::default();
        refs.add_volume(volume);
        // Tokens are always available, so they are requested only when needed.
        let tokens = std::mem::take(&mut refs.tokens);
        // An API error does not mean that a volume is missing.
        let mut fetched = sources::fetch(context, pod, &refs).await.ok()?;
        fetched
            .tokens
            .extend(tokens.into_iter().map(|token| ((token.volume, token.path), Vec::new())));
        let inputs = VolumeInputs {
            pod,
            facts: &context.facts,
            sources: &fetched,
            budget: SizeBudget::default(),
        };
        if let Err(error) = plan_preparations(spec, &[volume], &inputs, &dirs) {
            return Some(error);
        }
    }
    None
}

impl PodVolumes {
    /// Creates the state. `has_files` is `true` if a previous agent left files of this Pod.
    pub fn new(has_files: bool) -> Self {
        PodVolumes { is_blank: AtomicBool::new(!has_files), ..PodVolumes::default() }
    }

    /// Returns `true` if no volume has been written for this Pod yet.
    pub fn is_blank(&self) -> bool {
        self.is_blank.load(Ordering::SeqCst)
    }

    /// Returns the Pod's volume directories, skipping the disk lookup if nothing was written yet.
    pub fn dirs(&self, context: &Context, uid: &str) -> VolumeDirs {
        if !self.is_blank() {
            return read_volume_dirs(context, uid);
        }
        VolumeDirs {
            volumes: context.paths.volumes(uid),
            files: context.paths.tmpfs_volumes(uid),
            written: BTreeSet::new(),
        }
    }

    /// Locks the volumes for writing.
    pub fn lock(&self) -> MutexGuard<'_, bool> {
        self.removed.lock()
    }

    /// Marks the files as being removed.
    pub fn mark_removed(&self) {
        *self.lock() = true;
    }

    /// Runs a blocking closure that takes the write lock, one at a time per Pod.
    pub async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        account: Option<&PodAccount>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        let volumes = Arc::clone(self);
        let _guard = self.queue.lock().await;
        host_paths::run_blocking(account, move || work(&volumes)).await
    }

    /// Mounts the NFS exports among `preparations` and checks that all filesystems respond.
    ///
    /// # Errors
    ///
    /// Returns the first volume that is unreachable.
    pub async fn ensure_reachable(
        &self,
        context: &Context,
        preparations: &[(String, VolumePreparation)],
        account: Option<&PodAccount>,
    ) -> Result<(), ResolveError> {
        for (volume, preparation) in preparations {
            if let VolumePreparation::Nfs { path, export } = preparation {
                let _guard = self.queue.lock().await;
                // Boxed to keep the future small for the many Pods without NFS.
                Box::pin(nfs::mount(export, path))
                    .await
                    .map_err(|error| ResolveError::set_up(volume, error))?;
            }
        }
        context.host_paths.check_responsive(preparations, account).await
    }

    /// Calls [`Self::charge_volume`] for each volume of files.
    ///
    /// # Errors
    ///
    /// Returns the first volume that does not fit.
    pub fn charge_files(
        &self,
        pod: &Pod,
        preparations: &[(String, VolumePreparation)],
    ) -> Result<(), ResolveError> {
        for (volume, preparation) in preparations {
            if let VolumePreparation::Files { path, files, .. } = preparation {
                self.charge_volume(pod, path, files)
                    .map_err(|reason| ResolveError::set_up(volume, reason))?;
            }
        }
        Ok(())
    }

    /// Accounts for files before they are written to the shared tmpfs, which no cgroup limits. It
    /// has half of the node's memory, so a member's Pod gets half of what it requests.
    ///
    /// # Errors
    ///
    /// Fails if the Pod's volumes would hold too much.
    pub fn charge_volume(
        &self,
        pod: &Pod,
        path: &Path,
        files: &[VolumeFile],
    ) -> Result<(), FilesTooLarge> {
        let Some(spec) = pod.spec.as_ref().filter(|_| belongs_to_member(pod)) else {
            return Ok(());
        };
        let requested = usize::try_from(compute_pod_requests(spec).memory_bytes).unwrap_or(0);
        let limit = MAX_CONTAINER_FILES_BYTES.min(requested / 2);
        let bytes = files.iter().map(VolumeFile::estimate_memory).sum();
        let mut volumes = self.file_bytes.lock();
        let others = volumes.iter().filter(|(other, _)| *other != path).map(|(_, bytes)| bytes);
        let total = bytes + others.sum::<usize>();
        if total > limit {
            return Err(FilesTooLarge { total, limit });
        }
        volumes.insert(path.to_owned(), bytes);
        Ok(())
    }

    /// Sets up one container's volumes. `files` is the Pod's tmpfs directory.
    ///
    /// # Errors
    ///
    /// Returns the first volume that cannot be set up.
    pub fn set_up(
        &self,
        tmpfs: &Tmpfs,
        files: &Path,
        preparations: &[(String, VolumePreparation)],
        account: Option<&PodAccount>,
    ) -> Result<(), ResolveError> {
        let mut removed = self.lock();
        *removed = false;
        self.is_blank.store(false, Ordering::SeqCst);
        let mut fs_group_applied = self.fs_group_applied.lock();
        let mut has_pod_dir = false;
        for (volume, preparation) in preparations {
            let setup_error = |error: SetupError| ResolveError::set_up(volume, error);
            if !has_pod_dir && matches!(preparation, VolumePreparation::Files { .. }) {
                tmpfs.create_pod_dir(files).map_err(|error| ResolveError::set_up(volume, error))?;
                has_pod_dir = true;
            }
            // `fsGroup` is not needed, because the user of every container is the account.
            if let Some((path, kind)) =
                account.and_then(|_| confinement::find_host_path(preparation))
            {
                setup::prepare_host_path(path, kind, account).map_err(setup_error)?;
                continue;
            }
            if let Some(reason) = setup::check_local_volume(preparation) {
                return Err(ResolveError::Volume {
                    step: "NewMounter initialization",
                    volume: volume.clone(),
                    reason,
                });
            }
            let result = match preparation {
                // As upstream, apply `fsGroup` once: it is slow on large volumes and would undo
                // changes made by containers.
                VolumePreparation::Shared { path, kind, .. } if fs_group_applied.contains(path) => {
                    setup::prepare(&VolumePreparation::HostPath { path: path.clone(), kind: *kind })
                }
                _ => setup::prepare(preparation),
            };
            result.map_err(setup_error)?;
            if let VolumePreparation::Shared { path, group: Some(_), .. } = preparation {
                fs_group_applied.insert(path.clone());
            }
        }
        Ok(())
    }

    /// Sets up the volumes that other containers mount. As upstream, no container starts before
    /// they are ready.
    ///
    /// # Errors
    ///
    /// Fails if a source cannot be fetched or a volume cannot be set up. The next call retries.
    pub async fn ensure_required(
        self: &Arc<Self>,
        context: &Context,
        pod: &Pod,
        spec: &PodSpec,
        account: Option<&PodAccount>,
    ) -> Result<(), ResolveError> {
        self.required_ready
            .get_or_try_init(|| self.set_up_required(context, pod, spec, account))
            .await?;
        Ok(())
    }

    async fn set_up_required(
        self: &Arc<Self>,
        context: &Context,
        pod: &Pod,
        spec: &PodSpec,
        account: Option<&PodAccount>,
    ) -> Result<(), ResolveError> {
        // One container's volumes at a time, to use no more memory than a container start does.
        for group in find_required_volumes(spec) {
            let mut refs = SourceRefs::default();
            group.iter().for_each(|volume| refs.add_volume(volume));
            let fetched = sources::fetch(context, pod, &refs)
                .await
                .map_err(|error| ConfigError(format_api_error(&error)))?;
            let dirs = read_volume_dirs(context, pod.metadata.uid.as_deref().unwrap_or_default());
            let inputs = VolumeInputs {
                pod,
                facts: &context.facts,
                sources: &fetched,
                budget: SizeBudget::default(),
            };
            let preparations = plan_preparations(spec, &group, &inputs, &dirs)?;
            self.charge_files(pod, &preparations)?;
            self.ensure_reachable(context, &preparations, account).await?;
            let tmpfs = context.tmpfs.clone();
            let owner = account.cloned();
            let result = self.run_blocking(account, move |volumes| {
                volumes.set_up(&tmpfs, &dirs.files, &preparations, owner.as_ref())
            });
            result.await.map_err(|error| ConfigError(error.to_string()))??;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt,
    };

    use super::*;
    use crate::resolve::volumes::HostPathKind;

    #[test]
    fn files_of_a_members_pod_take_at_most_half_of_its_memory() {
        let build = |annotations| -> Pod {
            let container =
                serde_json::json!({"name": "a", "resources": {"requests": {"memory": "8Mi"}}});
            let pod = serde_json::json!({
                "metadata": {"annotations": annotations},
                "spec": {"containers": [container]},
            });
            serde_json::from_value(pod).unwrap()
        };
        let member =
            build(BTreeMap::from([(piecework_batch_api::team::ACCOUNT_ANNOTATION, "a:1")]));
        let volumes = PodVolumes::default();
        let fits = |pod: &Pod, volume: &str, mebibytes: usize| {
            let content = vec![0; mebibytes << 20];
            let file = VolumeFile { path: "key".into(), content, mode: 0o644, owner: None };
            volumes.charge_volume(pod, Path::new(volume), &[file]).is_ok()
        };
        assert!(fits(&member, "a", 2) && fits(&member, "b", 1) && fits(&member, "a", 2));
        assert!(!fits(&member, "c", 1) && !fits(&member, "b", 2));
        assert!(fits(&build(BTreeMap::new()), "c", 9));
    }

    #[test]
    fn applies_fs_group_once_per_pod() {
        let root = tempfile::tempdir().unwrap();
        let (volume, key) = (root.path().join("volume"), root.path().join("volume/key"));
        fs::create_dir(&volume).unwrap();
        fs::write(&key, "x").unwrap();
        let tmpfs = Tmpfs::new(root.path().join("memory"), false);
        let group = Some(nix::unistd::getegid().as_raw());
        let shared = VolumePreparation::Shared {
            path: volume,
            kind: HostPathKind::Directory,
            group,
            on_mismatch: false,
        };
        let preparations = [("v".to_owned(), shared)];
        // Makes the file private, starts a container and returns the file's resulting mode.
        let start_container = |pod: &PodVolumes| {
            fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
            pod.set_up(&tmpfs, &root.path().join("files"), &preparations, None).unwrap();
            fs::metadata(&key).unwrap().permissions().mode() & 0o777
        };
        let pod = PodVolumes::default();
        assert_eq!(
            [start_container(&pod), start_container(&pod), start_container(&PodVolumes::default())],
            [0o660, 0o600, 0o660]
        );
    }
}
