//! Applies a RuntimeClass to new Pods. Later changes to the class do not affect them.

use piecework_api::{admission::runtime_class, kinds, status::Status};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

pub(super) async fn mutate(review: &AdmissionReview<'_>, pod: &mut Value) -> ApiResult<()> {
    let class = if let Some(name) = runtime_class::class_name(pod)
        && let Some(kind) = kinds::by_kind("node.k8s.io/v1", "RuntimeClass")
    {
        lookup::find(&review.admission.storage, kind, None, name).await?
    } else {
        None
    };
    runtime_class::resolve(class.as_ref().map(|class| &class.object), pod).map_err(|reason| {
        Status::forbidden(review.kind, review.display_name, &reason.to_string()).into()
    })
}
