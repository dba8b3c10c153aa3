//! Builds Pods from a Job's template (spec/jobs.md 4.13).

use k8s_openapi::{
    api::{batch::v1::Job, core::v1::Pod},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_api::gang;
use piecework_batch_api::{
    attempts::{MAIN_CONTAINER, MAIN_CONTAINER_ANNOTATION},
    extensions::{AGENT_ANNOTATIONS, GUARD_PROGRAM, PRIORITY_ANNOTATION},
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION},
    items::waits_for_records,
    launcher,
};

use super::claim::build_owner_reference;
use crate::ownership::{self, TRACKING_FINALIZER};

/// Maximum length of `generateName`, which is a DNS subdomain.
const GENERATE_NAME_LIMIT: usize = 253;

/// Returns `<job>-`, or the bare name if that is too long (4.13). Truncation is left to the API
/// server, since cutting at a dot here would give an invalid name.
pub(crate) fn format_generate_name(job: &str) -> String {
    if job.len() < GENERATE_NAME_LIMIT { format!("{job}-") } else { job.to_owned() }
}

/// Longest prefix that leaves room for five random characters in a DNS label.
pub const NAME_PREFIX_LIMIT: usize = 58;

/// Builds a Pod with `generateName`, an owner reference and the tracking finalizer. Returns `None`
/// if the Job has no spec.
pub fn build_pod(job: &Job) -> Option<Pod> {
    debug_assert!(
        !ownership::uid(&job.metadata).is_empty(),
        "the owner reference needs the Job's UID"
    );
    let template = &job.spec.as_ref()?.template;
    let mut meta = template.metadata.clone().unwrap_or_default();
    for name in AGENT_ANNOTATIONS.into_iter().chain([PRIORITY_ANNOTATION]) {
        if let Some(value) = job.metadata.annotations.as_ref().and_then(|all| all.get(name)) {
            meta.annotations.get_or_insert_default().insert(name.into(), value.clone());
        }
    }
    let mut keys = meta.annotations.iter().flat_map(|all| all.keys());
    let has_files = keys.any(|key| key == UPLOAD_ANNOTATION || key == COLLECT_ANNOTATION);
    if (waits_for_records(job) || has_files)
        && let Some(main) = template.spec.as_ref().and_then(|pod| pod.containers.first())
        && main.name != MAIN_CONTAINER
    {
        let annotations = meta.annotations.get_or_insert_default();
        annotations.insert(MAIN_CONTAINER_ANNOTATION.into(), main.name.clone());
    }
    if let Some(min_count) = job.spec.as_ref().and_then(gang::min_count) {
        let annotations = meta.annotations.get_or_insert_default();
        annotations.insert(gang::MIN_COUNT_ANNOTATION.into(), min_count.to_string());
    } else if let Some(annotations) = &mut meta.annotations {
        // In a template copied from a gang's Pod, it would keep the Pods pending forever.
        annotations.remove(gang::MIN_COUNT_ANNOTATION);
    }
    let mut finalizers = meta.finalizers.unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == TRACKING_FINALIZER) {
        finalizers.push(TRACKING_FINALIZER.into());
    }
    let metadata = ObjectMeta {
        namespace: job.metadata.namespace.clone(),
        generate_name: Some(format_generate_name(job.metadata.name.as_deref().unwrap_or_default())),
        labels: meta.labels,
        annotations: meta.annotations,
        finalizers: Some(finalizers),
        owner_references: Some(vec![build_owner_reference(job)]),
        ..ObjectMeta::default()
    };
    let mut spec = template.spec.clone();
    // This controller gives each Pod its item, so an exported command needs no shell.
    spec.iter_mut().for_each(launcher::remove);
    if let Some(containers) = spec.as_mut().and_then(|spec| spec.init_containers.as_mut()) {
        containers.retain(|container| {
            container.command.as_ref().is_none_or(|words| words != &[GUARD_PROGRAM])
        });
    }
    Some(Pod { metadata, spec, status: None })
}

/// Returns `name + tail`, truncating `name` to fit [`NAME_PREFIX_LIMIT`].
pub fn format_name_prefix(name: &str, tail: &str) -> String {
    let truncated: String =
        name.chars().take(NAME_PREFIX_LIMIT.saturating_sub(tail.len())).collect();
    format!("{truncated}{tail}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_cannot_mark_pods_as_a_gang() {
        let mut job = Job::default();
        job.metadata.uid = Some("uid".into());
        job.spec.get_or_insert_default().template.metadata.get_or_insert_default().annotations =
            Some([(gang::MIN_COUNT_ANNOTATION.to_owned(), "2".to_owned())].into());
        assert_eq!(gang::job_uid(&build_pod(&job).unwrap()), None);
    }

    #[test]
    fn pods_of_an_exported_command_have_no_launcher() {
        let mut job = Job::default();
        job.metadata.uid = Some("uid".into());
        let pod = job.spec.get_or_insert_default().template.spec.get_or_insert_default();
        pod.containers.push(Default::default());
        pod.containers[0].command = Some(vec!["$(PIECEWORK_INDEX)".into()]);
        let original = pod.clone();
        launcher::Launcher { indexes: "1-3".parse().unwrap(), inputs: None }.install(pod);
        assert_eq!(build_pod(&job).unwrap().spec, Some(original));
    }

    #[test]
    fn the_container_of_a_batch_is_found_after_another_is_put_first() {
        let job = serde_json::json!({
            "metadata": {"uid": "uid", "annotations": {"piecework.dev/batch": "2"}},
            "spec": {"template": {"spec": {"containers": [{"name": "sim"}]}}},
        });
        let mut pod = build_pod(&piecework_codec::from_value(job).unwrap()).unwrap();
        pod.spec.as_mut().unwrap().containers.insert(0, Default::default());
        assert_eq!(piecework_batch_api::attempts::find_main_container(&pod).unwrap().name, "sim");
    }

    #[test]
    fn prefix_keeps_its_tail() {
        assert_eq!(format_name_prefix("pi", "-0-"), "pi-0-");
        let long = format_name_prefix(&"a".repeat(100), "-7-");
        assert_eq!(long.len(), NAME_PREFIX_LIMIT);
        assert!(long.ends_with("a-7-"));
    }

    #[test]
    fn long_job_names_give_valid_pod_names() {
        // Try a dot at every position, including the truncation boundary.
        for length in [1, 57, 58, 59, 60, 252, 253] {
            for dot in 1..length.min(64) {
                let job: String = (0..length)
                    .map(|index| if index == dot && dot + 1 < length { '.' } else { 'a' })
                    .collect();
                let name = piecework_api::names::generate(&format_generate_name(&job), [0; 5]);
                let errors = piecework_api::names::validate_dns_subdomain(&name);
                assert!(errors.is_empty(), "{job}: {name}: {errors:?}");
            }
            assert!(format_generate_name(&"a".repeat(length)).len() <= GENERATE_NAME_LIMIT);
        }
    }
}
