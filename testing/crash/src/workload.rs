//! The Jobs that run while somebody is killed: each start, each end and each line is evidence.
//!
//! In: a number and a random choice. Out: a manifest. Pure. Never: a Job that ends otherwise when one of its containers is lost than by
//! another try.

use std::path::Path;

use k8s_openapi::api::batch::v1::Job;
use rand::{Rng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value, json};

use crate::audit::CONTROLLER_UID;

/// What sort of Job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// Four successes, two at a time.
    Plain,
    /// Four indexes, the last of which always fails.
    Indexed,
    /// The first Pod fails, others take its place.
    Retried,
    /// The container fails once and is started again in its Pod.
    Restarted,
    /// Runs until it is suspended or deleted.
    Endless,
}

const SHAPES: [Shape; 5] = [Shape::Plain, Shape::Indexed, Shape::Retried, Shape::Restarted, Shape::Endless];

/// Every start and every end leave a line in a file of the Pod; `first` is true once for each argument, whoever asks and however often
/// somebody dies.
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

/// The lines that a container prints from start to end.
pub fn log(lines: usize) -> String {
    (0..lines).map(|number| format!("line {number}\n")).collect()
}

pub fn choose(random: &mut StdRng) -> Shape {
    *SHAPES.choose(random).unwrap_or(&Shape::Plain)
}

pub fn job(name: &str, shape: Shape, evidence: &Path, random: &mut StdRng) -> Result<Job, serde_json::Error> {
    let lines = *[1usize, 50, 1500].choose(random).unwrap_or(&1);
    // So that some are in the middle of their work when somebody is killed.
    let pause = *["0", "0.1", "1"].choose(random).unwrap_or(&"0");
    // Losses use up retries, too.
    let mut spec = match shape {
        Shape::Plain => json!({"completions": 4, "parallelism": 2, "backoffLimit": 1000}),
        Shape::Indexed => json!({"completions": 4, "parallelism": 4, "completionMode": "Indexed", "backoffLimitPerIndex": 1}),
        Shape::Retried => json!({"completions": 2, "backoffLimit": 1000}),
        Shape::Restarted => json!({"completions": 1, "backoffLimit": 1000}),
        Shape::Endless => json!({"parallelism": random.random_range(1..3), "backoffLimit": 1000}),
    };
    spec["template"] = template(SCRIPT, evidence, &[("SHAPE", &format!("{shape:?}")), ("LINES", &lines.to_string()), ("PAUSE", pause)]);
    spec["template"]["spec"]["automountServiceAccountToken"] = json!(random.random_bool(0.5));
    if shape == Shape::Restarted {
        spec["template"]["spec"]["restartPolicy"] = json!("OnFailure");
    }
    serde_json::from_value(json!({"metadata": {"name": name, "annotations": short_backoff()}, "spec": spec}))
}

/// Of Pods that run a script. It has these variables, the uids `POD` and `JOB`, and the directory `/evidence`.
pub fn template(script: &str, evidence: &Path, variables: &[(&str, &str)]) -> Value {
    let fields = [("POD", "metadata.uid".to_owned()), ("JOB", format!("metadata.labels['{CONTROLLER_UID}']"))];
    let fields = fields.into_iter().map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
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

/// Annotations of a Job: the delays between retries are not what is looked at here.
pub fn short_backoff() -> Value {
    json!({"piecework.dev/backoff-base": "10ms", "piecework.dev/backoff-cap": "100ms"})
}
