//! Passes a working directory on to the next Pod of the same Job, which then need not copy the upload.
//!
//! A spare directory is laid out like the volumes of a Pod, so a restarted agent removes it as those
//! of a Pod that is gone. Whoever renames it first owns it.

use std::{fs, io, os::unix::fs::symlink, path::PathBuf};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::files::UPLOAD_ANNOTATION;
use piecework_content::Digest;
use piecework_runner::CLEAN_MARKER;
use tokio::{sync::watch, time::timeout};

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

    /// Moves the directory out of the Pod's volumes, if its runner has left it clean.
    pub async fn offer(self) {
        let Self { paths, pod_uid, name } = self;
        let offer = move || {
            let on_host = host_directory::load(&paths.volumes(&pod_uid)).map(|record| record.path);
            on_host
                .unwrap_or_else(|| paths.work(&pod_uid))
                .join(CLEAN_MARKER)
                .symlink_metadata()?;
            transfer(&paths, &pod_uid, &name)
        };
        let _ = disk::run_blocking(offer).await;
    }

    /// Removes the directory, unless a Pod takes it soon.
    pub async fn expire(self, mut is_exiting: watch::Receiver<bool>) {
        let _ = timeout(SPARE_DIRECTORY_TIMEOUT, is_exiting.wait_for(|is_set| *is_set)).await;
        let spare = self.paths.volumes(&self.name);
        let expired = self.paths.volumes(&format!("expired-{}", self.pod_uid));
        let remove = move || fs::rename(spare, &expired).and_then(|()| setup::remove_all(&expired));
        let _ = disk::run_blocking(remove).await;
    }
}

/// Returns how the names of the directories that a Pod can use start, if it has a Job and an upload.
pub fn build_prefix(pod: &Pod) -> Option<String> {
    let upload: Digest = find_annotation(pod, UPLOAD_ANNOTATION)?.parse().ok()?;
    Some(format!("spare-{}-{}-", find_controller_uid(pod)?, upload.hex()))
}

/// Gives a Pod that has no working directory yet a spare one, if there is one. Blocking.
pub fn take(paths: &Paths, prefix: &str, pod_uid: &str) {
    // The link exists already if the container restarts.
    if symlink(prefix, paths.volumes(pod_uid).join(PREFIX_LINK)).is_err() {
        return;
    }
    let entries = fs::read_dir(paths.all_volumes()).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    for name in names.filter(|name| name.starts_with(prefix)) {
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

    /// Offers the directory of a finished Pod of `job`.
    async fn offer(paths: &Paths, pod: &str, is_clean: bool) -> SpareDirectory {
        fs::create_dir_all(paths.work(pod)).unwrap();
        take(paths, "job", pod);
        fs::write(paths.work(pod).join(if is_clean { CLEAN_MARKER } else { "file" }), "").unwrap();
        let spare = SpareDirectory::find(paths, pod).unwrap();
        spare.clone().offer().await;
        setup::remove_all(&paths.volumes(pod)).unwrap();
        spare
    }

    #[tokio::test]
    async fn a_clean_directory_goes_to_one_pod_of_its_job_until_it_expires() {
        let data = tempfile::tempdir().unwrap();
        let paths = Paths::new(data.path().to_owned());
        let gets_directory = |job: &str, pod: &str| {
            fs::create_dir_all(paths.volumes(pod)).unwrap();
            take(&paths, job, pod);
            paths.work(pod).exists()
        };
        let exiting = || watch::channel(true).1;
        offer(&paths, "killed", false).await;
        assert!(!gets_directory("job", "first"));

        let spare = offer(&paths, "finished", true).await;
        assert!(!gets_directory("other-job", "stranger"));
        assert!(gets_directory("job", "second") && !gets_directory("job", "third"));
        spare.expire(exiting()).await;
        assert!(paths.work("second").join(CLEAN_MARKER).exists());

        offer(&paths, "last", true).await.expire(exiting()).await;
        let names = fs::read_dir(paths.all_volumes()).unwrap().map(|one| one.unwrap().file_name());
        let mut names = Vec::from_iter(names);
        names.sort();
        assert_eq!(names, ["first", "second", "stranger", "third"]);
    }
}
