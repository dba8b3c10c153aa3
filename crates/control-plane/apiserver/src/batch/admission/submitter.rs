//! Records to whom a workload or Pod is charged (spec/usage.md 1).
//!
//! A value that the client sends is replaced, not rejected, so exported manifests can be applied.

use piecework_api::{
    kinds::{self, Kind},
    meta::{self, set_annotation},
};
use piecework_batch_api::{
    extensions::SUBMITTER_ANNOTATION, items::RERUN_OF_ANNOTATION,
    run_time::MAX_RUN_TIME_ANNOTATION, team, usage::find_submitter,
};
use piecework_json::Value;

use super::accounts::find_account;
use crate::{
    admission::AdmissionReview,
    error::ApiResult,
    identity::{Identity, is_control_plane, is_superuser},
    storage::lookup,
    strategy::{KindStrategy, Plugin},
};

/// Sets the submitter of a new object.
pub(crate) async fn mutate(review: &AdmissionReview<'_>, object: &mut Value) -> ApiResult<()> {
    if !KindStrategy::for_kind(review.kind).has_submitter {
        return Ok(());
    }
    let submitter = match find_account(review).await? {
        Some(account) => account.name,
        None => inherit(review, object).await?.unwrap_or_else(|| review.requester.user.clone()),
    };
    object["metadata"]["annotations"][SUBMITTER_ANNOTATION] = Value::from(submitter);
    Ok(())
}

/// Undoes any change of the submitter, the maximum run time or a Job's account in an update.
pub(crate) fn preserve(kind: &Kind, new: &mut Value, old: &Value) {
    let strategy = KindStrategy::for_kind(kind);
    if strategy.has_submitter {
        set_annotation(new, SUBMITTER_ANNOTATION, find_submitter(old));
        let max_run_time = old["metadata"]["annotations"][MAX_RUN_TIME_ANNOTATION].as_str();
        set_annotation(new, MAX_RUN_TIME_ANNOTATION, max_run_time);
    }
    if strategy.admission.contains(&Plugin::AccountJob) {
        set_annotation(new, team::ACCOUNT_ANNOTATION, team::read_annotation(old));
    }
}

/// Returns the submitter of the object on whose behalf the requester acts.
async fn inherit(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<Option<String>> {
    let requester = review.requester;
    // An administrator's rerun keeps its submitter. Otherwise another user's command would from
    // then on look like the administrator's own.
    if is_superuser(requester)
        && object["metadata"]["annotations"][RERUN_OF_ANNOTATION].is_string()
        && let Some(earlier) = find_submitter(object)
    {
        return Ok(Some(earlier.to_owned()));
    }
    let [api_version, kind, name, uid] = match meta::controller(object) {
        // Anyone else could name another user's object as the owner.
        Some(owner) if is_control_plane(requester) => ["apiVersion", "kind", "name", "uid"]
            .map(|field| owner[field].as_str().unwrap_or_default()),
        _ => [
            "v1",
            "Pod",
            get_extra(requester, "authentication.kubernetes.io/pod-name"),
            get_extra(requester, "authentication.kubernetes.io/pod-uid"),
        ],
    };
    let kind = kinds::by_kind(api_version, kind);
    let Some(kind) = kind.filter(|kind| KindStrategy::for_kind(kind).has_submitter) else {
        return Ok(None);
    };
    let parent = lookup::find(&review.admission.storage, kind, review.namespace, name).await?;
    let parent = parent.filter(|parent| meta::uid(&parent.object) == uid);
    // An unknown submitter stays unknown, instead of becoming the controller.
    Ok(parent.map(|parent| find_submitter(&parent.object).unwrap_or_default().to_owned()))
}

fn get_extra<'a>(requester: &'a Identity, key: &str) -> &'a str {
    requester.extra.get(key).and_then(|values| values.first()).map_or("", String::as_str)
}
