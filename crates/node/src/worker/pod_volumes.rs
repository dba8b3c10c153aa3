//! The volumes of one Pod on this machine, which its containers share.
//!
//! In: what a container mounts, or the Pod as a whole. Out: directories and files, or the first volume that cannot be made. Never: two who
//! write at a time; a second look at what other containers mount (what was there once stays).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use piecework_client::error_log::plain;
use tokio::sync::OnceCell;

use super::sources;
use crate::context::Context;
use crate::host::disk;
use crate::pod::spec::all_containers;
use crate::resolve::projected::Origin;
use crate::resolve::required_volumes::awaited;
use crate::resolve::sources::Wanted;
use crate::resolve::volumes::{Places, Preparation, Taken, preparations};
use crate::resolve::{ConfigError, Unmade};
use crate::volumes::tmpfs::Memory;
use crate::volumes::token_pool::{SpareVolumes, TokenVolume};
use crate::volumes::{atomic_writer, setup};

#[derive(Debug, Default)]
pub struct PodVolumes {
    /// Held while something is written. True: the Pod's files are being removed, and nobody may bring them back.
    gone: Mutex<bool>,
    /// Is waited for without a thread, before `gone`: a Pod has up to 256 containers, and the pool far fewer threads.
    turn: tokio::sync::Mutex<()>,
    /// Set when everything that `awaited` names was there.
    all_there: OnceCell<()>,
    /// Shared directories that were given to the Pod's group: once is enough.
    given: Mutex<BTreeSet<PathBuf>>,
    /// Nobody has written anything, in this agent's life or before. To find that out would take three looks at every new Pod's directory.
    is_blank: AtomicBool,
    /// The Pod's only volume, while it is as this agent has written it first.
    untouched: Mutex<Option<TokenVolume>>,
}

/// Where the Pod's volumes are, and which of them have their files already.
fn places(context: &Context, uid: &str) -> Places {
    let files = context.paths.files(uid);
    // Not handed to another thread: the files lie in memory, and the directory is not there before the Pod's first start.
    let written = atomic_writer::written(&files);
    Places { volumes: context.paths.volumes(uid), files, written }
}

/// What keeps a volume of the Pod from being made, as far as the API's objects tell. Nothing is made yet: a Pod that goes meanwhile leaves
/// nothing behind.
pub async fn missing(context: &Context, pod: &Pod) -> Option<Unmade> {
    let spec = pod.spec.as_ref()?;
    let places = places(context, pod.metadata.uid.as_deref().unwrap_or_default());
    let mounts = all_containers(spec).flat_map(|container| container.volume_mounts.iter().flatten());
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
    // One at a time, so that no more lies in the server's memory than at a container's start.
    for volume in spec.volumes.iter().flatten().filter(|volume| mounted.contains(volume.name.as_str())) {
        let mut wanted = Wanted::default();
        wanted.of_volume(volume);
        // They can always be had, and are asked for when they are needed.
        let tokens = std::mem::take(&mut wanted.tokens);
        // A server that does not answer says nothing of volumes.
        let mut fetched = sources::fetch(context, pod, &wanted).await.ok()?;
        fetched.tokens.extend(tokens.into_iter().map(|token| ((token.volume, token.path), Vec::new())));
        let from = Origin { pod, facts: &context.facts, sources: &fetched, taken: Taken::default() };
        if let Err(unmade) = preparations(spec, &[volume], &from, &places) {
            return Some(unmade);
        }
    }
    None
}

impl PodVolumes {
    /// `has_files`: an earlier agent has left some of this Pod.
    pub fn new(has_files: bool) -> Self {
        PodVolumes { is_blank: AtomicBool::new(!has_files), ..PodVolumes::default() }
    }

    pub fn is_blank(&self) -> bool {
        self.is_blank.load(Ordering::SeqCst)
    }

    /// As `places`.
    pub fn places(&self, context: &Context, uid: &str) -> Places {
        if !self.is_blank() {
            return places(context, uid);
        }
        Places { volumes: context.paths.volumes(uid), files: context.paths.files(uid), written: BTreeSet::new() }
    }

