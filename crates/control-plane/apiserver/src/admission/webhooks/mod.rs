//! Calls admission webhooks (spec/custom-resources.md 6, ADR 0064).
//!
//! A request selects its webhooks once, from all configurations that were acknowledged before it.

mod call;
mod configurations;
mod metrics;
mod versions;

use std::sync::Arc;

use futures::{StreamExt, stream::FuturesUnordered};
use piecework_api::{meta, webhook};
use piecework_json::{Value, json};
use piecework_serving::webhook::{AdmissionRequest, GroupVersion, Operation, Phase, Webhook};

use self::{configurations::Configurations, metrics::WebhookMetrics};
use super::{Admission, AdmissionReview};
use crate::{
    error::ApiResult,
    outbound::{endpoints::get_core_object, webhook_client::WebhookClient},
    request::{RequestInfo, query::Query},
    strategy::KindStrategy,
};

/// Maximum retries after a conflict of a write that calls webhooks in each attempt.
pub(crate) const MAX_REVIEWED_RETRIES: usize = 64;

/// The webhooks of one server.
pub(crate) struct Webhooks {
    pub(crate) client: Arc<WebhookClient>,
    pub(crate) metrics: WebhookMetrics,
    configurations: Configurations,
}

impl Webhooks {
    pub(crate) fn new(client: Arc<WebhookClient>) -> Self {
        Webhooks { client, metrics: WebhookMetrics::new(), configurations: Configurations::new() }
    }
}

/// A webhook and the version in which it receives objects.
type Invocation = (Arc<Webhook>, GroupVersion);

/// The webhooks whose rules match one request. An absent object is passed as null.
pub(crate) struct WebhookChain<'a> {
    admission: &'a Admission,
    origin: &'a RequestInfo,
    request: AdmissionRequest<'a>,
    /// The review's `options`.
    pub(crate) options: Value,
    mutating: Vec<Invocation>,
    validating: Vec<Invocation>,
}

/// Returns `None` if no webhook matches. `origin` is `None` for the server's own writes, which must
/// not depend on a webhook. The request must have read from the store, so that this server has seen
/// the writes of the others.
pub(crate) async fn select<'a>(
    admission: &'a Admission,
    origin: Option<&'a RequestInfo>,
    request: AdmissionRequest<'a>,
) -> ApiResult<Option<WebhookChain<'a>>> {
    match origin {
        Some(origin)
            if request.kind.group != webhook::GROUP
                && configurations::exist(&admission.storage) =>
        {
            Box::pin(build_chain(admission, origin, request)).await
        }
        _ => Ok(None),
    }
}

async fn build_chain<'a>(
    admission: &'a Admission,
    origin: &'a RequestInfo,
    request: AdmissionRequest<'a>,
) -> ApiResult<Option<WebhookChain<'a>>> {
    let storage = &admission.storage;
    let webhooks = admission.webhooks.configurations.list(storage).await?;
    let versions = versions::list(request.kind);
    let mut mutating = Vec::new();
    let mut validating = Vec::new();
    let mut namespace = None;
    for webhook in webhooks.iter() {
        let Some(version) = webhook.match_rules(&request, &versions) else { continue };
        if request.kind.is_namespaced() && !webhook.namespace_selector.is_empty() {
            if namespace.is_none() {
                namespace =
                    Some(get_core_object(storage, "Namespace", "", request.namespace).await?);
            }
            let labels = namespace.as_ref().and_then(|stored| meta::labels(&stored.object));
            if !webhook.namespace_selector.matches(labels) {
                continue;
            }
        }
        let list = if webhook.phase == Phase::Mutating { &mut mutating } else { &mut validating };
        list.push((webhook.clone(), version.clone()));
    }
    if mutating.is_empty() && validating.is_empty() {
        return Ok(None);
    }
    let options = build_options(&request, &origin.query);
    Ok(Some(WebhookChain { admission, origin, request, options, mutating, validating }))
}

fn build_options(request: &AdmissionRequest<'_>, query: &Query) -> Value {
    let kind = match request.operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
        Operation::Connect => return Value::Null,
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if request.dry_run {
        options["dryRun"] = json!(["All"]);
    }
    for field in ["fieldManager", "fieldValidation"] {
        if let Some(value) = query.get_non_empty(field) {
            options[field] = Value::from(value);
        }
    }
    options
}

impl WebhookChain<'_> {
    pub(crate) fn mutates(&self) -> bool {
        !self.mutating.is_empty()
    }

    /// Runs both phases, for a request that has no steps between them.
    pub(crate) async fn admit(&self, object: &mut Value, old: &Value) -> ApiResult<()> {
        self.mutate(object, old, None).await?;
        self.validate(object, old).await
    }

    /// Calls the mutating webhooks in order, and again those that ask to see later changes. The
    /// built-in plugins of `creation` run before both passes.
    pub(crate) async fn mutate(
        &self,
        object: &mut Value,
        old: &Value,
        creation: Option<&AdmissionReview<'_>>,
    ) -> ApiResult<()> {
        // The object as each webhook that may be reinvoked has left it.
        let mut outputs: Vec<Option<Value>> = vec![None; self.mutating.len()];
        for round in 0..2 {
            if let Some(review) = creation {
                super::mutate_before_webhooks(review, object).await?;
            }
            for (index, (webhook, version)) in self.mutating.iter().enumerate() {
                if round > 0 && outputs[index].as_ref().is_none_or(|output| *output == *object) {
                    continue;
                }
                let Some(output) = self.call(webhook, version, object, old).await? else {
                    continue;
                };
                let record = json!({
                    "configuration": webhook.configuration,
                    "webhook": webhook.name,
                    "mutated": output != *object,
                });
                let key = format!("mutation.webhook.admission.k8s.io/round_{round}_index_{index}");
                self.origin.notes.lock().annotate(key, &record.to_string());
                outputs[index] = webhook.may_be_reinvoked.then(|| output.clone());
                *object = output;
            }
            if outputs.iter().all(Option::is_none) {
                break;
            }
        }
        Ok(())
    }

    /// Calls the validating webhooks in parallel, and fails with the first rejection to arrive.
    pub(crate) async fn validate(&self, object: &Value, old: &Value) -> ApiResult<()> {
        let mut calls = FuturesUnordered::new();
        for (webhook, version) in &self.validating {
            calls.push(self.call(webhook, version, object, old));
        }
        let mut outcome = Ok(());
        while let Some(result) = calls.next().await {
            outcome = outcome.and(result.map(drop));
        }
        outcome
    }

    /// Applies the selectors that depend on the object, which an earlier webhook may have changed.
    fn is_selected(&self, webhook: &Webhook, object: &Value, old: &Value) -> bool {
        let labelled =
            if object.is_null() || !self.request.subresource.is_empty() { old } else { object };
        webhook.selects_object(object, old)
            && (!KindStrategy::for_kind(self.request.kind).is_namespace
                || webhook.namespace_selector.matches(meta::labels(labelled)))
    }
}
