//! Decides whether a Pod is able to provide what another one is waiting for.

use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    kinds::{self, Kind},
    messages::kubelet::parse_mismatched_host_path,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::{Blocker, Cause};
use piecework_images::ImageProblem;
use piecework_jobs::object::fields::is_job;
use serde_json::{Value, json};

use super::template::Template;
use crate::{definitions::is_custom, document::Document};

const CREATE: &[&str] = &["create"];
const MODIFY: &[&str] = &["patch", "update"];

/// Looks up a stored kind by its name alone.
pub fn find_kind(name: &str) -> Option<&'static Kind> {
    kinds::kinds().iter().find(|kind| kind.kind == name)
}

/// Returns the index of the document that defines an object.
pub fn find_document(
    documents: &[Document],
    default_namespace: &str,
    (kind, namespace, name): (&str, &str, &str),
) -> Option<usize> {
    let is_namespaced = find_kind(kind)?.is_namespaced();
    documents.iter().rposition(|document| {
        (document.kind(), document.name()) == (kind, name)
            && (!is_namespaced || document.namespace().unwrap_or(default_namespace) == namespace)
    })
}

/// Returns whether `document` is a role that allows writing objects of `kind`. Unlike
/// [`can_provide`], this needs no server that has the role.
pub fn allows_writing(document: &Document, kind: &str) -> bool {
    let Some(kind) = find_kind(kind) else { return false };
    let has = |list: &Value, words: &[&str]| {
        let mut given = list.as_array().into_iter().flatten().filter_map(Value::as_str);
        given.any(|word| word == "*" || words.contains(&word))
    };
    document.object["rules"].as_array().into_iter().flatten().any(|rule| {
        has(&rule["resources"], &[&*kind.plural]) && has(&rule["verbs"], &[CREATE, MODIFY].concat())
    })
}

/// Returns whether `document` may ask an operator for the object `name`, as a SealedSecret does.
pub fn names_to_operator(document: &Document, name: &str) -> bool {
    is_custom(&document.object) && document.object.to_string().contains(&json!(name).to_string())
}

/// Returns one Pod of each Job. `namespace` is that of the documents which specify none.
pub fn list_job_pods(documents: &[Document], namespace: &str) -> Vec<Pod> {
    let jobs = documents.iter().filter(|document| is_job(&document.object));
    jobs.filter_map(|job| Template::new(0, 0, &job.object, job.namespace().unwrap_or(namespace)))
        .map(|template| template.pod)
        .collect()
}

/// Returns all that [`can_provide`] reads of a Pod: its namespace, account and host paths.
pub fn describe_access(pod: &Pod) -> (Option<&String>, Option<&String>, Vec<&String>) {
    let spec = pod.spec.as_ref();
    let volumes = spec.into_iter().flat_map(|spec| &spec.volumes).flatten();
    let paths = volumes.flat_map(|volume| &volume.host_path).map(|source| &source.path);
    let account = spec.and_then(|spec| spec.service_account_name.as_ref());
    (pod.metadata.namespace.as_ref(), account, paths.collect())
}

/// Returns whether `provider` has the access needed to remove a blocker of the object `name` in
/// `namespace`. The server's authorizer decides about API objects.
pub async fn can_provide(
    client: &ApiClient,
    provider: &Pod,
    blocker: &Blocker,
    (namespace, name): (&str, &str),
) -> Result<bool, Failure> {
    let Some(spec) = &provider.spec else { return Ok(false) };
    let (verbs, kind, name) = match &blocker.cause {
        Cause::MissingObject { kind, name } => (CREATE, kind.as_str(), name.as_str()),
        Cause::MissingKey { kind, name } => (MODIFY, kind.as_str(), name.as_str()),
        Cause::Suspended | Cause::ZeroParallelism => (MODIFY, "Job", name),
        Cause::SchedulingGates => (MODIFY, "Pod", ""),
        Cause::UnboundClaim { .. } => (CREATE, "PersistentVolume", ""),
        Cause::Image if ImageProblem::parse(&blocker.message).needs_credentials() => {
            (CREATE, "Secret", "")
        }
        Cause::UnusableVolume { .. } => {
            let mut paths = spec.volumes.iter().flatten().flat_map(|volume| &volume.host_path);
            let missing = parse_mismatched_host_path(&blocker.message);
            return Ok(paths.any(|source| {
                missing.is_some_and(|path| Path::new(path).starts_with(&source.path))
            }));
        }
        _ => return Ok(false),
    };
    let Some(kind) = find_kind(kind) else { return Ok(false) };
    let home = provider.metadata.namespace.as_deref().unwrap_or_default();
    let account = spec.service_account_name.as_deref().unwrap_or("default");
    for verb in verbs {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {
                "user": format!("system:serviceaccount:{home}:{account}"),
                "groups": [
                    "system:authenticated",
                    "system:serviceaccounts",
                    format!("system:serviceaccounts:{home}"),
                ],
                "resourceAttributes": {
                    "verb": verb,
                    "group": kind.group,
                    "resource": kind.plural,
                    "namespace": if kind.is_namespaced() { namespace } else { "" },
                    "name": name,
                },
            },
        });
        let review =
            client.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review).await?;
        if review["status"]["allowed"] == true {
            return Ok(true);
        }
    }
    Ok(false)
}
