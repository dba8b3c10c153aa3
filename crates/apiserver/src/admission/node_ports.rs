//! The node ports of Services.
//!
//! In: a new or changed Service. Out: the Service with a number for each port, or 422. Never: one number for two Services: who chooses or
//! names one has its turn until the object is stored, as for addresses.

use piecework_api::{meta, node_port, status::Status};
use piecework_json::Value;

use super::Review;
use crate::{error::Outcome, storage::lookup};

/// On a new or changed Service, whose write has its turn already.
pub(super) async fn complete(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    if !node_port::asks(object, review.old) {
        return Ok(());
    }
    let services = lookup::all(&review.admission.storage, "v1", "Service", None).await?;
    let place = |service: &Value| (meta::namespace(service).to_owned(), meta::name(service).to_owned());
    // One of the same name is this one as it was, or the reason why there will be no second.
    let own = place(object);
    let used = node_port::in_use(services.iter().map(|service| &service.object).filter(|service| place(service) != own));
    if let Some(error) = node_port::refusal(object, &used) {
        return Err(Status::invalid(review.kind, review.asked, vec![error]).into());
    }
    let random = review.admission.identifiers.between(0, u64::from(u32::MAX));
    if !node_port::choose(object, used, u32::try_from(random).unwrap_or_default()) {
        return Err(Status::internal("failed to allocate a nodePort: range is full").into());
    }
    Ok(())
}
