//! Tells a Job's containers from those that a cluster adds to its Pods.
//!
//! Service meshes and secret injectors add containers in any position, so only names identify them.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Container, Pod},
};

use crate::history::{Attempt, ContainerRole};

/// The name of the container of a Job that is made from options.
pub const MAIN_CONTAINER: &str = "main";
/// On a Pod: the container that runs its command or batch, unless that is [`MAIN_CONTAINER`].
pub const MAIN_CONTAINER_ANNOTATION: &str = "piecework.dev/main-container";

/// Returns the container that runs the Pod's command or batch. If no name tells, it is the first.
pub fn find_main_container(pod: &Pod) -> Option<&Container> {
    let annotations = pod.metadata.annotations.as_ref();
    let name = annotations.and_then(|all| all.get(MAIN_CONTAINER_ANNOTATION));
    let name = name.map_or(MAIN_CONTAINER, String::as_str);
    let containers = &pod.spec.as_ref()?.containers;
    containers.iter().find(|container| container.name == name).or(containers.first())
}

/// Returns whether the container `name` of one of the Job's Pods is not from its template.
pub fn is_injected(job: &Job, name: &str) -> bool {
    job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()).is_some_and(|pod| {
        let mut own = pod.containers.iter().chain(pod.init_containers.iter().flatten());
        own.all(|container| container.name != name)
    })
}

/// Returns whether an attempt says nothing about its item, because its container was injected. An
/// init container that has failed does say why the item never started.
pub fn is_bystander(job: &Job, attempt: &Attempt) -> bool {
    let is_optional = match attempt.container_role {
        ContainerRole::Main | ContainerRole::Sidecar => true,
        ContainerRole::Init => !attempt.failed,
        // These are in other Pods.
        ContainerRole::Child | ContainerRole::Service => false,
    };
    is_optional && is_injected(job, &attempt.container)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn find(names: [&str; 2], annotations: &Value) -> String {
        let containers = names.map(|name| json!({"name": name}));
        let pod =
            json!({"metadata": {"annotations": annotations}, "spec": {"containers": containers}});
        find_main_container(&serde_json::from_value(pod).unwrap()).unwrap().name.clone()
    }

    #[test]
    fn the_main_container_is_found_by_name() {
        assert_eq!(find(["proxy", "main"], &json!({})), "main");
        assert_eq!(find(["main", "sim"], &json!({MAIN_CONTAINER_ANNOTATION: "sim"})), "sim");
        assert_eq!(find(["sim", "proxy"], &json!({})), "sim");
    }
}
