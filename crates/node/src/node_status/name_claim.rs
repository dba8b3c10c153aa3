//! Two machines must not be one node, or every Pod would run twice: an agent waits until nobody else lives under its Node's name.
//!
//! In: the announcement, the Node and its Lease as they stand. Out: time passes. Never: trusts the clock of another machine; takes an agent
//! for dead that could not have renewed its Lease, because the server was away.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use piecework_api::node_lease::NAMESPACE;
use piecework_client::Api;
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_client::error_log::plain;
use piecework_client::patch::is_transient;
use tokio::time::{Instant, sleep};

use super::node::Announcement;
use crate::host::info::Facts;
use crate::limits::{LEASE_SECONDS, NODE_RETRY_BASE, NODE_RETRY_CAP};

/// Of an agent's data on this very machine: whoever copies a disk copies the data too. `of_data`: see `Registration::identity`.
pub fn identity(of_data: &str, facts: &Facts) -> String {
    if of_data.is_empty() { String::new() } else { format!("{of_data} {}", facts.system_uuid) }
}

/// Comes back when the other agent's Lease has not changed for as long as it is good, or at once if there is no other. What a server does
/// not tell is no reason to wait.
pub async fn wait(client: &kube::Client, announcement: &Announcement) {
    if announcement.identity.is_empty() {
        return;
    }
    let name = &announcement.name;
    let mut backoff = Backoff::new(RetryLimits { base: NODE_RETRY_BASE, cap: NODE_RETRY_CAP });
    let mut seen: Option<(LeaseSpec, Instant)> = None;
    loop {
        match lease_of_another(client, announcement).await {
            Ok(Some(lease)) => {
                let seconds = lease.lease_duration_seconds.unwrap_or(LEASE_SECONDS).max(0).unsigned_abs();
                let since = seen.filter(|(known, _)| *known == lease).map_or_else(Instant::now, |(_, since)| since);
                let left = Duration::from_secs(seconds.into()).saturating_sub(since.elapsed());
                if left.is_zero() {
                    return;
                }
                tracing::warn!(
                    "another agent is node {name}: choose another name with --node-name. If it was this machine with other data, this goes on within {} s",
                    left.as_secs()
                );
                seen = Some((lease, since));
                backoff.reset();
                sleep(left.min(NODE_RETRY_CAP)).await;
            }
            Err(error) if is_transient(&error) => {
                tracing::warn!("nobody says whether another agent is node {name}; trying again: {}", plain(&error));
                seen = None;
                sleep(backoff.fail()).await;
            }
            Ok(None) | Err(_) => return,
        }
    }
}

/// What the agent that has announced itself under this name last wrote.
async fn lease_of_another(client: &kube::Client, announcement: &Announcement) -> Result<Option<LeaseSpec>, kube::Error> {
    let node = Api::<Node>::all(client.clone()).get_opt(&announcement.name).await?;
    if !node.is_some_and(|node| announcement.is_anothers(&node)) {
        return Ok(None);
    }
    let lease = Api::<Lease>::namespaced(client.clone(), NAMESPACE).get_opt(&announcement.name).await?;
    Ok(lease.and_then(|lease| lease.spec))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::Request;
    use axum::http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::node_status::node::tests::announcement;

    fn of(identity: &str) -> Announcement {
        Announcement { identity: identity.into(), ..announcement() }
    }

    /// Seconds until an agent has the name. `renewals`: how often the other one has renewed its Lease by then; None: the server is away.
    async fn waited(renewals: fn(u64) -> Option<u64>) -> u64 {
        let begun = Instant::now();
        let server: Router = Router::new().fallback(move |request: Request| async move {
            let Some(renewals) = renewals(begun.elapsed().as_secs()) else { return (StatusCode::SERVICE_UNAVAILABLE, String::new()) };
            // By a clock that is years behind.
            let lease = json!({"spec": {"leaseDurationSeconds": 40, "renewTime": format!("2020-01-01T00:00:{renewals:02}.000000Z")}});
            let asked_for_lease = request.uri().path().contains("/leases/");
            let object = if asked_for_lease { lease } else { of("other").node() };
            (StatusCode::OK, object.to_string())
        });
        wait(&kube::Client::new(server, "default"), &of("own")).await;
        begun.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_free_when_its_agent_was_silent_and_could_have_spoken() {
        assert_eq!(waited(|_| Some(0)).await, 40);
        // Alive for a minute.
        assert_eq!(waited(|second| Some(second.min(60) / 10)).await, 100);
        // Alive for 130 s, and for 70 of them neither heard nor able to renew.
        let after_an_outage = waited(|second| match second {
            0..20 => Some(second / 10),
            20..90 => None,
            _ => Some(second.min(130) / 10),
        });
        let after_an_outage = after_an_outage.await;
        assert!((170..180).contains(&after_an_outage), "{after_an_outage}");
    }

    #[test]
    fn a_copied_disk_makes_another_agent() {
        let on = |uuid: &str| identity("data", &Facts { system_uuid: uuid.into(), ..Facts::default() });
        assert!(on("a") == on("a") && on("a") != on("b"));
        assert_eq!(identity("", &Facts::default()), "", "who has no identity asks nobody");
    }
}
