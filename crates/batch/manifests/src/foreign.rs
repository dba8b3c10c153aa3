//! Classifies documents of kinds that are not built in.
//!
//! Only an operator knows what they mean, so this goes by names. In doubt, a document is work.

use piecework_api::kinds::{self, diagnose_unsupported};
use serde_json::Value;

use crate::{
    document::Document,
    fields::{get_type, items},
    services::is_service,
};

/// The last words of kinds that run to completion, even if they only refer to their program.
const WORK_SUFFIXES: &str = "Job JobSet Run Workflow Pipeline Task Batch Build Test Experiment \
    Trial Training Execution Migration Backup Restore BuildConfig";

/// The last words of kinds whose fields only describe other objects or hold data.
const PASSIVE_SUFFIXES: &str = "CustomResourceDefinition Policy Constraints Secret Rule Monitor";

/// The last words of kinds that are settings, unless they name a program.
const SETTING_SUFFIXES: &str = "Config Configuration Class Queue Flavor Cohort Group Quota Claim \
    Route Ingress Gateway Service Entry Middleware Certificate Issuer Store Authentication Role \
    Binding Account Autoscaler ScaledObject Monitoring Rules Probe Dashboard Definition Project \
    Topology AdmissionCheck";

/// Fields that name a program or say how to run it to completion.
const WORK_FIELDS: &str = "containers container image command entrypoint script steps tasks jobs \
    jobTemplate jobSpec restartPolicy backoffLimit completions parallelism";

/// Returns whether an object of an unsupported kind may be work that the user expects to run.
pub fn may_be_work(object: &Value) -> bool {
    let (version, kind) = get_type(object);
    let is_custom = version.contains('.') && !version.contains(".k8s.io/");
    shows_work(object)
        || (is_custom && !has_suffix(kind, PASSIVE_SUFFIXES) && !has_suffix(kind, SETTING_SUFFIXES))
}

/// Like [`may_be_work`], where no operator runs: a kind without a status needs evidence.
pub fn may_be_defined_work(object: &Value, definition: &Value) -> bool {
    let has_status = items(&definition["spec"]["versions"]).any(|version| {
        version["subresources"]["status"].is_object()
            || version["schema"]["openAPIV3Schema"]["properties"]["status"].is_object()
    });
    if has_status { may_be_work(object) } else { shows_work(object) }
}

/// Returns whether `documents` may start an operator: Pods outside Jobs, and access to the API.
pub fn may_start_operator(documents: &[Document]) -> bool {
    documents.iter().any(|document| is_service(&document.object) || document.kind() == "Pod")
        && documents.iter().any(|document| document.kind().ends_with("RoleBinding"))
}

fn has_suffix(kind: &str, suffixes: &str) -> bool {
    suffixes.split(' ').any(|suffix| kind.ends_with(suffix))
}

fn shows_work(object: &Value) -> bool {
    let (version, kind) = get_type(object);
    let is_built_in =
        !version.contains('.') && (is_stored(kind) || matches!(kind, "DaemonSet" | "PodTemplate"));
    // An OpenShift Template has `objects` instead of a spec.
    let has_program = || has_work_field(&object["spec"]) || has_work_field(&object["objects"]);
    !is_built_in
        && !has_suffix(kind, PASSIVE_SUFFIXES)
        && (has_suffix(kind, WORK_SUFFIXES) || has_program())
}

/// Returns whether a document configures a tool, such as kind or kubeadm, and is not an object.
pub fn is_tool_configuration(object: &Value) -> bool {
    let (version, kind) = get_type(object);
    object.is_object()
        && ["name", "generateName"].iter().all(|field| object["metadata"][field].is_null())
        && !is_stored(kind)
        && diagnose_unsupported(version, kind).is_some_and(|(_, similar)| similar.is_none())
        && !shows_work(object)
}

fn is_stored(kind: &str) -> bool {
    kinds::kinds().iter().any(|stored| stored.kind == kind)
}

fn has_work_field(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, value)| {
            WORK_FIELDS.split(' ').any(|field| field == key) || has_work_field(value)
        }),
        Value::Array(items) => items.iter().any(has_work_field),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_custom_resource_is_work_unless_it_is_a_setting() {
        let pods = json!({"roles": [{"template": {"spec": {"containers": []}}}]});
        for (version, kind, spec, expected) in [
            ("example.com/v1", "Job", &Value::Null, true),
            ("example.com/v1", "PipelineRun", &Value::Null, true),
            ("example.com/v1", "RenderGroup", &pods, true),
            ("example.com/v1", "Render", &Value::Null, true),
            ("example.com/v1", "Certificate", &json!({"secretName": "a"}), false),
            ("example.com/v1", "ClusterPolicy", &pods, false),
            ("apiextensions.k8s.io/v1", "CustomResourceDefinition", &pods, false),
            ("apps/v1", "DaemonSet", &pods, false),
        ] {
            let object = json!({"apiVersion": version, "kind": kind, "spec": spec});
            assert_eq!(may_be_work(&object), expected, "{object}");
        }
    }

    #[test]
    fn a_forgotten_name_does_not_make_a_tool_configuration() {
        for (version, kind, expected) in [
            ("example.com/v1", "Cluster", true),
            ("v1", "Config", true),
            ("", "pipeline", true),
            ("v1", "Secrt", false),
            ("batch/v1beta1", "CronJob", false),
            ("example.com/v1", "Workflow", false),
        ] {
            let object = json!({"apiVersion": version, "kind": kind});
            assert_eq!(is_tool_configuration(&object), expected, "{object}");
        }
    }
}
