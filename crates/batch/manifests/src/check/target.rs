//! Finds what would keep the Pods of a workload from starting on a running server.
//!
//! It only reads and makes dry runs, so the server never sees the objects of the manifest together.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use piecework_api::admission::quota::QuotaError;
use piecework_batch_api::launcher;
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, discovery::Resources},
};
use piecework_explain::{Blocker, Cause, text::neutralize};
use piecework_jobs::object::requests::decode;
use piecework_reconcile::batch::gang_quota::Shortage;
use serde_json::Value;

use super::{
    Check,
    admission::admit,
    providers::{allows_writing, find_document, find_kind, names_to_operator},
    rehearsal::list_requirements,
    rejection::{Creator, read_message},
    template::{Template, has_pods},
};
use crate::{
    apply::{ApplyOutcome, apply_one},
    document::Document,
    error::{REJECTED, RunError},
    finding::{Finding, Report},
};

/// Returns the errors that a node would report for a Pod, as pairs of field and message.
pub type InspectPod = fn(&Pod, &[Arc<ConfigMap>], &[Arc<Secret>]) -> Vec<(String, String)>;

const PERMISSION_HELP: &str =
    "ask for that permission, or leave out --check; the Job does not need it";

impl Check<'_> {
    /// Tries one Pod of each of the valid `documents` in a dry run, and reads what it refers to.
    /// Returns the number of blockers that the workload may remove itself, which it has reported.
    ///
    /// # Errors
    ///
    /// Fails with the list of blockers and impossible checks, or if the server is unreachable.
    pub fn try_pods<'a>(
        &'a self,
        documents: &'a [Document],
        client: kube::Client,
        inspect: InspectPod,
    ) -> LocalBoxFuture<'a, Result<usize, RunError>> {
        Box::pin(async move {
            let client = &self.connect(client, false);
            let resources = Resources::discover(client).await?;
            let creator = Creator { client, resources, namespace: self.namespace, documents };
            let mut target = Target { creator, inspect, deferred: Vec::new() };
            let mut findings = Vec::new();
            for (index, document) in documents.iter().enumerate() {
                let namespace = document.namespace().unwrap_or(self.namespace);
                if has_pods(&document.object)
                    && let Some(template) = Template::new(index, 0, &document.object, namespace)
                {
                    findings.extend(target.check(template).await?);
                }
            }
            target.deferred.iter().for_each(|note| self.reporter.warn(&neutralize(note)));
            if findings.is_empty() {
                return Ok(target.deferred.len());
            }
            let mut report = Report::default();
            report.add(documents, &findings, &[]);
            let message = report.format("nothing was started", &[]);
            self.blockers.set(report);
            Err(RunError { message, exit_code: REJECTED })
        })
    }
}

struct Target<'a> {
    creator: Creator<'a>,
    inspect: InspectPod,
    /// Describes what is missing but may be provided by the workload.
    deferred: Vec<String>,
}

impl<'a> Target<'a> {
    async fn check(&mut self, template: Template) -> Result<Vec<Finding>, Failure> {
        // A resident Pod would be stored, and only a gang needs all its Pods at once.
        let replicas = if template.is_resident { 1 } else { template.replicas };
        let mut template = Template { replicas, is_resident: false, ..template };
        // The inputs that it mounts are created with the Job.
        template.pod.spec.iter_mut().for_each(launcher::remove);
        let mut blockers = self.read_references(&template).await?;
        blockers.extend(self.try_admission(&mut template).await?);
        let documents = self.creator.documents;
        let has_other_pods = documents.iter().filter(|each| has_pods(&each.object)).count() > 1;
        let mut findings = Vec::new();
        for mut blocker in blockers {
            if let Cause::MissingObject { kind, name } | Cause::MissingKey { kind, name } =
                &blocker.cause
                && let Some(provider) = documents.iter().find(|each| {
                    names_to_operator(each, name) || (has_other_pods && allows_writing(each, kind))
                })
            {
                let text = format!("{}, but {} may change that", blocker.message, provider.title());
                self.deferred.push(documents[template.document].format_message("", &text));
                continue;
            }
            // The usual remedies are options for a temporary server.
            if matches!(blocker.cause, Cause::MissingObject { .. }) {
                blocker = blocker.with_remedy("create it on the server, or add its manifest", []);
            }
            findings.push(template.to_finding(blocker));
        }
        Ok(findings)
    }

