//! Plans the cleanup of a deleted CustomResourceDefinition (spec/custom-resources.md 7).
//!
//! The definition outlives its objects, so that their finalizers can still be removed.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    apiextensions_apiserver::pkg::apis::apiextensions::v1::{
        CustomResourceDefinition, CustomResourceDefinitionCondition,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_api::custom::CLEANUP_FINALIZER;

use crate::ownership::{ObjectRef, has_finalizer};

/// How long an emptied definition waits for the dependents of its objects to be collected.
pub const DEPENDENTS_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The next step of a cleanup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CleanupStep {
    /// Serves the version at this index of `spec.versions`. Through the storage version, objects
    /// are within reach even if no other is served or the conversion webhook is gone.
    ServeVersion(usize),
    DeleteObjects(Vec<ObjectRef>),
    WaitForFinalizers,
    /// Without the definition, the garbage collector could not confirm that an owner is absent.
    WaitForDependents,
    RemoveFinalizer,
}

/// Returns `true` if the definition was deleted and awaits its cleanup.
pub fn needs_cleanup(definition: &CustomResourceDefinition) -> bool {
    definition.metadata.deletion_timestamp.is_some()
        && has_finalizer(&definition.metadata, CLEANUP_FINALIZER)
}

/// Returns `true` if the definition is established.
pub fn can_have_objects(definition: &CustomResourceDefinition) -> bool {
    list_conditions(definition)
        .iter()
        .any(|condition| condition.type_ == "Established" && condition.status == "True")
}

/// Returns the index of the storage version if it has to be served before objects can be listed.
pub fn find_unserved_storage(definition: &CustomResourceDefinition) -> Option<usize> {
    let mut versions = definition.spec.versions.iter();
    versions
        .position(|version| version.storage && !version.served)
        .filter(|_| can_have_objects(definition))
}

/// Returns the next step for a definition that [`needs_cleanup`].
///
/// `objects` must have been listed after its deletion. `dependents_since` is when the wait for
/// dependents began, or `None` if none remain.
pub fn reconcile(
    definition: &CustomResourceDefinition,
    objects: &[ObjectMeta],
    dependents_since: Option<Timestamp>,
    now: Timestamp,
) -> CleanupStep {
    let live = objects.iter().filter(|object| object.deletion_timestamp.is_none());
    let live: Vec<ObjectRef> = live.map(ObjectRef::from_meta).collect();
    if let Some(index) = find_unserved_storage(definition) {
        CleanupStep::ServeVersion(index)
    } else if !live.is_empty() {
        CleanupStep::DeleteObjects(live)
    } else if !objects.is_empty() {
        CleanupStep::WaitForFinalizers
    } else if dependents_since.is_some_and(|since| now.duration_since(since) < DEPENDENTS_TIMEOUT) {
        CleanupStep::WaitForDependents
    } else {
        CleanupStep::RemoveFinalizer
    }
}

/// Returns the conditions of an unfinished cleanup, or `None` if they are up to date.
pub fn compute_conditions(
    definition: &CustomResourceDefinition,
    error: Option<&str>,
) -> Option<Vec<CustomResourceDefinitionCondition>> {
    let (reason, message) = match error {
        Some(error) => ("InstanceDeletionFailed", format!("could not issue all deletes: {error}")),
        None => ("InstanceDeletionInProgress", "CustomResource deletion is in progress".to_owned()),
    };
    let mut conditions = list_conditions(definition).to_vec();
    let terminating = conditions.iter_mut().find(|condition| condition.type_ == "Terminating")?;
    // An error's text can differ each time, and each write would trigger the next attempt.
    if terminating.reason.as_deref() == Some(reason) {
        return None;
    }
    terminating.reason = Some(reason.to_owned());
    terminating.message = Some(message);
    Some(conditions)
}

fn list_conditions(definition: &CustomResourceDefinition) -> &[CustomResourceDefinitionCondition] {
    definition.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use serde_json::json;

    use super::{CleanupStep::*, *};

    const START: Timestamp = Timestamp::UNIX_EPOCH;

    fn build_definition(established: &str, served: bool) -> CustomResourceDefinition {
        piecework_codec::from_value(json!({
            "spec": {"versions": [{}, {"storage": true, "served": served}]},
            "status": {
                "conditions": [
                    {"type": "Established", "status": established},
                    {"type": "Terminating", "status": "True"},
                ],
            },
        }))
        .unwrap()
    }

    #[test]
    fn waits_for_objects_and_then_briefly_for_dependents() {
        let live = ObjectMeta { name: Some("live".into()), ..ObjectMeta::default() };
        let held = ObjectMeta { deletion_timestamp: Some(Time(START)), ..ObjectMeta::default() };
        let delete = DeleteObjects(vec![ObjectRef::from_meta(&live)]);
        for (objects, since, second, expected) in [
            (vec![held.clone(), live], None, 0, delete),
            (vec![held], Some(START), 600, WaitForFinalizers),
            (vec![], Some(START), 59, WaitForDependents),
            (vec![], Some(START), 60, RemoveFinalizer),
            (vec![], None, 0, RemoveFinalizer),
        ] {
            let now = Timestamp::from_second(second).unwrap();
            assert_eq!(reconcile(&build_definition("True", true), &objects, since, now), expected);
        }
    }

    #[test]
    fn serves_the_storage_version_only_if_established() {
        for (established, expected) in [("True", ServeVersion(1)), ("False", RemoveFinalizer)] {
            assert_eq!(
                reconcile(&build_definition(established, false), &[], None, START),
                expected
            );
        }
    }

    #[test]
    fn reports_a_lasting_failure_once() {
        let mut definition = build_definition("True", true);
        let conditions = compute_conditions(&definition, Some("first")).unwrap();
        assert_eq!(conditions[1].reason.as_deref(), Some("InstanceDeletionFailed"));
        definition.status.as_mut().unwrap().conditions = Some(conditions);
        assert_eq!(compute_conditions(&definition, Some("second")), None);
        assert!(compute_conditions(&definition, None).is_some());
    }
}
