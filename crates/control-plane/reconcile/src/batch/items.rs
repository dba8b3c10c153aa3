//! Gives each new Pod of an Indexed Job its item index and input line (spec/extensions.md).
//!
//! A Pod is never created without its input. The plan asks for the chunk instead.

use std::collections::BTreeSet;

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Pod, PodSpec},
};
use piecework_batch_api::{
    extensions::JobExtensions,
    items::{COMPLETION_INDEX_ANNOTATION, Placeholder, Position},
};

use crate::job::{observed::LoadedInputs, pods, template};

/// Annotates `pods` with their items. Removes those whose input is not loaded, and returns the
/// first chunk that they need.
pub(crate) fn assign(
    job: &Job,
    extensions: &JobExtensions,
    loaded: &LoadedInputs,
    pods: &mut Vec<Pod>,
) -> Option<usize> {
    let limit = pods::index_limit(job.spec.as_ref()?)?;
    let placeholders = find_placeholders(extensions, pods.first_mut()?.spec.as_mut()?);
    let mut needed_chunk = None;
    let mut assign_item = |pod: &mut Pod| {
        let index = extensions.find_item(Position(pods::parse_pod_index(pod, limit)?))?;
        if extensions.indexes.is_some() {
            expose_item_index(pod, job.metadata.name.as_deref().unwrap_or_default(), index);
        }
        let mut input = None;
        if let Some(inputs) = &extensions.inputs {
            let number = inputs.find_chunk(index)?;
            input = loaded.chunks.get(&number).and_then(|chunk| chunk.line(index));
            if input.is_none() {
                needed_chunk.get_or_insert(number);
                return None;
            }
        }
        let evaluate = Placeholder::bind(index, input);
        let annotations = placeholders
            .iter()
            .filter_map(|placeholder| Some((placeholder.annotation(), evaluate(*placeholder)?)));
        pod.metadata.annotations.get_or_insert_default().extend(annotations);
        Some(())
    };
    pods.retain_mut(|pod| assign_item(pod).is_some());
    needed_chunk
}

/// Returns the values that the Job's Pods get as annotations.
fn find_placeholders(extensions: &JobExtensions, spec: &mut PodSpec) -> BTreeSet<Placeholder> {
    let has_items = extensions.indexes.is_some() || extensions.inputs.is_some();
    let selected = iter_field_paths(spec)
        .filter_map(|path| Placeholder::from_annotation(path.split('\'').nth(1)?));
    let standard = [Placeholder::Index, Placeholder::INPUT].into_iter().filter(|_| has_items);
    selected.chain(standard).collect()
}

/// Makes the containers see the item index wherever they would see the completion index.
fn expose_item_index(pod: &mut Pod, job_name: &str, index: u32) {
    pod.metadata.generate_name =
        Some(template::format_name_prefix(job_name, &format!("-{index}-")));
    let Some(spec) = &mut pod.spec else { return };
    spec.hostname = Some(format!("{job_name}-{index}"));
    for path in iter_field_paths(spec).filter(|path| refers_to(path, COMPLETION_INDEX_ANNOTATION)) {
        *path = Placeholder::Index.field_path();
    }
}

/// Returns whether a path such as `metadata.labels['key']` selects `key`.
fn refers_to(path: &str, key: &str) -> bool {
    path.split('\'').nth(1) == Some(key)
}

/// Iterates over the downward API paths of all variables and volumes.
fn iter_field_paths(spec: &mut PodSpec) -> impl Iterator<Item = &mut String> {
    let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    let variables = containers
        .flat_map(|container| container.env.iter_mut().flatten())
        .filter_map(|variable| variable.value_from.as_mut()?.field_ref.as_mut());
    let files = spec.volumes.iter_mut().flatten().flat_map(|volume| {
        let direct = volume.downward_api.as_mut().and_then(|source| source.items.as_mut());
        let sources = volume.projected.iter_mut().flat_map(|all| all.sources.iter_mut().flatten());
        let projected = sources.filter_map(|source| source.downward_api.as_mut()?.items.as_mut());
        projected.chain(direct).flatten().filter_map(|file| file.field_ref.as_mut())
    });
    variables.chain(files).map(|field| &mut field.field_path)
}
