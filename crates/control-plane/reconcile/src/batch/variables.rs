//! Decides when the Secrets with a caller's variables are deleted.

use k8s_openapi::{api::batch::v1::Job, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use piecework_batch_api::{
    extensions::NOTICE_FINALIZER,
    variables::{format_secret_prefix, list_secrets},
};

use crate::{job::conditions, ownership};

/// Returns the names of the Secrets that `job` needed, once it and its notice have ended.
pub fn list_expired(job: &Job) -> Vec<String> {
    let has_ended =
        conditions::is_finished(job) && !ownership::has_finalizer(&job.metadata, NOTICE_FINALIZER);
    if has_ended { list_secrets(job) } else { Vec::new() }
}

/// Returns whether a Secret was created for `job` alone, unlike that of a schedule. A submission
/// sets the owner after creating the Job, which may have ended by then.
pub fn is_own(job: &Job, secret: &ObjectMeta) -> bool {
    let prefix = format_secret_prefix(job.metadata.name.as_deref().unwrap_or_default());
    let mut owners = secret.owner_references.iter().flatten();
    secret.name.as_ref().is_some_and(|name| name.starts_with(&prefix))
        && owners.all(|owner| owner.uid == ownership::uid(&job.metadata))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn build_job(conditions: Value, finalizers: Value) -> Job {
        let refer = |name: &str, secret: &str, key: &str| json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}});
        let env = [
            refer("PIECEWORK_CALLER", "a-env-1", "variables"),
            refer("TOKEN", "a-env-2", "piecework-env.TOKEN"),
            refer("PASSWORD", "a-env-of-the-user", "PASSWORD"),
        ];
        from_value(json!({
            "metadata": {"name": "a", "uid": "u", "finalizers": finalizers},
            "spec": {"template": {"spec": {"containers": [{"name": "c", "env": env}]}}},
            "status": {"conditions": conditions},
        }))
        .unwrap()
    }

    #[test]
    fn variables_expire_when_the_job_and_its_notice_have_ended() {
        let failed = json!([{"type": "Failed", "status": "True"}]);
        assert_eq!(list_expired(&build_job(failed.clone(), json!([]))), ["a-env-1", "a-env-2"]);
        assert!(list_expired(&build_job(failed, json!([NOTICE_FINALIZER]))).is_empty());
        assert!(list_expired(&build_job(json!([]), json!([]))).is_empty());
    }

    #[test]
    fn only_a_secret_that_was_created_for_the_job_is_its_own() {
        let job = build_job(json!([]), json!([]));
        for (name, owners, expected) in [
            ("a-env-1", &[][..], true),
            ("a-env-1", &["u"], true),
            ("a-env-1", &["schedule"], false),
            ("b-env-1", &[], false),
        ] {
            let own = |uid| json!({"apiVersion": "", "kind": "", "name": "", "uid": uid});
            let owners = Vec::from_iter(owners.iter().map(own));
            let secret = from_value(json!({"name": name, "ownerReferences": owners})).unwrap();
            assert_eq!(is_own(&job, &secret), expected, "{secret:?}");
        }
    }
}