    /// For who may write.
    pub fn lock(&self) -> MutexGuard<'_, bool> {
        self.lock_and_take().0
    }

    /// The Pod's files are about to be removed. Out: a volume that could serve another Pod instead.
    pub fn end(&self) -> Option<TokenVolume> {
        let (mut gone, untouched) = self.lock_and_take();
        *gone = true;
        untouched
    }

    fn lock_and_take(&self) -> (MutexGuard<'_, bool>, Option<TokenVolume>) {
        let gone = self.gone.lock().unwrap_or_else(PoisonError::into_inner);
        (gone, self.untouched.lock().unwrap_or_else(PoisonError::into_inner).take())
    }

    /// `disk::work` for what takes the lock.
    pub async fn work<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce(&Self) -> T + Send + 'static) -> Result<T, String> {
        let (volumes, _turn) = (Arc::clone(self), self.turn.lock().await);
        disk::work(move || work(&volumes)).await
    }

    /// Makes what one container mounts. `files`: the Pod's directory in memory. `token`: where that is all, and may be a spare one.
    pub fn make(
        &self,
        memory: &Memory,
        files: &Path,
        preparations: &[(String, Preparation)],
        token: Option<(&SpareVolumes, TokenVolume)>,
    ) -> Result<(), Unmade> {
        let mut gone = self.lock();
        *gone = false;
        let is_first = self.is_blank.swap(false, Ordering::SeqCst);
        let Some((spares, token)) = token.filter(|_| is_first) else { return self.prepare(memory, files, preparations) };
        if !spares.serve(files, &token) {
            self.prepare(memory, files, preparations)?;
        }
        *self.untouched.lock().unwrap_or_else(PoisonError::into_inner) = Some(token);
        Ok(())
    }

    fn prepare(&self, memory: &Memory, files: &Path, preparations: &[(String, Preparation)]) -> Result<(), Unmade> {
        let mut given = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        let mut open = false;
        for (volume, preparation) in preparations {
            let unmade = |why: String| Unmade::set_up(volume, why);
            if !open && matches!(preparation, Preparation::Files { .. }) {
                memory.open(files).map_err(unmade)?;
                open = true;
            }
            if let Some(why) = setup::fault_of_local(preparation) {
                return Err(Unmade::Volume { step: "NewMounter initialization", volume: volume.clone(), why });
            }
            let made = match preparation {
                // As upstream: a large one takes long, and what containers have made of its files since is theirs.
                Preparation::Shared { path, kind, .. } if given.contains(path) => {
                    setup::prepare(&Preparation::HostPath { path: path.clone(), kind: *kind })
                }
                _ => setup::prepare(preparation),
            };
            made.map_err(unmade)?;
            if let Preparation::Shared { path, group: Some(_), .. } = preparation {
                given.insert(path.clone());
            }
        }
        Ok(())
    }

    /// Returns when everything is there that other containers mount: as upstream, none starts before.
    pub async fn complete(self: &Arc<Self>, context: &Context, pod: &Pod, spec: &PodSpec) -> Result<(), Unmade> {
        self.all_there.get_or_try_init(|| self.make_awaited(context, pod, spec)).await?;
        Ok(())
    }

    async fn make_awaited(self: &Arc<Self>, context: &Context, pod: &Pod, spec: &PodSpec) -> Result<(), Unmade> {
        // One container's at a time, so that no more lies in the server's memory than at a container's start.
        for own in awaited(spec) {
            let mut wanted = Wanted::default();
            own.iter().for_each(|volume| wanted.of_volume(volume));
            let fetched = sources::fetch(context, pod, &wanted).await.map_err(|error| ConfigError(plain(&error)))?;
            let places = places(context, pod.metadata.uid.as_deref().unwrap_or_default());
            let from = Origin { pod, facts: &context.facts, sources: &fetched, taken: Taken::default() };
            let preparations = preparations(spec, &own, &from, &places)?;
            context.host_paths.answer(&preparations).await?;
            let memory = context.memory.clone();
            let made = self.work(move |volumes| volumes.make(&memory, &places.files, &preparations, None));
            made.await.map_err(ConfigError)??;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::resolve::volumes::HostPathKind;

    #[test]
    fn a_shared_volume_is_given_to_the_group_once_for_each_pod() {
        let root = tempfile::tempdir().unwrap();
        let (volume, key) = (root.path().join("volume"), root.path().join("volume/key"));
        fs::create_dir(&volume).unwrap();
        fs::write(&key, "x").unwrap();
        let memory = Memory::new(root.path().join("memory"), false);
        let group = Some(nix::unistd::getegid().as_raw());
        let shared = Preparation::Shared { path: volume, kind: HostPathKind::Directory, group, on_mismatch: false };
        let preparations = [("v".to_owned(), shared)];
        // The mode of the file after a container has begun, each after one that made it private.
        let begin = |pod: &PodVolumes| {
            fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
            pod.make(&memory, &root.path().join("files"), &preparations, None).unwrap();
            fs::metadata(&key).unwrap().permissions().mode() & 0o777
        };
        let pod = PodVolumes::default();
        assert_eq!([begin(&pod), begin(&pod), begin(&PodVolumes::default())], [0o660, 0o600, 0o660]);
    }
}
