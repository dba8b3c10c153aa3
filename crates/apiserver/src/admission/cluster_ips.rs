//! The addresses of Services.
//!
//! In: a new Service, or one that was only a name. Out: the Service with an address of its own (unless it is headless), or 422. Never:
//! one address for two Services: such writes take turns, from the choice of the address until the object is stored.

use std::net::Ipv4Addr;

use piecework_api::{
    cluster_ip, defaults, meta,
    status::{FieldError, Status},
};
use piecework_json::{Value, json};

use super::Review;
use crate::{error::Outcome, storage::lookup};

/// Whether the Service that is written may get an address. `old`: None for a new one.
pub(super) fn asks(old: Option<&Value>) -> bool {
    old.is_none_or(|old| old["spec"]["type"] == "ExternalName")
}

pub(super) async fn complete(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    // Each Indexed Job may bring a headless one, and there may be thousands to look at.
    if !asks(review.old) || object["spec"]["clusterIP"] == "None" {
        return Ok(());
    }
    let services = lookup::all(&review.admission.storage, "v1", "Service", None).await?;
    let used = cluster_ip::in_use(services.iter().map(|service| &service.object));
    if cluster_ip::wanted(object) {
        let plural = &object["spec"]["clusterIPs"];
        if plural.as_array().is_some_and(|all| !all.is_empty()) {
            let error = FieldError::invalid("spec.clusterIPs", plural.clone(), cluster_ip::WITHOUT_SINGULAR);
            return Err(Status::invalid(review.kind, review.asked, vec![error]).into());
        }
        let random = review.admission.identifiers.between(0, u64::from(u32::MAX));
        let Some(address) = cluster_ip::free(&used, u32::try_from(random).unwrap_or_default()) else {
            return Err(Status::internal(format!("failed to allocate a serviceIP: range {} is full", cluster_ip::range())).into());
        };
        object["spec"]["clusterIP"] = json!(address.to_string());
        defaults::apply(review.kind, object);
        return Ok(());
    }
    let asked = object["spec"]["clusterIP"].as_str().and_then(|text| text.parse::<Ipv4Addr>().ok());
    if let Some(address) = asked.filter(|address| used.contains(address) && !holds(&services, object, *address)) {
        let why = format!("failed to allocate IP {address}: provided IP is already allocated");
        let error = FieldError::invalid("spec.clusterIPs", json!([address.to_string()]), why);
        return Err(Status::invalid(review.kind, review.asked, vec![error]).into());
    }
    Ok(())
}

/// The Service of that name has the address already: its second creation is refused for its name, not for its address.
fn holds(services: &[std::sync::Arc<crate::storage::cache::Decoded>], object: &Value, address: Ipv4Addr) -> bool {
    services.iter().any(|service| {
        let same = meta::name(&service.object) == meta::name(object) && meta::namespace(&service.object) == meta::namespace(object);
        same && service.object["spec"]["clusterIP"] == address.to_string()
    })
}
