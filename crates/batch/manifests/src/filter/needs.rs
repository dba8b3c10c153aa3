//! Finds the objects that a selected one needs.
//!
//! Commands and configuration name objects too, so any mention counts. A Job is the exception: it
//! may be destructive, so only an explicit dependency includes it.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use k8s_openapi::api::batch::v1::Job;
use piecework_api::strategy::JOB_NAME_LABELS;
use piecework_batch_api::extensions::JobExtensions;
use piecework_jobs::object::requests;
use serde_json::{Value, json};

use crate::{definitions, document::Document, fields, stages::annotations::OrderAnnotations};

/// The fields below which a Service's name is taken for its address.
const ADDRESS_FIELDS: [&str; 8] =
    ["args", "command", "data", "externalName", "serviceName", "stringData", "subdomain", "value"];

/// Returns the indexes in `pending` and those of all that they need, directly or not.
pub fn collect(
    documents: &[Document],
    orders: &[OrderAnnotations],
    mut pending: Vec<usize>,
) -> BTreeSet<usize> {
    let entries = || documents.iter().zip(orders);
    let mut needed = BTreeSet::from_iter(pending.iter().copied());
    while let Some(index) = pending.pop() {
        let user = &documents[index];
        let own = &orders[index];
        let mentions = Mentions::new(user);
        for (candidate, (other, order)) in entries().enumerate() {
            let follows = own.rules.iter().any(|r| r.is_after && r.target.matches(other, order))
                || order.rules.iter().any(|r| !r.is_after && r.target.matches(user, own));
            // A hook of another phase can only supply what an installation lacks.
            let is_available = || {
                order.skip_reason.is_none()
                    || order.is_hook
                        && !matches!(other.kind(), "Job" | "Pod")
                        && !entries().any(|(twin, order)| {
                            order.skip_reason.is_none() && twin.title() == other.title()
                        })
            };
            if (follows || mentions.needs(other)) && is_available() && needed.insert(candidate) {
                pending.push(candidate);
            }
        }
    }
    needed
}

/// Returns whether `service` is a Service for the Pods of `other`.
pub fn selects(service: &Document, other: &Document) -> bool {
    let pod = match other.kind() {
        "Pod" => &other.object,
        _ => &other.object["spec"]["template"],
    };
    let has_label = |key: &str, value: &Value| {
        pod["metadata"]["labels"][key] == *value
            || other.kind() == "Job" && JOB_NAME_LABELS.contains(&key) && value == other.name()
    };
    service.kind() == "Service"
        && service.namespace().zip(other.namespace()).is_none_or(|(a, b)| a == b)
        && fields::matches_selector(&service.object, has_label)
}

/// The names that occur in one object.
struct Mentions<'a> {
    user: &'a Document,
    words: BTreeSet<String>,
    hosts: BTreeSet<String>,
    jobs: Vec<String>,
}

impl<'a> Mentions<'a> {
    fn new(user: &'a Document) -> Self {
        let job = requests::decode::<Job>(&json!({"metadata": user.object["metadata"]}));
        let dependencies = job.iter().flat_map(|job| JobExtensions::from_job(job).dependencies);
        let jobs = dependencies.map(|dependency| dependency.name.to_string()).collect();
        // The default ServiceAccount is used without being named.
        let words = BTreeSet::from(["default".to_owned()]);
        let mut mentions = Self { user, words, hosts: BTreeSet::new(), jobs };
        mentions.add(&user.object, false);
        mentions
    }

    fn add(&mut self, value: &Value, has_addresses: bool) {
        match value {
            Value::Object(fields) => {
                for (key, field) in fields {
                    let key = key.as_str();
                    if has_addresses || !matches!(key, "metadata" | "selector" | "image" | "status")
                    {
                        self.add(field, has_addresses || ADDRESS_FIELDS.contains(&key));
                    }
                }
            }
            Value::Array(list) => list.iter().for_each(|item| self.add(item, has_addresses)),
            Value::String(text) => {
                self.add_text(text, has_addresses);
                if self.user.kind() == "Secret"
                    && let Ok(bytes) = STANDARD.decode(text)
                {
                    self.add_text(&String::from_utf8_lossy(&bytes), has_addresses);
                }
            }
            _ => {}
        }
    }

    fn add_text(&mut self, text: &str, has_addresses: bool) {
        for word in text.split(|c: char| !c.is_alphanumeric() && !"-_./".contains(c)) {
            self.words.extend(word.split('/').map(str::to_owned));
            if has_addresses {
                let host = word.trim_start_matches("//").split('/').next().unwrap_or_default();
                // A Pod of a headless Service has its name in the second label.
                self.hosts.extend(host.split('.').take(2).map(|l| l.trim_matches('-').to_owned()));
                let service = word.strip_suffix("_SERVICE_HOST");
                self.hosts.extend(service.map(|name| name.to_lowercase().replace('_', "-")));
            }
        }
    }

    fn needs(&self, other: &Document) -> bool {
        let user = self.user;
        let name = other.name();
        let spec = &other.object["spec"];
        let is_near = user.namespace().zip(other.namespace()).is_none_or(|(a, b)| a == b);
        let is_named = is_near && self.words.contains(name);
        let has_claims = user.kind() == "PersistentVolumeClaim"
            || user.object["spec"]["volumeClaimTemplates"].is_array();
        match other.kind() {
            "ConfigMap" | "Secret" | "ServiceAccount" | "PersistentVolumeClaim" => is_named,
            "RuntimeClass" | "ResourceClaim" | "ResourceClaimTemplate" => is_named,
            "PriorityClass" => is_named || other.object["globalDefault"] == true,
            "StorageClass" => is_named,
            "CustomResourceDefinition" => definitions::defines(&other.object, &user.object),
            "PersistentVolume" => has_claims,
            "Role" | "ClusterRole" => is_near && user.object["roleRef"]["name"] == name,
            "RoleBinding" | "ClusterRoleBinding" => {
                fields::items(&other.object["subjects"]).any(|subject| {
                    let account = subject["name"].as_str().and_then(|name| name.rsplit(':').next());
                    subject["kind"] == "Group"
                        || account.is_some_and(|name| self.words.contains(name))
                })
            }
            "Service" => self.hosts.contains(name),
            "Endpoints" => user.kind() == "Service" && user.name() == name,
            "EndpointSlice" => {
                let service = &other.object["metadata"]["labels"]["kubernetes.io/service-name"];
                user.kind() == "Service" && service == user.name()
            }
            "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController" | "DaemonSet" => {
                selects(user, other)
            }
            "Pod" => {
                spec["restartPolicy"].as_str().is_none_or(|policy| policy == "Always")
                    && other.object["metadata"]["ownerReferences"].is_null()
                    && selects(user, other)
            }
            "Job" => is_near && self.jobs.iter().any(|job| job == name),
            // Selecting a Job must not lift the restrictions on it.
            "Namespace" => user.namespace().is_none_or(|own| own == name),
            "LimitRange" | "ResourceQuota" => is_near,
            kind => is_near && kind.ends_with("NetworkPolicy"),
        }
    }
}
