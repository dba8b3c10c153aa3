//! Builds Pods from a template, and identifies templates by a hash.

use k8s_openapi::{
    Metadata,
    api::core::v1::{Pod, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_codec::Codec;
use ring::digest::{SHA256, digest};

use crate::{job::template::format_generate_name, ownership};

/// Characters in a template hash.
const HASH_LENGTH: usize = 10;
/// The characters of generated names. Without vowels, a hash cannot spell a word.
const HASH_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Builds a Pod that `owner` controls, with the `generateName` `<owner>-` and no name.
pub fn build_pod<K: Metadata<Ty = ObjectMeta>>(owner: &K, template: &PodTemplateSpec) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    let name = owner.metadata().name.as_deref().unwrap_or_default();
    let metadata = ObjectMeta {
        namespace: owner.metadata().namespace.clone(),
        generate_name: Some(format_generate_name(name)),
        labels: meta.labels,
        annotations: meta.annotations,
        finalizers: meta.finalizers,
        owner_references: Some(vec![ownership::build_controller_reference(owner)]),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: template.spec.clone(), status: None }
}

/// Returns ten characters for use in names and labels, which change with `collision_count`.
///
/// The hash may differ between versions, so compare templates to decide whether they are equal.
pub fn compute_template_hash(template: &PodTemplateSpec, collision_count: Option<i32>) -> String {
    let mut bytes = template.to_json().unwrap_or_default();
    bytes.extend(collision_count.unwrap_or(0).to_le_bytes());
    digest(&SHA256, &bytes)
        .as_ref()
        .iter()
        .take(HASH_LENGTH)
        .map(|byte| char::from(HASH_ALPHABET[usize::from(*byte) % HASH_ALPHABET.len()]))
        .collect()
}
