use std::time::Duration;

use piecework_json::{Value, json};

use super::*;
use crate::{
    extensions::validate_job,
    items::{PathPart, Placeholder},
};

#[test]
fn parses_sizes() {
    for text in ["auto", "1", "10000"] {
        assert_eq!(text.parse::<BatchSize>().unwrap().to_string(), text);
    }
    for text in ["", "0", "-1", "10001", "Auto"] {
        assert_eq!(text.parse::<BatchSize>(), Err(BatchSizeError), "{text}");
    }
}

#[test]
fn assignments_round_trip_through_a_pod() {
    let assignment = Assignment {
        indexes: "3,7,8".parse().unwrap(),
        inputs: Some("a/b.c\nd\r\n\n".into()),
        timeout: Some(Duration::from_secs(5)),
        max_fails: "2".parse().ok(),
        time_slice: Some(Duration::from_millis(250)),
    };
    let mut pod = Pod::default();
    assert_eq!(Assignment::from_pod(&pod), Ok(None));
    assignment.clone().annotate(&mut pod);
    assert_eq!(Assignment::from_pod(&pod), Ok(Some(assignment.clone())));
    let resolve = |path: &str| -> Vec<String> {
        let placeholder = Placeholder::from_field_path(path);
        assignment
            .items()
            .filter_map(|item| placeholder?.evaluate(item.index, item.input))
            .collect()
    };
    assert_eq!(resolve(&Placeholder::Line(PathPart::Stem).field_path()), ["b", "d\r", ""]);
    let label = "metadata.labels['batch.kubernetes.io/job-completion-index']";
    assert_eq!(resolve(label), ["3", "7", "8"]);
    assert!(resolve("metadata.name").is_empty());
    for (name, value, error) in [
        (BATCH_INDEXES_ANNOTATION, "0-10000", AssignmentError::Indexes),
        (BATCH_INPUTS_ANNOTATION, "a\n", AssignmentError::Inputs),
        (ITEM_TIMEOUT_ANNOTATION, "0", AssignmentError::Timeout),
        (BATCH_MAX_FAILS_ANNOTATION, "0", AssignmentError::MaxFails),
        (BATCH_SLICE_ANNOTATION, "1s", AssignmentError::TimeSlice),
    ] {
        let mut pod = pod.clone();
        pod.metadata.annotations.as_mut().unwrap().insert(name.into(), value.into());
        assert_eq!(Assignment::from_pod(&pod), Err(error));
    }
}

#[test]
fn progress_round_trips_and_names_the_interrupted_item() {
    for (text, interrupted) in [
        ("elapsedMs=0", "2"),
        ("succeeded=2-5 failed=6 released=8 running=7 elapsedMs=9", "7"),
        ("succeeded=3 running=2,4-6 elapsedMs=9", "2,4-6"),
        ("failed=2 elapsedMs=1", ""),
    ] {
        let progress = Progress::parse(text).unwrap();
        assert_eq!(progress.to_string(), text);
        assert_eq!(progress.find_interrupted(&"2-9".parse().unwrap()).to_string(), interrupted);
    }
    assert_eq!(Progress::parse("succeeded=0-2000000000"), None);
}

#[test]
fn a_report_from_cut_journals_takes_nothing_back() {
    let known = Progress::parse("succeeded=0,1 failed=2 released=9 running=3,4 elapsedMs=7");
    let later = Progress::parse("succeeded=4-6 failed=1 running=0,7 elapsedMs=5");
    assert_eq!(
        known.unwrap().merge(&later.unwrap()).to_string(),
        "succeeded=0,1,4-6 failed=2 released=9 running=3,7 elapsedMs=7"
    );
}

fn find_invalid_fields(spec: Value) -> Vec<String> {
    let job = json!({"metadata": {"annotations": {"piecework.dev/batch": "auto"}}, "spec": spec});
    let errors = validate_job(&job, None);
    errors.iter().map(|error| error.path.replace("spec.template.spec.", "")).collect()
}

#[test]
fn rejects_conflicts_by_name() {
    let input = json!({"fieldRef": {"fieldPath": Placeholder::INPUT.field_path()}});
    let pod = json!({
        "restartPolicy": "OnFailure",
        "subdomain": "workers",
        "initContainers": [
            {"command": ["true"]},
            {"command": ["sh", "-c", "echo $JOB_COMPLETION_INDEX"]},
        ],
        "volumes": [{"emptyDir": {}}, {"downwardAPI": {"items": [input.clone()]}}],
        "containers": [{
            "stdin": true,
            "env": [{"name": "A", "valueFrom": input}, {"name": "B", "value": "x$(A)"}],
            "volumeMounts": [{"subPathExpr": "$(C)"}, {"subPathExpr": "$(B)"}],
        }, {}],
    });
    let spec = json!({
        "podFailurePolicy": {},
        "scheduling": {"schedulingPolicy": {"gang": {}}},
        "template": {"spec": pod},
    });
    let expected = [
        "spec.completionMode",
        "spec.podFailurePolicy",
        "spec.scheduling.schedulingPolicy.gang",
        "restartPolicy",
        "subdomain",
        "containers[1]",
        "containers[0].stdin",
        "initContainers[1]",
        "volumes[1]",
        "containers[0].volumeMounts[1].subPathExpr",
    ];
    assert_eq!(find_invalid_fields(spec), expected);
    assert!(find_invalid_fields(json!({"completionMode": "Indexed"})).is_empty());
}
