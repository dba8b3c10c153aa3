//! Property tests for server-side apply.
#![allow(clippy::unwrap_used)]

use piecework_api::kinds;
use piecework_json::{Map, Value, json};
use proptest::prelude::*;

use super::*;

/// Generates Pods with maps, sets, associative lists and atomic fields. Few names are used, so that
/// managers overlap.
fn configuration() -> impl Strategy<Value = Value> {
    let word = || prop::sample::select(vec!["a", "b", "c"]);
    let map = move || prop::collection::btree_map(word(), word(), 0..3);
    let finalizers = prop::collection::btree_set(word(), 0..3);
    let env = prop::collection::btree_map(word(), word(), 0..3);
    // At least one container: an empty list has no owner and would never be pruned.
    let containers = prop::collection::btree_map(
        word(),
        (env, prop::option::of(word()), prop::option::of(word())),
        1..3,
    );
    (map(), finalizers, containers, map(), prop::option::of(word())).prop_map(
        |(labels, finalizers, containers, selector, policy)| {
            let containers: Vec<Value> = containers
                .into_iter()
                .map(|(name, (env, image, argument))| {
                    let env: Vec<Value> = env
                        .into_iter()
                        .map(|(name, value)| json!({"name": name, "value": value}))
                        .collect();
                    let mut container = json!({"name": name});
                    if !env.is_empty() {
                        container["env"] = Value::Array(env);
                    }
                    if let Some(image) = image {
                        container["image"] = json!(image);
                    }
                    if let Some(argument) = argument {
                        container["args"] = json!([argument]);
                    }
                    container
                })
                .collect();
            let mut object = json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": "x"},
                "spec": {"containers": containers},
            });
            for (field, value) in [("labels", json!(labels)), ("finalizers", json!(finalizers))] {
                if value != json!({}) && value != json!([]) {
                    object["metadata"][field] = value;
                }
            }
            if !selector.is_empty() {
                object["spec"]["nodeSelector"] = json!(selector);
            }
            if let Some(policy) = policy {
                object["spec"]["dnsPolicy"] = json!(policy);
            }
            object
        },
    )
}

fn pod() -> &'static Kind {
    kinds::by_kind("v1", "Pod").unwrap()
}

fn try_apply(live: Option<&Value>, manager: &str, config: &Value, force: bool) -> Option<Value> {
    let author = Author { manager, subresource: "", time: "2026-11-25T09:00:00Z" };
    let applied = apply(pod(), live, config, &author, force).ok()?;
    let mut new = applied.object.clone();
    applied.write_managed_fields(&mut new, live, &author);
    Some(new)
}

/// Sorts all lists, because the relative order of different managers' items is unspecified.
fn sort_lists(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            Value::Object(map.iter().map(|(k, v)| (k.clone(), sort_lists(v))).collect::<Map>())
        }
        Value::Array(list) => {
            let mut list: Vec<Value> = list.iter().map(sort_lists).collect();
            list.sort_by_key(Value::to_string);
            Value::Array(list)
        }
        scalar => scalar.clone(),
    }
}

fn contains(live: &Value, config: &Value) -> bool {
    let shape = root_shape(pod()).unwrap();
    sort_lists(&merge::merge(Some(live), config, shape)) == sort_lists(live)
}

proptest! {
    #[test]
    fn apply_is_idempotent(first in configuration(), second in configuration()) {
        let live = try_apply(None, "a", &first, false).unwrap();
        let live = try_apply(Some(&live), "b", &second, true).unwrap();
        let reapplied = try_apply(Some(&live), "b", &second, false).unwrap();
        prop_assert_eq!(&reapplied, &live);
        prop_assert!(contains(&live, &second), "everything that was applied is there");
    }

    #[test]
    fn non_conflicting_applies_commute(
        base in configuration(),
        one in configuration(),
        two in configuration()
    ) {
        let base = try_apply(None, "base", &base, false).unwrap();
        let one_two = try_apply(Some(&base), "one", &one, false)
            .and_then(|live| try_apply(Some(&live), "two", &two, false));
        let two_one = try_apply(Some(&base), "two", &two, false)
            .and_then(|live| try_apply(Some(&live), "one", &one, false));
        match (one_two, two_one) {
            (Some(one_two), Some(two_one)) => {
                prop_assert_eq!(sort_lists(&one_two), sort_lists(&two_one))
            }
            (None, None) => {}
            (one_two, two_one) => {
                prop_assert!(false, "a conflict in one order only: {one_two:?} {two_one:?}")
            }
        }
    }

    #[test]
    fn empty_apply_keeps_other_managers_fields(
        first in configuration(),
        second in configuration()
    ) {
        let alone = try_apply(None, "a", &first, false).unwrap();
        let both = try_apply(Some(&alone), "b", &second, true).unwrap();
        let empty_config = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}});
        let remaining = try_apply(Some(&both), "a", &empty_config, false).unwrap();
        prop_assert!(contains(&remaining, &second), "{remaining}");
        let managers = entries::from_object(&remaining);
        prop_assert!(managers.iter().all(|entry| entry.manager == "b"));
        // Removing the last owner prunes everything.
        let pruned = try_apply(Some(&remaining), "b", &empty_config, false).unwrap();
        prop_assert!(
            pruned.get("spec").is_none() && pruned["metadata"].get("labels").is_none(),
            "{pruned}"
        );
    }

    #[test]
    fn updater_solely_owns_changed_fields(first in configuration(), second in configuration()) {
        let live = try_apply(None, "a", &first, false).unwrap();
        let mut new = second;
        let author = Author { manager: "b", subresource: "", time: "2026-11-25T09:00:00Z" };
        record_update(pod(), &mut new, &live, None, &author);
        let shape = root_shape(pod()).unwrap();
        let mut changed = compare(&live, &new, shape);
        for set in [&mut changed.added, &mut changed.modified, &mut changed.removed] {
            strip_unowned(pod(), set, "");
        }
        for entry in entries::from_object(&new) {
            if entry.manager == "b" {
                prop_assert!(fields_v1::covers(&entry.fields, &changed.changed()));
            } else {
                prop_assert!(!fields_v1::touches(&entry.fields, &changed.changed()));
            }
            prop_assert!(!fields_v1::touches(&entry.fields, &changed.removed));
        }
    }
}
