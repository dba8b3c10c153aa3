//! Explains why objects of a kind or API version cannot be created.

use super::{by_kind, create_only_kinds, served_kinds};

/// Returns why piecework cannot create such an object, or `None` if it can.
pub fn explain_unsupported(api_version: &str, kind: &str) -> Option<String> {
    let (reason, similar) = diagnose_unsupported(api_version, kind)?;
    Some(reason + &similar.map(|kind| format!("; did you mean {kind}?")).unwrap_or_default())
}

/// Like [`explain_unsupported`], but returns the reason apart from the kind that was likely meant.
pub fn diagnose_unsupported(
    api_version: &str,
    kind: &str,
) -> Option<(String, Option<&'static str>)> {
    let is_create_only =
        create_only_kinds().iter().any(|row| row.kind == kind && row.has_api_version(api_version));
    if is_create_only || by_kind(api_version, kind).is_some() {
        return None;
    }
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    // The group of a custom resource always contains a dot.
    if group.contains('.') && !served_kinds().any(|row| row.group == group) {
        let reason = format!(
            "{kind} ({api_version}) is a custom resource, and no CustomResourceDefinition for it \
             is installed"
        );
        return Some((reason, None));
    }
    if let Some(reason) = explain_out_of_scope(kind) {
        return Some((reason.to_owned(), None));
    }
    if let Some(row) = served_kinds().find(|row| row.kind == kind) {
        let current = row.api_version();
        let reason = format!("{kind} is not served in {api_version}; use apiVersion {current}");
        return Some((reason, None));
    }
    let lowercase = kind.to_lowercase();
    let similar = served_kinds()
        .find(|row| strsim::damerau_levenshtein(&row.singular, &lowercase) <= 1)
        .map(|row| &*row.kind);
    Some((format!("piecework has no kind {kind} in {api_version}"), similar))
}

/// Returns the reason for a built-in kind that is unsupported in every version.
fn explain_out_of_scope(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "DaemonSet" => {
            "DaemonSets are out of scope for piecework; use a Deployment or a service on each host"
        }
        "MutatingAdmissionPolicy"
        | "MutatingAdmissionPolicyBinding"
        | "ValidatingAdmissionPolicy"
        | "ValidatingAdmissionPolicyBinding" => "admission policies are out of scope for piecework",
        "FlowSchema" | "PriorityLevelConfiguration" => {
            "API Priority and Fairness settings are out of scope for piecework"
        }
        "DeviceClass" | "ResourceClaim" | "ResourceClaimTemplate" | "ResourceSlice" => {
            "piecework does not allocate devices by claims"
        }
        "CSIDriver"
        | "CSINode"
        | "CSIStorageCapacity"
        | "VolumeAttachment"
        | "VolumeAttributesClass" => "CSI drivers are out of scope for piecework",
        "PodSecurityPolicy" => {
            "PodSecurityPolicy was removed in Kubernetes 1.25; label the namespace with \
             pod-security.kubernetes.io/enforce instead"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_empty_kinds_are_out_of_scope() {
        for row in served_kinds() {
            assert_eq!(explain_out_of_scope(&row.kind).is_some(), row.is_always_empty(), "{row:?}");
            let explanation = explain_unsupported(&row.api_version(), &row.kind);
            assert_eq!(explanation.as_deref(), explain_out_of_scope(&row.kind));
        }
    }

    #[test]
    fn explains_kinds_that_are_not_served() {
        for (api_version, kind, expected) in [
            ("batch/v1beta1", "CronJob", "use apiVersion batch/v1"),
            ("extensions/v1beta1", "Ingress", "use apiVersion networking.k8s.io/v1"),
            ("autoscaling/v2beta2", "HorizontalPodAutoscaler", "use apiVersion autoscaling/v2"),
            ("extensions/v1beta1", "DaemonSet", "out of scope"),
            ("resource.k8s.io/v1beta1", "ResourceClaim", "does not allocate devices by claims"),
            ("batch.volcano.sh/v1alpha1", "Job", "is a custom resource"),
            ("gateway.networking.k8s.io/v1", "HTTPRoute", "is a custom resource"),
            ("batch/v1", "Cronjob", "did you mean CronJob?"),
        ] {
            let explanation = explain_unsupported(api_version, kind).unwrap_or_default();
            assert!(explanation.contains(expected), "{kind}: {explanation}");
        }
    }
}
