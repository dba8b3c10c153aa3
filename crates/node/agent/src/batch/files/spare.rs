//! Passes a working directory on to the next Pod of the same Job, which then need not copy the upload.
//!
//! A spare directory is laid out like the volumes of a Pod, so a restarted agent removes it as those
//! of a Pod that is gone. Whoever renames it first owns it.

use std::{fs, io, os::unix::fs::symlink, path::PathBuf};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::files::UPLOAD_ANNOTATION;
use piecework_content::Digest;
use piecework_runner::CLEAN_MARKER;
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

use crate::{
    batch::history::job_pod::find_controller_uid,
    host::{disk, paths::Paths},
    limits::SPARE_DIRECTORY_TIMEOUT,
    pod::spec::find_annotation,
    volumes::{host_directory, setup},
};

/// A link among a Pod's volumes whose target is its [`build_prefix`]. The agent's copy of a finished
/// Pod no longer has the fields for that.
const PREFIX_LINK: &str = "spare.link";
/// The start of every spare directory's name.
const SPARE: &str = "spare-";

/// The working directory that a finished Pod offers to the other Pods of its Job.
#[derive(Clone)]
pub struct SpareDirectory {
    paths: Paths,
    pod_uid: String,
    /// Takes the place of a Pod's UID in paths.
    name: String,
}

impl SpareDirectory {
    /// Returns `None` unless the Pod has a Job and an upload. Its containers must have exited.
    pub fn find(paths: &Paths, pod_uid: &str) -> Option<Self> {
        let prefix = fs::read_link(paths.volumes(pod_uid).join(PREFIX_LINK)).ok()?;
        let name = format!("{}{pod_uid}", prefix.display());
        Some(Self { paths: paths.clone(), pod_uid: pod_uid.to_owned(), name })
    }

    /// Moves the directory out of the Pod's volumes if its runner has left it clean, and then drops
    /// `moved`. Removes the directory unless another Pod takes it soon.
    pub async fn offer(self, moved: oneshot::Sender<()>, mut is_exiting: watch::Receiver<bool>) {
        let Self { paths, pod_uid, name } = self.clone();
        let offer = move || {
            let on_host = host_directory::load(&paths.volumes(&pod_uid)).map(|record| record.path);
            let parent = on_host.unwrap_or_else(|| paths.work(&pod_uid));
            parent.join(CLEAN_MARKER).symlink_metadata()?;
            transfer(&paths, &pod_uid, &name)
        };
        let result = disk::run_blocking(offer).await.flatten();
        drop(moved);
        if result.is_ok() {
            let _ = timeout(SPARE_DIRECTORY_TIMEOUT, is_exiting.wait_for(|is_set| *is_set)).await;
        }
        let _ = disk::run_blocking(move || remove(&self.paths, &self.name)).await;
    }
}

/// Removes all spare directories. Blocking.
pub fn remove_all(paths: &Paths) {
    list_names(paths, SPARE).for_each(|name| _ = remove(paths, &name));
}

fn remove(paths: &Paths, name: &str) -> io::Result<()> {
    let expired = paths.volumes(&format!("expired-{name}"));
    fs::rename(paths.volumes(name), &expired)?;
    setup::remove_all(&expired)
}

fn list_names(paths: &Paths, prefix: &str) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(paths.all_volumes()).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(move |name| name.starts_with(prefix))
}

/// Returns how the names of the directories that a Pod can use start, if it has a Job and an upload.
pub fn build_prefix(pod: &Pod) -> Option<String> {
    // A Pod can claim to belong to any Job, but only the namespace's user can have created it.
    let namespace = pod.metadata.namespace.as_deref()?;
    let key = [namespace, find_controller_uid(pod)?, find_annotation(pod, UPLOAD_ANNOTATION)?];
    Some(format!("{SPARE}{}-", Digest::of(key.join("/").as_bytes()).hex()))
}

