//! Tests for server-owned fields.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::{admission::quota::RELEASED_PODS_ANNOTATION, kinds::by_kind};

fn kind(api_version: &str, name: &str) -> &'static Kind {
    by_kind(api_version, name).unwrap()
}
fn job() -> &'static Kind {
    kind("batch/v1", "Job")
}
fn pod() -> &'static Kind {
    kind("v1", "Pod")
}
fn now() -> Timestamp {
    "2026-11-23T17:00:00.75Z".parse().unwrap()
}

#[test]
fn create_job_sets_labels_selector_and_generation() {
    let mut object = json!({
        "metadata": {
            "name": "pi",
            "uid": "U",
            "creationTimestamp": null,
            "deletionTimestamp": "x",
            "generation": 9,
        },
        "spec": {"template": {"metadata": {"creationTimestamp": null}, "spec": {}}},
        "status": {"succeeded": 5},
    });
    assert_eq!(prepare_create(job(), &mut object, now()), Vec::<String>::new());
    let labels = json!({
        "job-name": "pi",
        "batch.kubernetes.io/job-name": "pi",
        "controller-uid": "U",
        "batch.kubernetes.io/controller-uid": "U",
    });
    assert_eq!(
        object["metadata"],
        json!({
            "name": "pi",
            "uid": "U",
            "creationTimestamp": "2026-11-23T17:00:00Z",
            "generation": 1,
            "labels": labels,
        })
    );
    assert_eq!(object["spec"]["template"]["metadata"]["labels"], labels);
    assert_eq!(
        object["spec"]["selector"],
        json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "U"}})
    );
    assert_eq!(object["status"], json!({}));
}

/// Validation should report the missing required fields, not errors in the generated selector.
#[test]
fn a_job_without_a_spec_gets_an_empty_one() {
    let mut object = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "pi", "namespace": "n", "uid": "U"},
        "spec": null,
    });
    prepare_create(job(), &mut object, now());
    let paths: Vec<String> = crate::validation::validate_create(job(), &object, &[])
        .into_iter()
        .map(|error| error.path)
        .collect();
    assert_eq!(paths, ["spec.template.spec.containers", "spec.template.spec.restartPolicy"]);
}

#[test]
fn selector_generation_keeps_existing_labels() {
    let mut object = json!({
        "metadata": {"name": "pi", "uid": "U"},
        "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"job-name": "mine", "app": "x"}}},
        },
    });
    prepare_create(job(), &mut object, now());
    assert_eq!(object["spec"]["template"]["metadata"]["labels"]["job-name"], "mine");
    assert_eq!(object["spec"]["template"]["metadata"]["labels"]["controller-uid"], "U");
    assert_eq!(
        object["spec"]["selector"]["matchLabels"],
        json!({"a": "b", "batch.kubernetes.io/controller-uid": "U"})
    );

    let mut manual = json!({
        "metadata": {"name": "new", "uid": "V"},
        "spec": {
            "manualSelector": true,
            "selector": {"matchLabels": {"controller-uid": "U"}},
            "template": {"metadata": {"labels": {"controller-uid": "U"}}},
        },
    });
    prepare_create(job(), &mut manual, now());
    assert_eq!(manual["spec"]["selector"], json!({"matchLabels": {"controller-uid": "U"}}));
    assert_eq!(manual["spec"]["template"]["metadata"]["labels"], json!({"controller-uid": "U"}));
}

#[test]
fn warns_if_name_is_not_dns_label() {
    for (name, warned) in [("pi", false), ("pi.v1", true), (&"a".repeat(64), true)] {
        let mut object = json!({"metadata": {"name": name, "uid": "U"}, "spec": {"template": {}}});
        assert_eq!(!prepare_create(job(), &mut object, now()).is_empty(), warned, "{name}");
    }
}

#[test]
fn other_warnings() {
    let variables =
        json!([{"name": "A", "value": "1"}, {"name": "B"}, {"name": "A", "value": "2"}]);
    for (kind, spec, expected) in [
        (
            pod(),
            json!({"containers": [{"env": variables}]}),
            "spec.containers[0].env[2]: hides previous definition of \"A\", which may be dropped \
             when using apply",
        ),
        (
            job(),
            json!({"template": {"spec": {"containers": [{"env": variables}]}}}),
            "spec.template.spec.containers[0].env[2]: hides previous definition of \"A\", which \
             may be dropped when using apply",
        ),
        (
            pod(),
            json!({"terminationGracePeriodSeconds": -1}),
            "spec.terminationGracePeriodSeconds: must be >= 0; \
             negative values are invalid and will be treated as 1",
        ),
        (
            job(),
            json!({"completionMode": "Indexed", "completions": 100_001, "parallelism": 10_001}),
            "spec: In Indexed Jobs with a number of completions higher than 10^5 and a \
             parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes \
             when a big number of indexes fail",
        ),
    ] {
        let mut object = json!({"metadata": {"name": "x", "uid": "U"}, "spec": spec});
        assert_eq!(prepare_create(kind, &mut object, now()), [expected]);
    }
}

