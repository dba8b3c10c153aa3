//! Keeps the volumes that a temporary server provisioned for claims, and finds them again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirEntry, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
};

use anyhow::Context;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use piecework_agent::measure_tree;
use piecework_api::{owner::GroupKind, quantity::format_size};
use piecework_client::{Api, untyped::format_warning};
use piecework_explain::text::quote;
use rustix::process::{getegid, geteuid};

use super::ephemeral;

/// The directory, in the data directory, that has one subdirectory for each run.
const DIRECTORY: &str = "claims";
/// Exists beside the kept volumes if one of them was given to `--volume`.
const REUSED_MARKER: &str = ".reused";
/// Lists [`ClaimOwners::jobs`] beside the kept volumes. No claim can have this name.
const JOBS_FILE: &str = ".jobs";

/// What the volumes of a run belong to, as far as it is known.
#[derive(Default)]
pub struct ClaimOwners {
    /// Claim names by volume name. Without them, kept directories are named after volumes.
    claims: BTreeMap<String, String>,
    /// The volumes that a controller may already be erasing.
    deleted: BTreeSet<String>,
    /// The UID of each Job, or of its original if it is a rerun.
    jobs: Vec<String>,
}

impl ClaimOwners {
    /// Reads the volumes and claims of the run's server. After an error, all volumes are kept.
    pub async fn read(client: kube::Client, jobs: Vec<String>) -> Self {
        // Volumes come first, so that the claim of each is missing only if it was deleted.
        let volumes = Api::<PersistentVolume>::all(client.clone()).list(&Default::default()).await;
        let claims = Api::<PersistentVolumeClaim>::all(client).list(&Default::default()).await;
        let Ok(claims) = claims.map(|list| list.items) else {
            return Self { jobs, ..Self::default() };
        };
        let volumes = volumes.into_iter().flat_map(|list| list.items);
        let deleted = volumes.filter(|volume| is_being_deleted(volume, &claims));
        let deleted = deleted.filter_map(|volume| volume.metadata.name).collect();
        let names = claims.into_iter();
        let names = names.filter_map(|claim| claim.spec?.volume_name.zip(claim.metadata.name));
        Self { claims: names.collect(), deleted, jobs }
    }
}

/// Returns whether the manifest has asked to delete the volume's files by the end of the run. A
/// StatefulSet owns a claim only if its retention policy is `Delete`.
fn is_being_deleted(volume: &PersistentVolume, claims: &[PersistentVolumeClaim]) -> bool {
    let Some(spec) = &volume.spec else { return false };
    let Some(uid) = spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_ref()) else {
        return false;
    };
    let claim = claims.iter().find(|claim| claim.metadata.uid.as_ref() == Some(uid));
    spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
        && claim.is_none_or(|claim| {
            claim.metadata.deletion_timestamp.is_some()
                || claim.owner_references().iter().any(|by| GroupKind::STATEFUL_SET.matches(by))
        })
}

/// A claim that a run has kept.
pub struct KeptClaim {
    pub name: String,
    pub path: PathBuf,
    /// The disk space of its files.
    pub bytes: u64,
}

/// Returns the directory of each run that has ended and kept claims, oldest first.
///
/// # Errors
///
/// Fails if their parent exists and cannot be read.
pub fn list_runs(data_dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let local = super::local::prepare(data_dir)?;
    // A run that still has its working directory can be in the middle of `keep`.
    let has_ended = |entry: &DirEntry| !ephemeral::is_locked(&local.join(entry.file_name()));
    let mut runs = Vec::new();
    // The local directory has the claims of earlier releases, and those that could not be copied.
    for parent in BTreeSet::from([data_dir.join(DIRECTORY), local.join(DIRECTORY)]) {
        let entries = match fs::read_dir(&parent) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.with_context(|| format!("failed to read {}", parent.display()))?,
        };
        let ended = entries.flatten().filter(has_ended).map(|entry| entry.path());
        runs.extend(ended.filter(|path| is_run(path)));
    }
    runs.sort_by_cached_key(|run| run.metadata().and_then(|run| run.modified()).ok());
    Ok(runs)
}

/// Returns whether `path` can be a directory that [`keep`] has created.
fn is_run(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(ephemeral::PREFIX)
        && path.parent().is_some_and(|parent| parent.ends_with(DIRECTORY))
        && path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
}

