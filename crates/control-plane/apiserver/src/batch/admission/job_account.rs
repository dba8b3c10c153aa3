//! Records the account that a Job runs as, and refuses a rerun under another one (spec/team.md).
//!
//! A rerun arrives with the account and the submitter of the earlier Job.

use piecework_api::meta::set_annotation;
use piecework_batch_api::{
    items::RERUN_OF_ANNOTATION,
    team::{ACCOUNT_ANNOTATION, AccountId, read_annotation},
    usage::find_submitter,
};
use piecework_json::Value;

use super::accounts::find_account;
use crate::{admission::AdmissionReview, error::ApiResult};

/// Gives a new Job the account of its namespace, or else that of the server.
pub(crate) async fn mutate(review: &AdmissionReview<'_>, job: &mut Value) -> ApiResult<()> {
    let member = find_account(review).await?;
    let account = member.as_ref().or(review.admission.server_account.get());
    check_rerun(review, job, account)?;
    set_annotation(job, ACCOUNT_ANNOTATION, account.map(AccountId::to_string).as_deref());
    Ok(())
}

fn check_rerun(
    review: &AdmissionReview<'_>,
    job: &Value,
    account: Option<&AccountId>,
) -> ApiResult<()> {
    if job["metadata"]["annotations"][RERUN_OF_ANNOTATION].is_null() {
        return Ok(());
    }
    if let Some(Ok(earlier)) = read_annotation(job).map(str::parse::<AccountId>)
        && account.is_none_or(|account| account.uid != earlier.uid)
    {
        return Err(review.forbid(&format!(
            "it repeats a Job of the account {earlier}, but would not run as that account here; if \
             you trust it, submit its manifest without the annotation {ACCOUNT_ANNOTATION}"
        )));
    }
    if review.admission.shares_history.get() == Some(&true)
        && let Some(submitter) = find_submitter(job).filter(|name| *name != review.requester.user)
    {
        return Err(review.forbid(&format!(
            "it repeats a Job of {submitter}, whom a temporary server does not restrict; rerun it \
             on its own server"
        )));
    }
    Ok(())
}
