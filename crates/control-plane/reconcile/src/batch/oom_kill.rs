//! Decides from a Pod alone whether it is retried with more memory (see [`super::oom`]).

use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use piecework_api::quantity::Quantity;

use crate::job::pods;

/// Pod annotation: the limit after an OOM kill for each container that can still grow, such as
/// `main=128Mi,setup=1Gi`.
pub const NEXT_LIMITS: &str = "piecework.dev/oom-next-memory";

/// Returns whether the Pod failed with an OOM kill and its replacement gets more memory.
pub fn is_retried(spec: &JobSpec, pod: &Pod) -> bool {
    iter_raises(spec, pod).next().is_some()
}

/// Returns the name and next limit, in bytes, of each OOM-killed container that can grow.
pub(crate) fn iter_raises<'a>(
    spec: &JobSpec,
    pod: &'a Pod,
) -> impl Iterator<Item = (&'a str, i64)> + use<'a> {
    // An annotation from the template would never run out, and cause retries in a tight loop.
    let mut template = spec.template.metadata.iter().flat_map(|meta| &meta.annotations);
    let next =
        pod.metadata.annotations.as_ref().and_then(|all| all.get(NEXT_LIMITS)).filter(|_| {
            pods::phase(pod) == "Failed" && !template.any(|all| all.contains_key(NEXT_LIMITS))
        });
    let limits = next.into_iter().flat_map(|text| text.split(',')).filter_map(parse_limit);
    limits.filter(|(container, _)| was_oom_killed(pod, container))
}

fn was_oom_killed(pod: &Pod, container: &str) -> bool {
    pods::iter_container_statuses(pod)
        .filter(|status| status.name == container)
        .filter_map(|status| status.state.as_ref()?.terminated.as_ref()?.reason.as_deref())
        .any(|reason| reason == "OOMKilled")
}

/// Parses `CONTAINER=QUANTITY`.
pub(crate) fn parse_limit(text: &str) -> Option<(&str, i64)> {
    let (container, amount) = text.split_once('=')?;
    Some((container, Quantity::parse(amount).ok()?.value()))
}
