//! The annotations that say who holds or has cancelled a Job. Only the API server sets them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The administrator who has suspended a member's Job or CronJob.
pub const HELD_BY_ANNOTATION: &str = "piecework.dev/held-by";
/// The user who has cancelled a Job.
pub const CANCELLED_BY_ANNOTATION: &str = "piecework.dev/cancelled-by";
/// The users who have cancelled single items of a Job, separated by `, `.
pub const ITEMS_CANCELLED_BY_ANNOTATION: &str = "piecework.dev/items-cancelled-by";

/// Returns the administrator who holds a Job or CronJob.
pub fn find_holder(metadata: &ObjectMeta) -> Option<&String> {
    metadata.annotations.as_ref()?.get(HELD_BY_ANNOTATION)
}

/// Returns ` by USER` for the annotation `key`, or an empty string if it is missing.
pub fn format_by(metadata: &ObjectMeta, key: &str) -> String {
    let user = metadata.annotations.as_ref().and_then(|all| all.get(key));
    user.map(|user| format!(" by {user}")).unwrap_or_default()
}
