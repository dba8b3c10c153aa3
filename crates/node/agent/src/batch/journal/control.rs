//! Passes changes of a command's Pod annotations on to its runner.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{
    attempts::{find_main_container, is_command},
    items::steering::{BATCH_DRAIN_ANNOTATION, find_annotated_timeout, list_cancelled},
};
use piecework_runner::control::{CONTROL_FILE, Control};
use tokio::{sync::watch, time::sleep};

use crate::{host::disk, limits::IDLE_BATCH_POLL_PERIOD, pod::spec};

/// Returns the container whose runner has a control file, if the Pod has one.
pub fn find_container(pod: &Pod) -> Option<&str> {
    let main = find_main_container(pod)?;
    is_command(&pod.metadata).then_some(&main.name)
}

/// Returns the instructions in the Pod's annotations.
pub fn read(pod: &Pod) -> Control {
    Control {
        timeout: find_annotated_timeout(&pod.metadata),
        cancelled: list_cancelled(&pod.metadata).iter().collect(),
        is_draining: spec::has_flag(pod, BATCH_DRAIN_ANNOTATION),
    }
}

/// Creates and returns the control file in `directory`, readable by any container user. Blocking.
pub fn create(directory: &Path, control: &Control) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let mut file = File::options().append(true).create(true).open(directory.join(CONTROL_FILE))?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    // An empty file needs no disk block.
    if *control != Control::default() {
        file.write_all(&control.encode())?;
    }
    Ok(file)
}

/// Appends each new version of the instructions, until the Pod or the file is gone.
pub async fn forward(directory: PathBuf, mut updates: watch::Receiver<Option<Arc<Pod>>>) {
    let mut written = None;
    loop {
        let Some(wanted) = updates.borrow_and_update().as_deref().map(read) else { return };
        if written.as_ref() != Some(&wanted) {
            let path = directory.join(CONTROL_FILE);
            let bytes = wanted.encode();
            let append = move || File::options().append(true).open(path)?.write_all(&bytes);
            match disk::run_blocking(append).await.flatten() {
                Ok(()) => written = Some(wanted),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return,
                Err(error) => {
                    let directory = directory.display();
                    tracing::warn!(%directory, %error, "failed to update a running command");
                    sleep(IDLE_BATCH_POLL_PERIOD).await;
                    continue;
                }
            }
        }
        if updates.changed().await.is_err() {
            return;
        }
    }
}
