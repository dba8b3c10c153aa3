//! Job manifests for the crash workload.
//!
//! Containers record every start and exit in evidence files and print predictable logs. In every
//! Job, a lost container only causes a retry.

use std::path::Path;

use k8s_openapi::api::batch::v1::Job;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value, json};

use crate::{audit::CONTROLLER_UID, batches};

/// The kind of Job to generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobShape {
    /// Four successes, two at a time.
    Plain,
    /// Four indexes, the last of which always fails.
    Indexed,
    /// The first Pod fails and is replaced.
    Retried,
    /// The container fails once and is restarted in place.
    Restarted,
    /// Runs until it is suspended or deleted.
    Endless,
    /// Five items in batches of three. One fails once, and one always.
    Batched,
    /// The same items as a command, with or without batches. A lost container uses no retry.
    Command,
}

const SHAPES: [JobShape; 7] = [
    JobShape::Plain,
    JobShape::Indexed,
    JobShape::Retried,
    JobShape::Restarted,
    JobShape::Endless,
    JobShape::Batched,
    JobShape::Command,
];

/// Appends a line to a per-Pod file on every start and exit. `first` succeeds exactly once per
/// argument, across containers and crashes.
const SCRIPT: &str = r#"
mkdir -p /evidence/$SHAPE-$JOB; cd /evidence/$SHAPE-$JOB
echo start >> $POD.starts
first() { mkdir $1.first 2> /dev/null; }
code=0
case $SHAPE in
  Indexed) [ $JOB_COMPLETION_INDEX != 3 ] || code=1 ;;
  Retried) ! first job || code=1 ;;
  Restarted) ! first $POD || code=1 ;;
  Endless) trap 'exit 0' TERM; sleep 100000 & wait ;;
esac
i=0
while [ $i -lt $LINES ]; do
  [ $i != $((LINES / 2)) ] || sleep $PAUSE
  echo line $i; i=$((i + 1))
done
echo $code >> $POD.ends
exit $code
"#;

/// Returns the log of a container that ran to completion.
pub fn expected_log(lines: usize) -> String {
    (0..lines).map(|number| format!("line {number}\n")).collect()
}

/// Picks a Job shape uniformly at random.
pub fn choose_shape(random: &mut StdRng) -> JobShape {
    *SHAPES.choose(random).unwrap_or(&JobShape::Plain)
}

/// Generates a Job of the given shape with a random log length and pause. Its containers write to
/// the host directory `evidence`.
///
/// # Errors
///
/// Fails if the manifest does not deserialize as a Job.
pub fn generate_job(
    name: &str,
    shape: JobShape,
    evidence: &Path,
    random: &mut StdRng,
) -> Result<Job, serde_json::Error> {
    let lines = *[1usize, 50, 1500].choose(random).unwrap_or(&1);
    // Pauses keep some containers running when a process is killed.
    let pause = *["0", "0.1", "1"].choose(random).unwrap_or(&"0");
    // Lost containers also count against the backoff limit.
    let mut spec = match shape {
        JobShape::Plain => json!({"completions": 4, "parallelism": 2, "backoffLimit": 1000}),
        JobShape::Indexed => {
            json!({
                "completions": 4,
                "parallelism": 4,
                "completionMode": "Indexed",
                "backoffLimitPerIndex": 1,
            })
        }
        JobShape::Batched | JobShape::Command => json!({
            "completions": 5,
            "parallelism": 2,
            "completionMode": "Indexed",
            "backoffLimitPerIndex": 1,
        }),
        JobShape::Retried => json!({"completions": 2, "backoffLimit": 1000}),
        JobShape::Restarted => json!({"completions": 1, "backoffLimit": 1000}),
        JobShape::Endless => {
            json!({"parallelism": random.random_range(1..3), "backoffLimit": 1000})
        }
    };
    spec["template"] = build_pod_template(
        if matches!(shape, JobShape::Batched | JobShape::Command) {
            batches::SCRIPT
        } else {
            SCRIPT
        },
        evidence,
        &[("SHAPE", &format!("{shape:?}")), ("LINES", &lines.to_string()), ("PAUSE", pause)],
    );
    spec["template"]["spec"]["automountServiceAccountToken"] = json!(random.random_bool(0.5));
    if shape == JobShape::Restarted {
        spec["template"]["spec"]["restartPolicy"] = json!("OnFailure");
    }
    let mut annotations = short_backoff_annotations();
    if shape == JobShape::Command {
        annotations["piecework.dev/command"] = json!("true");
        spec["podReplacementPolicy"] = json!("Failed");
    }
    if shape == JobShape::Batched || (shape == JobShape::Command && random.random_bool(0.5)) {
        annotations["piecework.dev/batch"] = json!("3");
    }
    serde_json::from_value(json!({
        "metadata": {"name": name, "annotations": annotations},
        "spec": spec,
    }))
}

/// Returns a Pod template that runs `script` with `variables`, the UIDs in `POD` and `JOB`, and
/// `/evidence` mounted.
pub fn build_pod_template(script: &str, evidence: &Path, variables: &[(&str, &str)]) -> Value {
    let fields = [
        ("POD", "metadata.uid".to_owned()),
        ("JOB", format!("metadata.labels['{CONTROLLER_UID}']")),
    ];
    let fields = fields
        .into_iter()
        .map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    let variables = variables.iter().map(|(name, value)| json!({"name": name, "value": value}));
    json!({"spec": {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 5,
        "volumes": [{"name": "evidence", "hostPath": {"path": evidence}}],
        "containers": [{
            "name": "main",
            "image": "busybox",
            "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", script],
            "env": Vec::from_iter(fields.chain(variables)),
            "volumeMounts": [{"name": "evidence", "mountPath": "/evidence"}],
        }],
    }})
}

/// Returns Job annotations that shorten retry delays, which these tests do not cover.
pub fn short_backoff_annotations() -> Value {
    json!({"piecework.dev/backoff-base": "10ms", "piecework.dev/backoff-cap": "100ms"})
}
