//! Dynamic access to all served kinds, derived from `piecework_api::kinds`.

use kube::core::{ApiResource, DynamicObject, PartialObjectMeta};
use piecework_api::kinds::{self, Kind};

/// Events are numerous, expire on their own and ignore propagation policies.
const UNWATCHED_KINDS: &[(&str, &str)] = &[("", "Event"), ("events.k8s.io", "Event")];

/// The metadata of an object of any kind.
pub type OnlyMetadata = PartialObjectMeta<DynamicObject>;

/// Converts a kind for use with the dynamic API.
pub fn resource(kind: &Kind) -> ApiResource {
    ApiResource {
        group: kind.group.to_string(),
        version: kind.version.to_string(),
        api_version: kind.api_version(),
        kind: kind.kind.to_string(),
        plural: kind.plural.to_string(),
    }
}

/// Returns the kinds that the garbage collector watches.
pub fn watched_kinds() -> impl Iterator<Item = &'static Kind> {
    kinds::preferred_kinds().filter(|kind| !UNWATCHED_KINDS.contains(&(&*kind.group, &*kind.kind)))
}

/// Returns the namespaced kinds in deletion order: Pods first because they use the others, then
/// owners before dependents, and Events last.
pub fn namespaced_kinds() -> Vec<&'static Kind> {
    let rank = |kind: &Kind| match (&*kind.group, &*kind.kind) {
        ("", "Pod") => 0,
        ("batch", "CronJob") => 1,
        ("batch", "Job") => 2,
        // An alias of core Events.
        ("events.k8s.io", _) => 5,
        (_, "Event") => 4,
        _ => 3,
    };
    let mut kinds: Vec<&Kind> =
        kinds::preferred_kinds().filter(|kind| kind.is_namespaced() && rank(kind) < 5).collect();
    kinds.sort_by_key(|kind| rank(kind));
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_deleted_first_and_events_last() {
        let contents: Vec<_> = namespaced_kinds().iter().map(|kind| &*kind.kind).collect();
        assert_eq!(&contents[..3], ["Pod", "CronJob", "Job"]);
        assert_eq!(contents.last(), Some(&"Event"));
        assert_eq!(contents.iter().filter(|kind| **kind == "Event").count(), 1);
    }
}
