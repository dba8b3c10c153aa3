//! Keeps the volumes that a temporary server provisioned for claims.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
};

use anyhow::Context;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use piecework_client::Api;
use piecework_explain::text::quote;
use rustix::process::{getegid, geteuid};

/// Lists [`ClaimOwners::jobs`] beside the kept volumes. No claim can have this name.
const JOBS_FILE: &str = ".jobs";

/// What the volumes of a run belong to, as far as it is known.
#[derive(Default)]
pub struct ClaimOwners {
    /// Claim names by volume name. Without them, kept directories are named after volumes.
    claims: BTreeMap<String, String>,
    /// The UID of each Job, or of its original if it is a rerun.
    jobs: Vec<String>,
}

impl ClaimOwners {
    /// Reads the claim names from the run's server, ignoring errors.
    pub async fn read(client: kube::Client, jobs: Vec<String>) -> Self {
        let claims = Api::<PersistentVolumeClaim>::all(client).list(&Default::default()).await;
        let claims = claims.into_iter().flat_map(|list| list.items);
        let claims = claims.filter_map(|claim| claim.spec?.volume_name.zip(claim.metadata.name));
        Self { claims: claims.collect(), jobs }
    }
}

/// Returns the directories with the kept claims of a Job and its reruns.
pub fn find_kept(data_dir: &Path, job_uid: &str) -> Vec<PathBuf> {
    let Ok(local) = super::local::prepare(data_dir) else { return Vec::new() };
    let runs = fs::read_dir(local.join("claims")).into_iter().flatten().flatten();
    let has_job = |run: &PathBuf| {
        fs::read_to_string(run.join(JOBS_FILE))
            .is_ok_and(|uids| uids.lines().any(|uid| uid == job_uid))
    };
    runs.map(|run| run.path()).filter(has_job).collect()
}

/// Moves the non-empty volumes of `DATA_DIR/run-ID` to `DATA_DIR/claims/run-ID`, and returns a
/// message for each. Without root, their files then belong to the user.
///
/// # Errors
///
/// Fails if a volume cannot be moved. The run's directory must then be left in place.
pub fn keep(run_dir: &Path, owners: &ClaimOwners) -> anyhow::Result<Vec<String>> {
    let target = run_dir.with_file_name("claims").join(run_dir.file_name().unwrap_or_default());
    let is_rootless = crate::host::find_rootless_account().is_some();
    let move_volumes = || {
        let mut messages = Vec::new();
        let volumes = match fs::read_dir(run_dir.join("volumes")) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(messages),
            volumes => volumes?.collect::<Result<Vec<_>, _>>()?,
        };
        for volume in volumes {
            if fs::read_dir(volume.path())?.next().is_none() {
                continue;
            }
            let name = volume.file_name().to_string_lossy().into_owned();
            let claim = owners.claims.get(&name).unwrap_or(&name);
            // Claims in different namespaces can have the same name.
            let path = target.join(if target.join(claim).exists() { &name } else { claim });
            fs::create_dir_all(&target)?;
            // Only a hint for reruns, which must not keep the volumes from being moved.
            let _ = fs::write(target.join(JOBS_FILE), owners.jobs.join("\n"));
            fs::rename(volume.path(), &path)?;
            messages.push(format!("kept the contents of claim {claim} in {}", path.display()));
            if is_rootless && let Err(error) = hand_over(&path) {
                messages.push(format!(
                    "Warning: you may not own all of them ({error}); to delete them, run \
                     `unshare --map-auto --map-root-user rm -rf {}`",
                    quote(&path.to_string_lossy())
                ));
            }
        }
        io::Result::Ok(messages)
    };
    move_volumes().with_context(|| {
        format!("failed to move the volumes in {} to {}", run_dir.display(), target.display())
    })
}

/// Gives a tree that containers wrote under subordinate IDs to the user, who can then delete it
/// outside the user namespace. No container may still use it.
fn hand_over(root: &Path) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        lchown(&path, Some(geteuid().as_raw()), Some(getegid().as_raw()))?;
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            fs::set_permissions(&path, Permissions::from_mode(metadata.mode() | 0o700))?;
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}
