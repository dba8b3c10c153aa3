//! Finds the Unix account that a team member's Pod is confined to (ADR 0057).

use k8s_openapi::api::core::v1::Pod;
use piecework_accounts::Account;
use piecework_api::{
    host_process::is_host_pod,
    team::{ACCOUNT_ANNOTATION, AccountId, check_pod},
};
use piecework_runtime::account::PodAccount;

use crate::{
    context::Context,
    host::disk,
    pod::{observed::Rejection, spec::find_annotation},
    volumes::confinement::is_private,
};

/// The reason of a Pod that this node cannot run as its account.
const ACCOUNT_REFUSED: &str = "AccountRefused";

/// Returns a rejection if [`find`] fails.
pub async fn check(context: &Context, pod: &Pod) -> Option<Rejection> {
    let message = find(context, pod).await.err()?;
    Some(Rejection { reason: ACCOUNT_REFUSED.into(), message })
}

/// Checks the Pod and looks its account up, if it has one.
///
/// # Errors
///
/// Fails if the Pod asks for more than a member may, or this node cannot confine it to the account.
pub async fn find(context: &Context, pod: &Pod) -> Result<Option<PodAccount>, String> {
    let (Some(text), Some(spec)) = (find_annotation(pod, ACCOUNT_ANNOTATION), &pod.spec) else {
        return Ok(None);
    };
    let refuse = |reason: String| {
        format!("node {} cannot run a Pod as {text}: {reason}", context.facts.node_name)
    };
    let id = text.parse::<AccountId>().map_err(|error| refuse(error.to_string()))?;
    let mut problems = check_pod(spec, &id);
    problems.extend(context.runtime.account_unsupported_reason(is_host_pod(spec)));
    if !problems.is_empty() {
        return Err(refuse(problems.join("; ")));
    }
    let data = context.paths.data().to_owned();
    let work = move || match is_private(&data) {
        true => look_up(&id),
        false => Err(format!("other users can enter {}; make its mode 0700", data.display())),
    };
    disk::run_blocking(work).await.flatten().map(Some).map_err(refuse)
}

fn look_up(id: &AccountId) -> Result<PodAccount, String> {
    let Account { name, uid, gid, groups, .. } = Account::find_by_name(&id.name)
        .map_err(|error| format!("failed to look the account up: {error}"))?
        .ok_or("it has no such account; ask the administrator to create it there")?;
    if uid != id.uid {
        return Err(format!("the account has UID {uid} there; it needs the same UID on all nodes"));
    }
    if uid == 0 {
        return Err("root cannot be confined; use a namespace without an account".into());
    }
    Ok(PodAccount { name, uid, gid, groups })
}