/// Gives a Pod that has no working directory yet a spare one, if there is one. Blocking.
pub fn take(paths: &Paths, prefix: &str, pod_uid: &str) {
    // The link exists already if the container restarts.
    if symlink(prefix, paths.volumes(pod_uid).join(PREFIX_LINK)).is_err() {
        return;
    }
    for name in list_names(paths, prefix) {
        if transfer(paths, &name, pod_uid).is_ok() {
            let _ = fs::remove_dir(paths.volumes(&name));
            return;
        }
    }
}

/// Moves the working directory from the volumes of one UID to those of another.
fn transfer(paths: &Paths, from: &str, to: &str) -> io::Result<()> {
    fs::create_dir_all(paths.volumes(to))?;
    let [in_container, on_host] = list_locations(paths, from);
    let [new_in_container, new_on_host] = list_locations(paths, to);
    fs::rename(in_container, new_in_container).or_else(|_| fs::rename(on_host, new_on_host))
}

/// Returns the directory of a container, and the record of a host process's directory.
fn list_locations(paths: &Paths, uid: &str) -> [PathBuf; 2] {
    [paths.work(uid), paths.volumes(uid).join(host_directory::RECORD_FILE)]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Offers the directory of a finished Pod. The offer ends when the result is awaited.
    async fn offer(paths: &Paths, pod: &str, is_clean: bool) -> impl Future<Output = ()> + use<> {
        fs::create_dir_all(paths.work(pod)).unwrap();
        take(paths, "spare-job-", pod);
        fs::write(paths.work(pod).join(if is_clean { CLEAN_MARKER } else { "file" }), "").unwrap();
        let (moved, has_moved) = oneshot::channel();
        let (exit, is_exiting) = watch::channel(false);
        let task = tokio::spawn(SpareDirectory::find(paths, pod).unwrap().offer(moved, is_exiting));
        let _ = has_moved.await;
        setup::remove_all(&paths.volumes(pod)).unwrap();
        async move {
            exit.send_replace(true);
            task.await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_clean_directory_goes_to_one_pod_of_its_job_until_it_expires() {
        let data = tempfile::tempdir().unwrap();
        let paths = Paths::new(data.path().to_owned());
        let gets_directory = |prefix: &str, pod: &str| {
            fs::create_dir_all(paths.volumes(pod)).unwrap();
            take(&paths, prefix, pod);
            paths.work(pod).exists()
        };
        let _offer = offer(&paths, "killed", false).await;
        assert!(!gets_directory("spare-job-", "first"));

        let end = offer(&paths, "finished", true).await;
        assert!(!gets_directory("spare-other-", "stranger"));
        assert!(gets_directory("spare-job-", "second") && !gets_directory("spare-job-", "third"));
        end.await;
        assert!(paths.work("second").join(CLEAN_MARKER).exists());

        offer(&paths, "last", true).await.await;
        let _offer = offer(&paths, "under-pressure", true).await;
        remove_all(&paths);
        let mut names = Vec::from_iter(list_names(&paths, ""));
        names.sort();
        assert_eq!(names, ["first", "second", "stranger", "third"]);
    }

    #[test]
    fn pods_share_a_prefix_only_within_a_namespace_job_and_upload() {
        let build = |namespace: &str, job: &str, upload: &str| {
            let owner = serde_json::json!({
                "apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": job, "controller": true,
            });
            let pod = serde_json::json!({"metadata": {
                "namespace": namespace,
                "ownerReferences": [owner],
                "annotations": {UPLOAD_ANNOTATION: upload},
            }});
            build_prefix(&serde_json::from_value(pod).unwrap()).unwrap()
        };
        let prefix = build("a", "b", "c");
        assert_eq!(build("a", "b", "c"), prefix);
        assert!(
            ![build("x", "b", "c"), build("a", "x", "c"), build("a", "b", "x")].contains(&prefix)
        );
    }
}