/// Measures the claims in a directory from [`list_runs`].
pub fn list_claims(run: &Path) -> io::Result<Vec<KeptClaim>> {
    let mut claims = Vec::new();
    for entry in fs::read_dir(run)? {
        let path = entry?.path();
        if path.is_dir() {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            claims.push(KeptClaim { name, bytes: measure_tree(&path)?.bytes, path });
        }
    }
    Ok(claims)
}

/// Notes that the directory of a `--volume` is now the user's, if it is in a kept claim.
pub fn mark_reused(volume: &Path) -> io::Result<()> {
    // The check of the manifest reports a directory that does not exist.
    let volume = volume.canonicalize().unwrap_or_default();
    let run = volume.ancestors().find(|path| is_run(path));
    run.map_or(Ok(()), |run| fs::write(run.join(REUSED_MARKER), ""))
}

/// Returns whether [`mark_reused`] was called for a claim of this run.
pub fn is_reused(run: &Path) -> bool {
    run.join(REUSED_MARKER).exists()
}

/// Returns the directories with the kept claims of a Job and its reruns.
pub fn find_kept(data_dir: &Path, job_uid: &str) -> Vec<PathBuf> {
    let has_job = |run: &PathBuf| {
        fs::read_to_string(run.join(JOBS_FILE))
            .is_ok_and(|uids| uids.lines().any(|uid| uid == job_uid))
    };
    list_runs(data_dir).into_iter().flatten().filter(has_job).collect()
}

/// Moves the non-empty volumes of `DATA_DIR/run-ID` to `DATA_DIR/claims/run-ID`, and returns a
/// message for each. Without root, their files then belong to the user.
///
/// # Errors
///
/// Fails if a volume cannot be moved. The run's directory must then be left in place.
pub fn keep(data_dir: &Path, run_dir: &Path, owners: &ClaimOwners) -> anyhow::Result<Vec<String>> {
    let run = Path::new(DIRECTORY).join(run_dir.file_name().unwrap_or_default());
    let target = run_dir.with_file_name(&run);
    let is_rootless = crate::host::find_rootless_account().is_some();
    let move_volumes = || {
        let mut messages = Vec::new();
        let mut kept = Vec::new();
        let mut bytes = 0;
        let volumes = match fs::read_dir(run_dir.join("volumes")) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(messages),
            volumes => volumes?.collect::<Result<Vec<_>, _>>()?,
        };
        for volume in volumes {
            let name = volume.file_name().to_string_lossy().into_owned();
            if owners.deleted.contains(&name) || fs::read_dir(volume.path())?.next().is_none() {
                continue;
            }
            let claim = owners.claims.get(&name).unwrap_or(&name);
            // Claims in different namespaces can have the same name.
            let entry = if target.join(claim).exists() { &name } else { claim };
            let path = target.join(entry);
            fs::create_dir_all(&target)?;
            // Only a hint for reruns, which must not keep the volumes from being moved.
            let _ = fs::write(target.join(JOBS_FILE), owners.jobs.join("\n"));
            fs::rename(volume.path(), &path)?;
            kept.push((claim.clone(), entry.clone()));
            if is_rootless && let Err(error) = hand_over(&path) {
                messages.push(format_warning(format!(
                    "you may not own all files of claim {claim} ({error})"
                )));
            }
            bytes += measure_tree(&path).map_or(0, |size| size.bytes);
        }
        if !kept.is_empty() {
            let mut place = data_dir.join(&run);
            if place != target {
                match piecework_fs::copy_tree(&target, &place, |_| true) {
                    Ok(()) => piecework_fs::remove_own_tree(&target)?,
                    Err(error) => {
                        messages.push(format_warning(format!(
                            "cannot copy the claims to {} ({error}); move them before the system \
                             cleans up",
                            place.display()
                        )));
                        place.clone_from(&target);
                    }
                }
            }
            messages.extend(kept.iter().map(|(claim, entry)| {
                format!("kept the contents of claim {claim} in {}", place.join(entry).display())
            }));
            let data_dir = quote(&data_dir.to_string_lossy());
            messages.push(format!(
                "that takes {}; to list what all runs have kept, run `piecework claims --data-dir \
                 {data_dir}`, and add --purge to delete it",
                format_size(bytes)
            ));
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
