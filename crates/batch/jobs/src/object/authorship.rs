//! Tells the caller's own Jobs from those that another user controls (spec/team.md).

use std::{cmp::Reverse, sync::Arc};

use k8s_openapi::api::{
    authentication::v1::{SelfSubjectReview, UserInfo},
    batch::v1::Job,
    core::v1::Namespace,
};
use kube::ResourceExt;
use piecework_batch_api::{
    extensions::SUBMITTER_ANNOTATION,
    team::{ACCOUNT_ANNOTATION, AccountId},
};
use piecework_client::{
    path::{escape, namespace_path},
    untyped::{ApiClient, Failure},
};
use piecework_explain::text::neutralize;
use piecework_reconcile::job::conditions::is_finished;

use crate::{
    command::caller::Caller,
    object::{
        access::find_annotation,
        fields::encode,
        requests::{decode, list_typed},
    },
};

const REVIEW_PATH: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// Returns the printable name of the user whom `job` belongs to, unless that is the caller or the
/// server records none, as on Kubernetes. The Job must come from the server or its history.
///
/// # Errors
///
/// Fails if the server cannot say who the caller is.
pub async fn find_other_user(
    client: &ApiClient,
    job: &Job,
    caller: &Caller,
) -> Result<Option<String>, Failure> {
    if find_annotation(job, SUBMITTER_ANNOTATION).is_none() {
        return Ok(None);
    }
    Ok(compare_user(job, read_user(client).await?, caller.user.uid).as_deref().map(neutralize))
}

/// Returns the unfinished Jobs that the user of this process submitted, newest first. If the user
/// has named the namespace and it is a member's, returns that member's Jobs.
///
/// # Errors
///
/// Fails if the server does not record who submitted a Job, or if a request fails.
pub async fn list_own_unfinished_jobs(
    client: &ApiClient,
    namespace: &str,
    is_named: bool,
) -> Result<Vec<Arc<Job>>, Failure> {
    let mut jobs = list_typed::<Job>(client, &namespace_path::<Job>(namespace)).await?;
    jobs.retain(|job| !is_finished(job));
    if let Some(job) = jobs.iter().find(|job| find_annotation(job, SUBMITTER_ANNOTATION).is_none())
    {
        return Err(Failure::usage(format!(
            "cannot tell which Jobs are yours: the server has not recorded who submitted job/{}; \
             name the Jobs instead",
            job.name_any()
        )));
    }
    if !(is_named && belongs_to_member(client, namespace).await?) {
        let user = read_user(client).await?;
        let uid = rustix::process::geteuid().as_raw();
        jobs.retain(|job| compare_user(job, user.clone(), uid).is_none());
    }
    jobs.sort_by_key(|job| Reverse(job.creation_timestamp()));
    Ok(jobs)
}

async fn belongs_to_member(client: &ApiClient, namespace: &str) -> Result<bool, Failure> {
    match client.get(&format!("/api/v1/namespaces/{}", escape(namespace))).await {
        Err(failure) if matches!(failure.code(), 403 | 404) => Ok(false),
        found => Ok(decode::<Namespace>(&found?)?.annotations().contains_key(ACCOUNT_ANNOTATION)),
    }
}

/// Asks the server who the client is.
pub async fn read_user(client: &ApiClient) -> Result<UserInfo, Failure> {
    let review = client.post(REVIEW_PATH, &encode(&SelfSubjectReview::default())?).await?;
    let status = decode::<SelfSubjectReview>(&review)?.status;
    Ok(status.and_then(|status| status.user_info).unwrap_or_default())
}

fn compare_user(job: &Job, user: UserInfo, uid: u32) -> Option<String> {
    let is_in = |group: &str| user.groups.iter().flatten().any(|each| each == group);
    // A Job that a Pod creates gets that Pod's submitter, so a service account never matches the
    // name. It counts as the owner of the Jobs in its namespace.
    if is_in(&format!("system:serviceaccounts:{}", job.namespace().unwrap_or_default())) {
        return None;
    }
    let submitter = find_annotation(job, SUBMITTER_ANNOTATION)?;
    if user.username.as_deref() != Some(submitter) {
        return Some(submitter.to_owned());
    }
    // Every data directory's administrator has the same user name, so only the Unix account tells
    // two of them apart.
    let account: AccountId = find_annotation(job, ACCOUNT_ANNOTATION)?.parse().ok()?;
    (is_in("system:masters") && account.uid != uid).then_some(account.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::access::set_annotation;

    #[test]
    fn users_are_compared_by_name_and_administrators_also_by_uid() {
        let alice = Some("alice:1001");
        for (submitter, account, name, group, uid, expected) in [
            ("alice", alice, "alice", "piecework:members", 501, None),
            ("alice", alice, "bob", "piecework:members", 1001, Some("alice")),
            ("alice", None, "admin", "system:masters", 0, Some("alice")),
            ("admin", alice, "admin", "system:masters", 0, Some("alice")),
            ("admin", alice, "admin", "system:masters", 1001, None),
            ("admin", None, "admin", "system:masters", 1001, None),
            ("alice", alice, "robot", "system:serviceaccounts:lab", 0, None),
            ("alice", alice, "robot", "system:serviceaccounts:bob", 0, Some("alice")),
        ] {
            let mut job = Job::default();
            job.metadata.namespace = Some("lab".into());
            set_annotation(&mut job, SUBMITTER_ANNOTATION, submitter);
            if let Some(account) = account {
                set_annotation(&mut job, ACCOUNT_ANNOTATION, account);
            }
            let groups = Some(vec![group.into()]);
            let user = UserInfo { username: Some(name.into()), groups, ..UserInfo::default() };
            assert_eq!(compare_user(&job, user, uid).as_deref(), expected, "{name} {group} {uid}");
        }
    }
}
