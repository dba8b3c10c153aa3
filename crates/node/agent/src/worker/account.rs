//! Finds the Unix account that a team member's Pod is confined to (ADR 0057).

use std::{io, path::PathBuf, pin::pin};

use k8s_openapi::api::core::v1::Pod;
use piecework_accounts::{Account, check_group_sources};
use piecework_batch_api::{
    host_process::is_host_pod,
    team::{
        ACCOUNT_ANNOTATION, AccountId, ParseAccountError, WAITING_FOR_ACCOUNT_REASON, check_pod,
    },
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

/// Why a Pod cannot run as its account.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// The Pod asks for more than a member may, or this node cannot confine it to the account.
    #[error("node {node} cannot run a Pod as {account}: {reason}")]
    Refused { node: String, account: String, reason: Refusal },
    /// The name service gave no definite answer.
    #[error("node {node} cannot look the account up: {source}")]
    Unavailable { node: String, source: io::Error },
}

/// Why a node refuses an account.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Malformed(ParseAccountError),
    #[error("{}", .0.join("; "))]
    Unsupported(Vec<String>),
    #[error("other users can enter {}; make its mode 0700", .0.display())]
    OpenDataDirectory(PathBuf),
    #[error("it has no such account; ask the administrator to create it there")]
    NoAccount,
    #[error("the account has UID {0} there; it needs the same UID on all nodes")]
    OtherUid(u32),
    #[error("root cannot be confined; use a namespace without an account")]
    Root,
    #[error(transparent)]
    Task(io::Error),
}

/// Waits for a definite answer about a new Pod's account. Returns a rejection if it is refused.
pub async fn check(context: &Context, pod: &Pod) -> Option<Rejection> {
    let warn = |error: AccountError| {
        events::publish_warning(context, pod, None, WAITING_FOR_ACCOUNT_REASON, error.to_string());
    };
    loop {
        let mut lookup = pin!(find_current(context, pod));
        let result = loop {
            match timeout(ACCOUNT_RETRY_PERIOD, &mut lookup).await {
                Ok(result) => break result,
                Err(_) => warn(build_outage(
                    context,
                    io::Error::other("the name service has not answered"),
                )),
            }
        };
        match result {
            Ok(_) => return None,
            Err(error @ AccountError::Refused { .. }) => {
                return Some(Rejection {
                    reason: ACCOUNT_REFUSED.into(),
                    message: error.to_string(),
                });
            }
            Err(error) => warn(error),
        }
        sleep(ACCOUNT_RETRY_PERIOD).await;
    }
}

/// Checks an admitted Pod again and returns its account, if it has one. The Pod's time limit may be
/// running, so the last answer serves during an outage.
pub async fn find(context: &Context, pod: &Pod) -> Result<Option<PodAccount>, AccountError> {
    find_current(context, pod).await.or_else(|error| match error {
        AccountError::Refused { .. } => Err(error),
        AccountError::Unavailable { .. } => find_annotation(pod, ACCOUNT_ANNOTATION)
            .and_then(|id| context.accounts.lock().get(id).cloned().map(Some))
            .ok_or(error),
    })
}

fn build_outage(context: &Context, source: io::Error) -> AccountError {
    AccountError::Unavailable { node: context.facts.node_name.clone(), source }
}

async fn find_current(context: &Context, pod: &Pod) -> Result<Option<PodAccount>, AccountError> {
    let (Some(text), Some(spec)) = (find_annotation(pod, ACCOUNT_ANNOTATION), &pod.spec) else {
        return Ok(None);
    };
    let refuse = |reason| AccountError::Refused {
        node: context.facts.node_name.clone(),
        account: text.to_owned(),
        reason,
    };
    let id = text.parse::<AccountId>().map_err(|error| refuse(Refusal::Malformed(error)))?;
    let mut problems = check_pod(spec, &id);
    problems.extend(context.runtime.account_unsupported_reason(is_host_pod(spec)));
    if !problems.is_empty() {
        return Err(refuse(Refusal::Unsupported(problems)));
    }
    let data = context.paths.data().to_owned();
    let work = move || -> io::Result<_> {
        if !is_private(&data) {
            return Ok(Err(Refusal::OpenDataDirectory(data)));
        }
        let found = Account::find_by_name(&id.name)?;
        check_group_sources()?;
        Ok(confine(found, &id))
    };
    let answer = disk::run_blocking(work).await.map_err(|error| refuse(Refusal::Task(error)))?;
    let answer = answer.map_err(|error| build_outage(context, error))?;
    let account = answer.map_err(refuse)?;
    context.accounts.lock().insert(text.to_owned(), account.clone());
    Ok(Some(account))
}

fn confine(found: Option<Account>, id: &AccountId) -> Result<PodAccount, Refusal> {
    let Account { name, uid, gid, groups, home } = found.ok_or(Refusal::NoAccount)?;
    if uid != id.uid {
        return Err(Refusal::OtherUid(uid));
    }
    if uid == 0 {
        return Err(Refusal::Root);
    }
    Ok(PodAccount { name, uid, gid, groups, home: home.to_string_lossy().into_owned() })
}
