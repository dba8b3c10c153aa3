//! Allocates node ports to Services.
//!
//! The allocation lock is held until the object is stored, so no two Services get the same port.

use piecework_api::{meta, node_port, status::Status};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

/// Validates and allocates a Service's node ports. The caller must hold the allocation lock.
pub(super) async fn allocate(review: &AdmissionReview<'_>, object: &mut Value) -> ApiResult<()> {
    if !node_port::needs_allocation(object, review.old) {
        return Ok(());
    }
    let services = lookup::list_objects(&review.admission.storage, "v1", "Service", None).await?;
    let service_key =
        |service: &Value| (meta::namespace(service).to_owned(), meta::name(service).to_owned());
    // Skip the Service with the same name: it is either the old version, or the create will fail as
    // a duplicate.
    let own_key = service_key(object);
    let used = node_port::collect_used(
        services
            .iter()
            .map(|service| &service.object)
            .filter(|service| service_key(service) != own_key),
    );
    if let Some(error) = node_port::validate_requested(object, &used) {
        return Err(Status::invalid(review.kind, review.display_name, vec![error]).into());
    }
    let random = review.admission.identifiers.pick_between(0, u64::from(u32::MAX));
    if !node_port::allocate(object, used, u32::try_from(random).unwrap_or_default()) {
        return Err(Status::internal("failed to allocate a nodePort: range is full").into());
    }
    Ok(())
}
