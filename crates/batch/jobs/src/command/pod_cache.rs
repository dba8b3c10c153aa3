//! Gives each Pod on Kubernetes a cache directory, in place of the one that a node agent provides.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{EnvVar, Volume},
};
use piecework_batch_api::files::{CACHE_DIRECTORY, CACHE_VARIABLE};

use super::build::add_volume;
use crate::object::access::{
    find_variable, main_container, main_container_mut, pod_spec_mut, retain,
};

const VOLUME: &str = "piecework-cache";

/// Adds an `emptyDir` and its variable. The user's own variable or mount takes precedence.
pub(super) fn add(job: &mut Job) {
    if find_variable(main_container(job), CACHE_VARIABLE).is_some() {
        return;
    }
    main_container_mut(job).env.get_or_insert_default().push(build_variable());
    let mut mounts = main_container(job).volume_mounts.iter().flatten();
    if mounts.all(|mount| mount.mount_path != CACHE_DIRECTORY) {
        let empty_dir = Some(Default::default());
        let volume = Volume { name: VOLUME.into(), empty_dir, ..Volume::default() };
        add_volume(pod_spec_mut(job), volume, CACHE_DIRECTORY, false);
    }
}

/// Reverses [`add`], if it was applied.
pub(super) fn remove(job: &mut Job) {
    retain(&mut pod_spec_mut(job).volumes, |volume| volume.name != VOLUME);
    let container = main_container_mut(job);
    retain(&mut container.volume_mounts, |mount| mount.name != VOLUME);
    retain(&mut container.env, |variable| *variable != build_variable());
}

fn build_variable() -> EnvVar {
    EnvVar { name: CACHE_VARIABLE.into(), value: Some(CACHE_DIRECTORY.into()), value_from: None }
}
