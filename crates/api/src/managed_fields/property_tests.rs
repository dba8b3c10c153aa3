//! Laws of server-side apply over arbitrary configurations.
#![allow(clippy::unwrap_used)]

use piecework_json::{Map, Value, json};
use proptest::prelude::*;

use super::*;
use crate::kinds;

/// Pods with maps, sets, list maps and atomic parts, over a few names so that managers meet.
fn configuration() -> impl Strategy<Value = Value> {
    let word = || prop::sample::select(vec!["a", "b", "c"]);
    let map = move || prop::collection::btree_map(word(), word(), 0..3);
    let finalizers = prop::collection::btree_set(word(), 0..3);
    let env = prop::collection::btree_map(word(), word(), 0..3);
    // At least one: nobody owns a list without items, so nobody could take it away.
    let containers = prop::collection::btree_map(word(), (env, prop::option::of(word()), prop::option::of(word())), 1..3);
    (map(), finalizers, containers, map(), prop::option::of(word())).prop_map(|(labels, finalizers, containers, selector, policy)| {
        let containers: Vec<Value> = containers
            .into_iter()
            .map(|(name, (env, image, argument))| {
                let env: Vec<Value> = env.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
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
        let mut object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": {"containers": containers}});
        for (place, value) in [("labels", json!(labels)), ("finalizers", json!(finalizers))] {
            if value != json!({}) && value != json!([]) {
                object["metadata"][place] = value;
            }
        }
        if !selector.is_empty() {
            object["spec"]["nodeSelector"] = json!(selector);
        }
        if let Some(policy) = policy {
            object["spec"]["dnsPolicy"] = json!(policy);
        }
        object
    })
}

fn pod() -> &'static Kind {
    kinds::by_kind("v1", "Pod").unwrap()
}

fn step(live: Option<&Value>, manager: &str, config: &Value, force: bool) -> Option<Value> {
    let author = Author { manager, subresource: "", time: "2026-11-25T09:00:00Z" };
    let applied = apply(pod(), live, config, &author, force).ok()?;
    let mut new = applied.object.clone();
    applied.settle(&mut new, live, &author);
    Some(new)
}

/// Equal but for the order of items in lists that are maps or sets: two managers' items have no order of their own.
fn unordered(value: &Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(map.iter().map(|(k, v)| (k.clone(), unordered(v))).collect::<Map>()),
        Value::Array(list) => {
            let mut list: Vec<Value> = list.iter().map(unordered).collect();
            list.sort_by_key(Value::to_string);
            Value::Array(list)
        }
        scalar => scalar.clone(),
    }
}

fn contains(live: &Value, config: &Value) -> bool {
    let shape = root(pod()).unwrap();
    unordered(&merge::merge(Some(live), config, shape)) == unordered(live)
}

proptest! {
    #[test]
    fn applying_twice_is_applying_once(first in configuration(), second in configuration()) {
        let live = step(None, "a", &first, false).unwrap();
        let live = step(Some(&live), "b", &second, true).unwrap();
        let again = step(Some(&live), "b", &second, false).unwrap();
        prop_assert_eq!(&again, &live);
        prop_assert!(contains(&live, &second), "everything that was applied is there");
    }

    #[test]
    fn the_order_of_managers_without_conflict_does_not_matter(base in configuration(), one in configuration(), two in configuration()) {
        let base = step(None, "base", &base, false).unwrap();
        let one_two = step(Some(&base), "one", &one, false).and_then(|live| step(Some(&live), "two", &two, false));
        let two_one = step(Some(&base), "two", &two, false).and_then(|live| step(Some(&live), "one", &one, false));
        match (one_two, two_one) {
            (Some(one_two), Some(two_one)) => prop_assert_eq!(unordered(&one_two), unordered(&two_one)),
            (None, None) => {}
            (one_two, two_one) => prop_assert!(false, "a conflict in one order only: {one_two:?} {two_one:?}"),
        }
    }

    #[test]
    fn who_applies_nothing_any_more_leaves_what_others_applied(first in configuration(), second in configuration()) {
        let alone = step(None, "a", &first, false).unwrap();
        let both = step(Some(&alone), "b", &second, true).unwrap();
        let nothing = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}});
        let left = step(Some(&both), "a", &nothing, false).unwrap();
        prop_assert!(contains(&left, &second), "{left}");
        let managers = entries::stored(&left);
        prop_assert!(managers.iter().all(|entry| entry.manager == "b"));
        // And with the last owner everything goes.
        let gone = step(Some(&left), "b", &nothing, false).unwrap();
        prop_assert!(gone.get("spec").is_none() && gone["metadata"].get("labels").is_none(), "{gone}");
    }

    #[test]
    fn after_any_update_every_changed_leaf_has_the_writer_as_its_only_owner(first in configuration(), second in configuration()) {
        let live = step(None, "a", &first, false).unwrap();
        let mut new = second;
        let author = Author { manager: "b", subresource: "", time: "2026-11-25T09:00:00Z" };
        update(pod(), &mut new, &live, None, &author);
        let shape = root(pod()).unwrap();
        let mut changed = compare(&live, &new, shape);
        for set in [&mut changed.added, &mut changed.modified, &mut changed.removed] {
            strip(pod(), set, "");
        }
        for entry in entries::stored(&new) {
            if entry.manager == "b" {
                prop_assert!(fields_v1::covers(&entry.fields, &changed.changed()));
            } else {
                prop_assert!(!fields_v1::touches(&entry.fields, &changed.changed()));
            }
            prop_assert!(!fields_v1::touches(&entry.fields, &changed.removed));
        }
    }
}