    async fn try_admission(&self, template: &mut Template) -> Result<Vec<Blocker>, Failure> {
        let namespace = template.namespace().to_owned();
        if let Some(title) = self.find_unapplied_policy(&namespace).await {
            let message = format!("cannot try its Pod before {title} is applied");
            return Ok(vec![describe_unchecked(message, "apply that first, or leave out --check")]);
        }
        let mut blockers = admit(self.creator.client, template, true).await?;
        blockers.retain_mut(|blocker| match &blocker.cause {
            Cause::MissingObject { kind, name } => {
                self.find_document(kind, &namespace, name).is_none()
            }
            // Others will give back their share of a quota that is merely in use.
            Cause::Quota => {
                QuotaError::parse_shortage(&blocker.message).is_none()
                    || Shortage::is_permanent(&blocker.message)
            }
            _ if blocker.message.contains(r#"cannot create resource "pods""#) => {
                let message = format!("cannot try its Pod: {}", blocker.message);
                *blocker = describe_unchecked(message, PERMISSION_HELP);
                true
            }
            _ => true,
        });
        Ok(blockers)
    }

    /// Returns the title of an object that would change how the Pods of `namespace` are admitted.
    async fn find_unapplied_policy(&self, namespace: &str) -> Option<String> {
        let Creator { client, resources, namespace: default, documents } = &self.creator;
        for document in *documents {
            let home = match document.kind() {
                "Namespace" => document.name(),
                "LimitRange" | "ResourceQuota" => document.namespace().unwrap_or(default),
                _ => continue,
            };
            let object = document.object.clone();
            let applying = apply_one(client, resources, Some(home), object, "Ignore", "All");
            if home == namespace && !matches!(applying.await, Ok((_, ApplyOutcome::Unchanged, _))) {
                return Some(document.title());
            }
        }
        None
    }

    /// Returns a blocker for each missing object and key. Admission finds a missing ServiceAccount
    /// too, but not everyone may try a Pod.
    async fn read_references(&self, template: &Template) -> Result<Vec<Blocker>, Failure> {
        let namespace = template.namespace();
        let mut blockers = Vec::new();
        let mut config_maps = Vec::new();
        let mut secrets = Vec::new();
        let mut seen = Vec::new();
        for blocker in list_requirements(&template.pod, (self.inspect)(&template.pod, &[], &[])) {
            let Cause::MissingObject { kind, name } = &blocker.cause else { continue };
            if seen.contains(&blocker.cause) {
                continue;
            }
            seen.push(blocker.cause.clone());
            let object = match self.find_document(kind, namespace, name) {
                Some(document) => Ok(self.creator.create(document, true).await?.0),
                None => read(self.creator.client, kind, namespace, name).await,
            };
            match object {
                Ok(Some(object)) if kind == "ConfigMap" => {
                    config_maps.push(Arc::new(decode(&object)?));
                }
                Ok(Some(object)) if kind == "Secret" => secrets.push(Arc::new(decode(&object)?)),
                Ok(_) => {}
                Err(failure) if failure.is_not_found() => blockers.push(blocker),
                Err(failure) if failure.code() == 403 => {
                    let reason = read_message(&failure);
                    let message = format!("cannot look for {kind} {name:?}: {reason}");
                    blockers.push(describe_unchecked(message, PERMISSION_HELP));
                }
                Err(failure) => return Err(failure),
            }
        }
        let problems = (self.inspect)(&template.pod, &config_maps, &secrets);
        let remaining = list_requirements(&template.pod, problems).into_iter();
        blockers.extend(remaining.filter(|found| matches!(found.cause, Cause::MissingKey { .. })));
        Ok(blockers)
    }

    fn find_document(&self, kind: &str, namespace: &str, name: &str) -> Option<&'a Document> {
        let Creator { documents, namespace: default, .. } = self.creator;
        Some(&documents[find_document(documents, default, (kind, namespace, name))?])
    }
}

/// A check that is impossible has not passed.
fn describe_unchecked(message: String, help: &str) -> Blocker {
    Blocker::new(Cause::Rejected, "", message).with_remedy(help, [])
}

/// Reads an object of the core group.
async fn read(
    client: &ApiClient,
    kind: &str,
    namespace: &str,
    name: &str,
) -> Result<Option<Value>, Failure> {
    let Some(kind) = find_kind(kind) else { return Ok(None) };
    let [namespace, name] = [namespace, name].map(escape);
    client.get(&format!("/api/v1/namespaces/{namespace}/{}/{name}", kind.plural)).await.map(Some)
}
