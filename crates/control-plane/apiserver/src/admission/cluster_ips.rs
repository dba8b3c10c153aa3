//! Allocates cluster IPs to Services.
//!
//! The allocation lock is held until the object is stored, so no two Services get the same address.

use std::net::Ipv4Addr;

use piecework_api::{
    cluster_ip, defaults, meta,
    status::{FieldError, Status},
};
use piecework_json::{Value, json};

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

/// Returns true if the write may allocate an address: a create, or an update of an ExternalName
/// Service.
pub(super) fn may_allocate(old: Option<&Value>) -> bool {
    old.is_none_or(|old| old["spec"]["type"] == "ExternalName")
}

/// Assigns a free cluster IP, or checks that the requested one is free. The caller must hold the
/// allocation lock.
pub(super) async fn allocate(review: &AdmissionReview<'_>, object: &mut Value) -> ApiResult<()> {
    // Skip the scan for headless Services. Every Indexed Job may have one, so there can be
    // thousands.
    if !may_allocate(review.old) || object["spec"]["clusterIP"] == "None" {
        return Ok(());
    }
    let services = lookup::list_objects(&review.admission.storage, "v1", "Service", None).await?;
    let used = cluster_ip::collect_used(services.iter().map(|service| &service.object));
    if cluster_ip::needs_allocation(object) {
        let ips = &object["spec"]["clusterIPs"];
        if ips.as_array().is_some_and(|entries| !entries.is_empty()) {
            let error = FieldError::invalid(
                "spec.clusterIPs",
                ips.clone(),
                cluster_ip::MISSING_CLUSTER_IP_MESSAGE,
            );
            return Err(Status::invalid(review.kind, review.display_name, vec![error]).into());
        }
        let random = review.admission.identifiers.pick_between(0, u64::from(u32::MAX));
        let Some(address) = cluster_ip::find_free(&used, u32::try_from(random).unwrap_or_default())
        else {
            return Err(Status::internal(format!(
                "failed to allocate a serviceIP: range {} is full",
                cluster_ip::format_range()
            ))
            .into());
        };
        object["spec"]["clusterIP"] = json!(address.to_string());
        defaults::apply(review.kind, object);
        return Ok(());
    }
    let requested =
        object["spec"]["clusterIP"].as_str().and_then(|text| text.parse::<Ipv4Addr>().ok());
    if let Some(address) = requested
        .filter(|address| used.contains(address) && !already_owns(&services, object, *address))
    {
        let message = format!("failed to allocate IP {address}: provided IP is already allocated");
        let error = FieldError::invalid("spec.clusterIPs", json!([address.to_string()]), message);
        return Err(Status::invalid(review.kind, review.display_name, vec![error]).into());
    }
    Ok(())
}

/// Returns true if a Service of the same name already has the address. A duplicate create should
/// fail on its name, not its address.
fn already_owns(
    services: &[std::sync::Arc<crate::storage::cache::DecodedObject>],
    object: &Value,
    address: Ipv4Addr,
) -> bool {
    services.iter().any(|service| {
        let same_name = meta::name(&service.object) == meta::name(object)
            && meta::namespace(&service.object) == meta::namespace(object);
        same_name && service.object["spec"]["clusterIP"] == address.to_string()
    })
}
