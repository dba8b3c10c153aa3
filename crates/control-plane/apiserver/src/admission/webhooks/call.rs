//! One call of an admission webhook, from its match conditions to its failure policy.

use piecework_api::{messages::WebhookRejection, meta, status::Status};
use piecework_json::Value;
use piecework_serving::webhook::{
    AdmissionResponse, GroupVersion, MAX_RESPONSE_BYTES, ResponseError, Webhook,
};
use tokio::time::Instant;

use super::{WebhookChain, versions};
use crate::{
    error::{ApiResult, OVERLOAD_RETRY_SECONDS},
    offload,
    outbound::webhook_client::CallError,
    strategy::KindStrategy,
};

impl WebhookChain<'_> {
    /// Returns the object as the webhook has admitted it, or `None` if the webhook was skipped.
    pub(super) async fn call(
        &self,
        webhook: &Webhook,
        version: &GroupVersion,
        object: &Value,
        old: &Value,
    ) -> ApiResult<Option<Value>> {
        if !self.is_selected(webhook, object, old) {
            return Ok(None);
        }
        let storage = &self.admission.storage;
        let mut request = self.request;
        if request.name.is_empty() {
            request.name = meta::name(object);
        }
        if KindStrategy::for_kind(request.kind).is_namespace {
            request.namespace = request.name;
        }
        let sent = versions::convert(storage, &request, object.clone(), version).await?;
        let old = versions::convert(storage, &request, old.clone(), version).await?;
        let uid = self.admission.identifiers.generate_uid();
        let user = self.origin.caller.to_user_info();
        let review =
            request.build_review(webhook, version, &uid, &user, &self.options, [&sent, &old]);
        // A condition can be costly even on a small object.
        let cost = if webhook.has_conditions() { offload::LARGE_BYTES } else { 0 };
        match offload::compute(cost, || webhook.check_conditions(&review)) {
            Ok(true) => {}
            Err(reason) if !webhook.fails_open => {
                return Err(
                    Status::forbidden(request.kind, request.name, &reason.to_string()).into()
                );
            }
            _ => return Ok(None),
        }
        let Some(response) = self.post(webhook, &uid, &review).await? else {
            return Ok(Some(object.clone()));
        };
        let reject = |error: ResponseError| {
            let reason = &error.to_string();
            Status::internal(
                WebhookRejection::CallFailed { webhook: &webhook.name, reason }.to_string(),
            )
        };
        let Some(patched) = response.apply_patch(&sent).map_err(reject)? else {
            return Ok(Some(object.clone()));
        };
        let restored = versions::restore(storage, &request, patched, version).await;
        Ok(Some(
            restored
                .map_err(|error| reject(ResponseError::InapplicablePatch(error.to_string())))?,
        ))
    }

    /// Returns a response that allows the request, or `None` for a failure that is to be ignored.
    async fn post(
        &self,
        webhook: &Webhook,
        uid: &str,
        review: &Value,
    ) -> ApiResult<Option<AdmissionResponse>> {
        let storage = &self.admission.storage;
        let webhooks = &self.admission.webhooks;
        let config = &webhook.client_config;
        let body = review.to_string();
        let start = Instant::now();
        let call =
            webhooks.client.post(storage, config, body.into(), webhook.timeout, MAX_RESPONSE_BYTES);
        let response = match call.await {
            Ok(body) => {
                if body.len() >= offload::LARGE_BYTES {
                    offload::enable().await;
                }
                AdmissionResponse::parse(webhook, uid, &body).map_err(|error| error.to_string())
            }
            Err(error @ CallError::Overloaded) => {
                return Err(
                    Status::too_many_requests(error.to_string(), OVERLOAD_RETRY_SECONDS).into()
                );
            }
            Err(error) => Err(format!("failed to call webhook: {error}")),
        };
        webhooks.metrics.observe(
            webhook,
            self.request.operation,
            response.as_ref().ok(),
            start.elapsed(),
        );
        let name = &webhook.name;
        let mut notes = self.origin.notes.lock();
        match response {
            Ok(mut response) => {
                response.warnings.iter().for_each(|warning| notes.warn(warning));
                for (key, value) in &response.audit_annotations {
                    notes.annotate(format!("{name}/{key}"), value);
                }
                response.denial.take().map_or(Ok(Some(response)), |status| Err(status.into()))
            }
            Err(reason) if webhook.fails_open => {
                tracing::debug!("ignoring the failure of webhook {name}: {reason}");
                notes.annotate(format!("{name}/failed-open"), &reason);
                Ok(None)
            }
            Err(reason) => {
                let rejection = WebhookRejection::CallFailed { webhook: name, reason: &reason };
                Err(Status::internal(rejection.to_string()).into())
            }
        }
    }
}
