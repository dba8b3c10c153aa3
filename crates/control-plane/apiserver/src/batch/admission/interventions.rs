//! Records who holds or cancels a Job or CronJob, and enforces holds (spec/team.md).
//!
//! Values that the client sends are replaced, not rejected, so exported manifests can be applied.

use piecework_api::meta::set_annotation;
use piecework_batch_api::{
    extensions::{
        CANCEL_ANNOTATION,
        intervention::{
            CANCELLED_BY_ANNOTATION, HELD_BY_ANNOTATION, ITEMS_CANCELLED_BY_ANNOTATION,
        },
    },
    items::steering::CANCELLED_ITEMS_ANNOTATION,
    usage::find_submitter,
};
use piecework_json::Value;

use super::accounts::find_account;
use crate::{admission::AdmissionReview, error::ApiResult, strategy::Plugin};

/// Removes the annotations from a new object.
pub(crate) fn clear(object: &mut Value) {
    for key in [HELD_BY_ANNOTATION, CANCELLED_BY_ANNOTATION, ITEMS_CANCELLED_BY_ANNOTATION] {
        set_annotation(object, key, None);
    }
}

/// Sets the annotations of an updated object. `patch` is the request's body if it is a patch.
///
/// # Errors
///
/// Fails with 403 if anyone but an administrator resumes a held object.
pub(crate) async fn record(
    review: &AdmissionReview<'_>,
    new: &mut Value,
    patch: &Value,
) -> ApiResult<()> {
    let Some(old) = review.old.filter(|_| review.plugins().contains(&Plugin::Intervention)) else {
        return Ok(());
    };
    let user = review.requester.user.as_str();

    let mut holder = read(old, HELD_BY_ANNOTATION);
    if is_suspended(new) {
        // A member who suspends the Job first must not prevent the hold.
        if (!is_suspended(old) || is_suspended(patch))
            && find_account(review).await?.is_some()
            && review.is_from_administrator().await?
        {
            holder = Some(user);
        }
    } else if let Some(holder) = holder.take()
        && !review.is_from_administrator().await?
    {
        return Err(review.forbid(&format!("it is held by {holder}; ask them to resume it")));
    }
    set_annotation(new, HELD_BY_ANNOTATION, holder);

    let cancels = read(new, CANCEL_ANNOTATION) == Some("true")
        && read(old, CANCEL_ANNOTATION) != Some("true");
    let cancels_items =
        read(new, CANCELLED_ITEMS_ANNOTATION) != read(old, CANCELLED_ITEMS_ANNOTATION);
    for (key, is_new) in
        [(CANCELLED_BY_ANNOTATION, cancels), (ITEMS_CANCELLED_BY_ANNOTATION, cancels_items)]
    {
        let mut users: Vec<&str> = read(old, key).iter().flat_map(|all| all.split(", ")).collect();
        // Outside a team, submitters who cancel their own Job are not recorded.
        if is_new
            && !users.contains(&user)
            && (find_submitter(old) != Some(user) || find_account(review).await?.is_some())
        {
            users.push(user);
        }
        set_annotation(new, key, (!users.is_empty()).then(|| users.join(", ")).as_deref());
    }
    Ok(())
}

fn read<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

fn is_suspended(object: &Value) -> bool {
    object["spec"]["suspend"] == true
}
