//! Finds the Unix account that a team member's Pod is confined to (ADR 0057).

use std::{io, pin::pin};

use k8s_openapi::api::core::v1::Pod;
use piecework_accounts::{Account, check_group_sources};
use piecework_batch_api::{
    host_process::is_host_pod,
    team::{ACCOUNT_ANNOTATION, AccountId, WAITING_FOR_ACCOUNT_REASON, check_pod},
};
use piecework_runtime::account::PodAccount;
use tokio::time::{sleep, timeout};

use crate::{
    context::{Context, events},
    host::disk,
    limits::ACCOUNT_RETRY_PERIOD,
    pod::{observed::Rejection, spec::find_annotation},
    volumes::confinement::is_private,
};

/// The reason of a Pod that this node cannot run as its account.
const ACCOUNT_REFUSED: &str = "AccountRefused";

enum AccountError {
    /// The Pod asks for more than a member may, or this node cannot confine it to the account.
    Refused(String),
    /// The name service gave no definite answer.
    Unavailable(String),
}

/// Waits for a definite answer about a new Pod's account. Returns a rejection if it is refused.
pub async fn check(context: &Context, pod: &Pod) -> Option<Rejection> {
    let warn = |reason: &str| {
        let message = describe_outage(context, reason);
        events::publish_warning(context, pod, None, WAITING_FOR_ACCOUNT_REASON, message);
    };
    loop {
        let mut lookup = pin!(find_current(context, pod));
        let result = loop {
            match timeout(ACCOUNT_RETRY_PERIOD, &mut lookup).await {
                Ok(result) => break result,
                Err(_) => warn("the name service has not answered"),
            }
        };
        match result {
            Ok(_) => return None,
            Err(AccountError::Refused(message)) => {
                return Some(Rejection { reason: ACCOUNT_REFUSED.into(), message });
            }
            Err(AccountError::Unavailable(reason)) => warn(&reason),
        }
        sleep(ACCOUNT_RETRY_PERIOD).await;
    }
}

/// Checks an admitted Pod again and returns its account, if it has one. The Pod's time limit may be
/// running, so the last answer serves during an outage.
pub async fn find(context: &Context, pod: &Pod) -> Result<Option<PodAccount>, String> {
    find_current(context, pod).await.or_else(|error| match error {
        AccountError::Refused(message) => Err(message),
        AccountError::Unavailable(reason) => find_annotation(pod, ACCOUNT_ANNOTATION)
            .and_then(|id| context.accounts.lock().get(id).cloned().map(Some))
            .ok_or_else(|| describe_outage(context, &reason)),
    })
}

fn describe_outage(context: &Context, reason: &str) -> String {
    format!("node {} cannot look the account up: {reason}", context.facts.node_name)
}

async fn find_current(context: &Context, pod: &Pod) -> Result<Option<PodAccount>, AccountError> {
    let (Some(text), Some(spec)) = (find_annotation(pod, ACCOUNT_ANNOTATION), &pod.spec) else {
        return Ok(None);
    };
    let refuse = |reason: String| {
        let node = &context.facts.node_name;
        AccountError::Refused(format!("node {node} cannot run a Pod as {text}: {reason}"))
    };
    let id = text.parse::<AccountId>().map_err(|error| refuse(error.to_string()))?;
    let mut problems = check_pod(spec, &id);
    problems.extend(context.runtime.account_unsupported_reason(is_host_pod(spec)));
    if !problems.is_empty() {
        return Err(refuse(problems.join("; ")));
    }
    let data = context.paths.data().to_owned();
    let work = move || -> io::Result<_> {
        if !is_private(&data) {
            let data = data.display();
            return Ok(Err(format!("other users can enter {data}; make its mode 0700")));
        }
        let found = Account::find_by_name(&id.name)?;
        check_group_sources()?;
        Ok(confine(found, &id))
    };
    let answer = disk::run_blocking(work).await.map_err(refuse)?;
    let answer = answer.map_err(|error| AccountError::Unavailable(error.to_string()))?;
    let account = answer.map_err(refuse)?;
    context.accounts.lock().insert(text.to_owned(), account.clone());
    Ok(Some(account))
}

fn confine(found: Option<Account>, id: &AccountId) -> Result<PodAccount, String> {
    let Account { name, uid, gid, groups, home } =
        found.ok_or("it has no such account; ask the administrator to create it there")?;
    if uid != id.uid {
        return Err(format!("the account has UID {uid} there; it needs the same UID on all nodes"));
    }
    if uid == 0 {
        return Err("root cannot be confined; use a namespace without an account".into());
    }
    Ok(PodAccount { name, uid, gid, groups, home: home.to_string_lossy().into_owned() })
}