#[test]
fn create_pod_sets_status_and_admission_defaults() {
    let mut object = json!({
        "metadata": {"name": "p"},
        "spec": {"containers": [{}]},
        "status": {"phase": "Running"},
    });
    prepare_create(pod(), &mut object, now());
    assert_eq!(object["status"], json!({"phase": "Pending", "qosClass": "BestEffort"}));
    assert_eq!(
        object["spec"],
        json!({
            "containers": [{}],
            "serviceAccountName": "default",
            "serviceAccount": "default",
            "priority": 0,
            "preemptionPolicy": "PreemptLowerPriority",
            "tolerations": [
                {
                    "key": "node.kubernetes.io/not-ready",
                    "operator": "Exists",
                    "effect": "NoExecute",
                    "tolerationSeconds": 300,
                },
                {
                    "key": "node.kubernetes.io/unreachable",
                    "operator": "Exists",
                    "effect": "NoExecute",
                    "tolerationSeconds": 300,
                }
            ],
        })
    );
    assert_eq!(object["metadata"]["generation"], 1);
}

#[test]
fn pod_update_restores_admission_defaults() {
    let mut old = json!({
        "metadata": {"name": "p"},
        "spec": {"containers": [{}], "tolerations": [{"key": "own"}]},
    });
    prepare_create(pod(), &mut old, now());
    old["spec"]["priority"] = json!(7);
    old["spec"]["tolerations"][1]["tolerationSeconds"] = json!(5);
    let mut new = old.clone();
    new["spec"]["tolerations"] = json!([{"key": "own"}]);
    for field in ["priority", "preemptionPolicy"] {
        new["spec"][field] = json!(null);
    }
    prepare_update(pod(), &mut new, &old);
    assert_eq!(new, old);
    new["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    prepare_update(pod(), &mut new, &old);
    assert_eq!(new["spec"]["tolerations"], json!([{"operator": "Exists"}]));
}

#[test]
fn explicit_tolerations_override_defaults() {
    for (tolerations, total) in [
        (json!([{"operator": "Exists"}]), 1),
        (
            json!([{
                "key": "node.kubernetes.io/not-ready",
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": 5,
            }]),
            2,
        ),
        (
            json!([{
                "key": "node.kubernetes.io/not-ready",
                "operator": "Exists",
                "effect": "NoSchedule",
            }]),
            3,
        ),
        (json!([{"key": "x"}]), 3),
    ] {
        let mut object = json!({"metadata": {}, "spec": {"tolerations": tolerations}});
        prepare_create(pod(), &mut object, now());
        assert_eq!(
            object["spec"]["tolerations"].as_array().map(Vec::len),
            Some(total),
            "{tolerations}"
        );
    }
}

#[test]
fn namespaces_become_active_with_the_finalizer() {
    let namespace = kind("v1", "Namespace");
    let mut object = json!({"metadata": {"name": "n"}});
    prepare_create(namespace, &mut object, now());
    assert_eq!(object["spec"], json!({"finalizers": ["kubernetes"]}));
    assert_eq!(object["status"], json!({"phase": "Active"}));
    let mut update = json!({
        "metadata": {"name": "n", "labels": {"a": "b"}},
        "spec": {"finalizers": []},
        "status": {},
    });
    prepare_update(namespace, &mut update, &object);
    assert_eq!((&update["spec"], &update["status"]), (&object["spec"], &object["status"]));
    let mut finalize = json!({"metadata": {"name": "n"}, "spec": {"finalizers": []}});
    prepare_finalize(namespace, &mut finalize, &object);
    assert_eq!(finalize["spec"], json!({}), "an empty list is dropped");
    assert_eq!(finalize["status"], json!({"phase": "Active"}));
}

#[test]
fn updates_keep_server_owned_fields() {
    let old = json!({
        "metadata": {
            "name": "j",
            "namespace": "n",
            "uid": "U",
            "creationTimestamp": "T",
            "generation": 3,
        },
        "spec": {"parallelism": 1},
        "status": {"active": 1},
    });
    for (spec, generation) in [(json!({"parallelism": 1}), 3), (json!({"parallelism": 2}), 4)] {
        let mut new = json!({
            "metadata": {
                "name": "j",
                "namespace": "n",
                "generation": 77,
                "labels": {"a": "b"},
                "managedFields": [],
            },
            "spec": spec,
            "status": {},
        });
        prepare_update(job(), &mut new, &old);
        assert_eq!(
            new["metadata"],
            json!({
                "name": "j",
                "namespace": "n",
                "uid": "U",
                "creationTimestamp": "T",
                "generation": generation,
                "labels": {"a": "b"},
            })
        );
        assert_eq!(new["status"], json!({"active": 1}));
    }
    let template = crate::kinds::by_kind("v1", "PodTemplate").unwrap();
    let old_template = json!({
        "metadata": {"name": "t", "generation": 1},
        "template": {"metadata": {"labels": {"a": "b"}}},
    });
    for (labels, generation) in [(json!({"a": "b"}), 1), (json!({"a": "c"}), 2)] {
        let mut new =
            json!({"metadata": {"name": "t"}, "template": {"metadata": {"labels": labels}}});
        prepare_update(template, &mut new, &old_template);
        assert_eq!(new["metadata"]["generation"], generation);
    }
    // (stored annotations, requested annotations, expected)
    let released = json!({RELEASED_PODS_ANNOTATION: "a,b"});
    for (before, requested, after) in [
        (&released, json!(null), released.clone()),
        (
            &released,
            json!({"own": "x", RELEASED_PODS_ANNOTATION: "c"}),
            json!({"own": "x", RELEASED_PODS_ANNOTATION: "a,b"}),
        ),
        (&json!(null), json!({"own": "x", RELEASED_PODS_ANNOTATION: "c"}), json!({"own": "x"})),
        (&json!(null), json!(null), json!(null)),
    ] {
        let mut new = json!({"metadata": {"name": "q", "annotations": requested}});
        prepare_update(
            kind("v1", "ResourceQuota"),
            &mut new,
            &json!({"metadata": {"name": "q", "annotations": before}}),
        );
        assert_eq!(new["metadata"]["annotations"], after);
    }
    let mut other = json!({"metadata": {"name": "j", "uid": "V"}, "spec": {"parallelism": 1}});
    prepare_update(job(), &mut other, &old);
    assert_eq!(other["metadata"]["uid"], "V", "left for validation to reject");
    let mut times =
        json!({"metadata": {"name": "j", "creationTimestamp": "U", "deletionTimestamp": "U"}});
    prepare_update(job(), &mut times, &old);
    assert_eq!(
        (&times["metadata"]["creationTimestamp"], &times["metadata"]["deletionTimestamp"]),
        (&json!("T"), &json!("U"))
    );
    let deleting = json!({
        "metadata": {"name": "j", "deletionTimestamp": "T", "deletionGracePeriodSeconds": 0},
    });
    let mut cleared = json!({"metadata": {"name": "j"}});
    prepare_update(job(), &mut cleared, &deleting);
    assert!(meta::is_deleting(&cleared));
}

#[test]
fn status_updates_change_status_and_labels_only() {
    let old = json!({
        "metadata": {"name": "j", "uid": "U", "generation": 3, "finalizers": ["a/b"]},
        "spec": {"parallelism": 1},
        "status": {"active": 1},
    });
    let mut new = json!({
        "metadata": {"name": "j", "labels": {"x": "y"}, "finalizers": []},
        "spec": {"parallelism": 9},
        "status": {"active": 2},
    });
    prepare_status_update(job(), &mut new, &old);
    assert_eq!(
        new,
        json!({
            "metadata": {
                "name": "j",
                "labels": {"x": "y"},
                "finalizers": [],
                "uid": "U",
                "generation": 3,
            },
            "spec": {"parallelism": 1},
            "status": {"active": 2},
        })
    );

    let old = json!({
        "metadata": {"name": "p", "ownerReferences": [{"uid": "O"}]},
        "spec": {"nodeName": "n"},
        "status": {"qosClass": "BestEffort"},
    });
    let mut new = json!({"metadata": {"name": "p"}, "spec": {}, "status": {"phase": "Running"}});
    prepare_status_update(pod(), &mut new, &old);
    assert_eq!(
        new,
        json!({
            "metadata": {"name": "p", "ownerReferences": [{"uid": "O"}]},
            "spec": {"nodeName": "n"},
            "status": {"phase": "Running", "qosClass": "BestEffort"},
        })
    );
}

#[test]
fn fills_fields_upstream_always_serializes() {
    let mut new = json!({
        "metadata": {"name": "p"},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    });
    prepare_status_update(pod(), &mut new, &json!({"metadata": {"name": "p"}}));
    assert_eq!(
        new["status"]["conditions"],
        json!([{"type": "Ready", "status": "True", "lastProbeTime": null}])
    );

    let mut event = json!({
        "metadata": {"name": "e"},
        "source": {"component": "c"},
        "lastTimestamp": "2023-01-01T00:00:00Z",
    });
    prepare_create(kind("v1", "Event"), &mut event, now());
    event["metadata"].take();
    assert_eq!(
        event,
        json!({
            "metadata": null,
            "source": {"component": "c"},
            "firstTimestamp": null,
            "lastTimestamp": "2023-01-01T00:00:00Z",
            "eventTime": null,
            "reportingComponent": "",
            "reportingInstance": "",
        })
    );
}
