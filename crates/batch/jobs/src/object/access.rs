//! Accessors for the optional parts of a Job. Reading an absent part gives its default, and
//! writing to it creates it.

use std::{collections::BTreeMap, sync::LazyLock};

use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec, JobStatus},
        core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, PodSpec},
    },
    apimachinery::pkg::api::resource::Quantity,
};

use crate::object::fields::escape;

/// Returns `spec`.
pub fn job_spec(job: &Job) -> &JobSpec {
    static EMPTY: LazyLock<JobSpec> = LazyLock::new(JobSpec::default);
    job.spec.as_ref().unwrap_or(&EMPTY)
}

/// Returns `status`.
pub fn job_status(job: &Job) -> &JobStatus {
    static EMPTY: LazyLock<JobStatus> = LazyLock::new(JobStatus::default);
    job.status.as_ref().unwrap_or(&EMPTY)
}

/// Returns `spec.template.spec`.
pub fn pod_spec(job: &Job) -> &PodSpec {
    static EMPTY: LazyLock<PodSpec> = LazyLock::new(PodSpec::default);
    job_spec(job).template.spec.as_ref().unwrap_or(&EMPTY)
}

/// Returns the container that runs a command Job's program.
pub fn main_container(job: &Job) -> &Container {
    static EMPTY: LazyLock<Container> = LazyLock::new(Container::default);
    pod_spec(job).containers.first().unwrap_or(&EMPTY)
}

/// Returns the value of one of the Job's annotations.
pub fn find_annotation<'a>(job: &'a Job, key: &str) -> Option<&'a str> {
    job.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

pub(crate) fn job_spec_mut(job: &mut Job) -> &mut JobSpec {
    job.spec.get_or_insert_default()
}

pub(crate) fn pod_spec_mut(job: &mut Job) -> &mut PodSpec {
    job_spec_mut(job).template.spec.get_or_insert_default()
}

pub(crate) fn main_container_mut(job: &mut Job) -> &mut Container {
    let containers = &mut pod_spec_mut(job).containers;
    if containers.is_empty() {
        containers.push(Container::default());
    }
    &mut containers[0]
}

/// Adds or replaces an annotation.
pub fn set_annotation(job: &mut Job, key: &str, value: impl Into<String>) {
    job.metadata.annotations.get_or_insert_default().insert(key.into(), value.into());
}

pub(crate) fn remove_annotations(job: &mut Job, keys: &[&str]) {
    remove_keys(&mut job.metadata.annotations, keys);
}

pub(crate) fn remove_keys<T>(map: &mut Option<BTreeMap<String, T>>, keys: &[&str]) {
    if let Some(map) = map {
        map.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// Returns the names of the resources that a container has a limit for.
pub(crate) fn iter_limits(container: &Container) -> impl Iterator<Item = &String> {
    container.resources.iter().flat_map(|resources| &resources.limits).flat_map(BTreeMap::keys)
}

pub(crate) fn find_limit<'a>(container: &'a Container, resource: &str) -> Option<&'a str> {
    Some(&container.resources.as_ref()?.limits.as_ref()?.get(resource)?.0)
}

/// Filters an optional list, and unsets it if nothing is left.
pub(crate) fn retain<T>(list: &mut Option<Vec<T>>, is_kept: impl Fn(&T) -> bool) {
    list.iter_mut().for_each(|items| items.retain(&is_kept));
    list.take_if(|items| items.is_empty());
}

/// Sets both the request and the limit.
pub(crate) fn set_resource(container: &mut Container, resource: &str, amount: &str) {
    let resources = container.resources.get_or_insert_default();
    for amounts in [&mut resources.requests, &mut resources.limits] {
        amounts.get_or_insert_default().insert(resource.into(), Quantity(amount.into()));
    }
}

/// Returns the last entry of a variable, which is the one that takes effect.
pub(crate) fn find_variable<'a>(container: &'a Container, name: &str) -> Option<&'a EnvVar> {
    container.env.as_ref()?.iter().rfind(|variable| variable.name == name)
}

/// Appends a variable whose value comes from `source`.
pub(crate) fn add_reference(container: &mut Container, name: &str, source: EnvVarSource) {
    let variable = EnvVar { name: name.into(), value: None, value_from: Some(source) };
    container.env.get_or_insert_default().push(variable);
}

/// Returns the source of a variable whose value is a field of its Pod.
pub(crate) fn select_field(field_path: String) -> EnvVarSource {
    let field_ref = Some(ObjectFieldSelector { field_path, api_version: None });
    EnvVarSource { field_ref, ..EnvVarSource::default() }
}

/// Sets a variable of the main container to a literal value, or removes it.
pub(crate) fn set_variable(job: &mut Job, name: &str, value: Option<String>) {
    let variables = &mut main_container_mut(job).env;
    variables.iter_mut().for_each(|all| all.retain(|variable| variable.name != name));
    if let Some(value) = value {
        let variable = EnvVar { name: name.into(), value: Some(escape(&value)), value_from: None };
        variables.get_or_insert_default().push(variable);
    }
}
