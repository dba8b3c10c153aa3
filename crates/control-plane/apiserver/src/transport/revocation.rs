//! Ends watches and streams when an account that they depend on leaves the team.

use std::time::Duration;

use piecework_batch_api::team::AccountId;
use tokio::{sync::watch, time::Instant};

use super::pipeline::Pipeline;
use crate::{
    authn::team::{self, MEMBERSHIP_TTL, Team},
    authz::{self, ResourceAttributes},
    error::ApiResult,
    request::{
        RequestInfo,
        path::RequestTarget,
        route::Route,
        shutdown::{ShutdownSignal, wait_for_shutdown},
    },
};

/// How long a request stays open while the name service fails.
const OUTAGE_GRACE: Duration = Duration::from_secs(60);

/// Makes the stop signal of an authorized request also fire when its caller, or the member who
/// granted it, leaves.
pub(super) async fn stop_on_departure(
    pipeline: &Pipeline,
    request: &mut RequestInfo,
    route: &Route,
) -> ApiResult<()> {
    let (Some(team), Some(_), RequestTarget::Resource(path)) =
        (pipeline.authenticator.team.get(), &request.stop, &route.target)
    else {
        return Ok(());
    };
    let selector = request.query.get_non_empty("fieldSelector");
    let attributes = ResourceAttributes::new(route.verb.name(), path, selector);
    let grantor = authz::find_grantor(&pipeline.authorizer, &request.caller, &attributes).await?;
    let mut accounts = Vec::from_iter(grantor);
    let storage = &pipeline.handlers.storage;
    accounts.extend(team::find_account(storage, &request.caller).await?);
    if let Some(impersonator) = &request.impersonator {
        accounts.extend(team::find_account(storage, impersonator).await?);
    }
    if accounts.is_empty() {
        return Ok(());
    }
    let (stop, stopping) = watch::channel(false);
    let mut shutdown = request.stop.replace(ShutdownSignal(stopping));
    let team = team.clone();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stop.closed() => {}
            () = wait_for_shutdown(&mut shutdown) => {}
            () = wait_for_departure(&team, &accounts) => {}
        }
        let _ = stop.send(true);
    });
    Ok(())
}

async fn wait_for_departure(team: &Team, accounts: &[AccountId]) {
    let mut confirmed_at = Instant::now();
    while confirmed_at.elapsed() < OUTAGE_GRACE {
        tokio::time::sleep(MEMBERSHIP_TTL).await;
        let mut is_confirmed = true;
        for account in accounts {
            match team.check_member(account).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return,
                Err(_) => is_confirmed = false,
            }
        }
        if is_confirmed {
            confirmed_at = Instant::now();
        }
    }
}
