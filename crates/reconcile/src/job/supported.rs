//! Detects unsupported Job fields, so that the Job is skipped and reported instead of silently
//! misbehaving.

use k8s_openapi::api::batch::v1::JobSpec;

use super::plan::UnsupportedField;

/// Returns one problem for each unsupported field that is set.
pub fn find_unsupported_fields(spec: &JobSpec) -> Vec<UnsupportedField> {
    let mut fields = Vec::new();
    if spec.scheduling.is_some() {
        fields.push("spec.scheduling");
    }
    fields
        .into_iter()
        .map(|field| UnsupportedField {
            field: field.into(),
            message: format!("{field}: this version of the Job controller does not implement it"),
        })
        .collect()
}
