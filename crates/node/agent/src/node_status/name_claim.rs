//! Prevents two agents from using the same node name, which would run every Pod twice.
//!
//! An agent waits until the other agent's Lease has expired. Expiry is measured on the local clock
//! and restarts after an API outage, during which the other agent could not renew.

use std::time::Duration;

use k8s_openapi::api::{
    coordination::v1::{Lease, LeaseSpec},
    core::v1::Node,
};
use piecework_api::node_lease::NAMESPACE;
use piecework_client::{
    Api,
    backoff::{Backoff, RetryLimits},
    error_log::format_api_error,
    patch::is_transient,
};
use tokio::time::{Instant, sleep};

use super::node::NodeInfo;
use crate::{
    host::info::HostInfo,
    limits::{LEASE_SECONDS, NODE_RETRY_BASE, NODE_RETRY_CAP},
};

/// Builds the agent's identity from `data_id` (`Registration::identity`) and the system UUID, so
/// that a cloned disk yields a different identity.
pub fn build_identity(data_id: &str, host_info: &HostInfo) -> String {
    if data_id.is_empty() { String::new() } else { format!("{data_id} {}", host_info.system_uuid) }
}

/// Waits until the other agent's Lease has been unchanged for its full duration. Returns
/// immediately if there is no other agent or the API returns a permanent error.
pub async fn wait(client: &kube::Client, node_info: &NodeInfo) {
    if node_info.identity.is_empty() {
        return;
    }
    let name = &node_info.name;
    let mut backoff = Backoff::new(RetryLimits { base: NODE_RETRY_BASE, cap: NODE_RETRY_CAP });
    let mut seen: Option<(LeaseSpec, Instant)> = None;
    loop {
        match get_conflicting_lease(client, node_info).await {
            Ok(Some(lease)) => {
                let seconds =
                    lease.lease_duration_seconds.unwrap_or(LEASE_SECONDS).max(0).unsigned_abs();
                let since = seen
                    .filter(|(previous, _)| *previous == lease)
                    .map_or_else(Instant::now, |(_, since)| since);
                let remaining = Duration::from_secs(seconds.into()).saturating_sub(since.elapsed());
                if remaining.is_zero() {
                    return;
                }
                tracing::warn!(
                    "another agent is node {name}: choose another name with --node-name. If that \
                     was this host with a different data directory, startup continues within {} s",
                    remaining.as_secs()
                );
                seen = Some((lease, since));
                backoff.reset();
                sleep(remaining.min(NODE_RETRY_CAP)).await;
            }
            Err(error) if is_transient(&error) => {
                tracing::warn!(
                    "failed to check whether another agent is node {name}; retrying: {}",
                    format_api_error(&error)
                );
                seen = None;
                sleep(backoff.record_failure()).await;
            }
            Ok(None) | Err(_) => return,
        }
    }
}

/// Returns the Lease if another agent has registered under this name.
async fn get_conflicting_lease(
    client: &kube::Client,
    node_info: &NodeInfo,
) -> Result<Option<LeaseSpec>, kube::Error> {
    let node = Api::<Node>::all(client.clone()).get_opt(&node_info.name).await?;
    if !node.is_some_and(|node| node_info.is_owned_by_other(&node)) {
        return Ok(None);
    }
    let lease =
        Api::<Lease>::namespaced(client.clone(), NAMESPACE).get_opt(&node_info.name).await?;
    Ok(lease.and_then(|lease| lease.spec))
}

#[cfg(test)]
mod tests {
    use axum::{Router, extract::Request, http::StatusCode};
    use serde_json::json;

    use super::*;
    use crate::node_status::node::tests::node_info;

    fn with_identity(identity: &str) -> NodeInfo {
        NodeInfo { identity: identity.into(), ..node_info() }
    }

    /// Returns the seconds taken to claim the name. `renewals` maps elapsed seconds to the other
    /// agent's renewal count, or to `None` during an API outage.
    async fn seconds_to_claim(renewals: fn(u64) -> Option<u64>) -> u64 {
        let start = Instant::now();
        let server: Router = Router::new().fallback(move |request: Request| async move {
            let Some(renewals) = renewals(start.elapsed().as_secs()) else {
                return (StatusCode::SERVICE_UNAVAILABLE, String::new());
            };
            // The other agent's clock is years behind.
            let lease = json!({
                "spec": {
                    "leaseDurationSeconds": 40,
                    "renewTime": format!("2020-01-01T00:00:{renewals:02}.000000Z"),
                },
            });
            let is_lease_request = request.uri().path().contains("/leases/");
            let object = if is_lease_request { lease } else { with_identity("other").build_node() };
            (StatusCode::OK, object.to_string())
        });
        wait(&kube::Client::new(server, "default"), &with_identity("own")).await;
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn claims_name_after_lease_expires_without_outage() {
        assert_eq!(seconds_to_claim(|_| Some(0)).await, 40);
        // Alive for a minute.
        assert_eq!(seconds_to_claim(|second| Some(second.min(60) / 10)).await, 100);
        // Alive for 130 s, including a 70 s API outage.
        let after_an_outage = seconds_to_claim(|second| match second {
            0..20 => Some(second / 10),
            20..90 => None,
            _ => Some(second.min(130) / 10),
        });
        let after_an_outage = after_an_outage.await;
        assert!((170..180).contains(&after_an_outage), "{after_an_outage}");
    }

    #[test]
    fn cloned_disk_has_different_identity() {
        let identity_on = |uuid: &str| {
            build_identity("data", &HostInfo { system_uuid: uuid.into(), ..HostInfo::default() })
        };
        assert!(identity_on("a") == identity_on("a") && identity_on("a") != identity_on("b"));
        assert_eq!(
            build_identity("", &HostInfo::default()),
            "",
            "an empty identity disables the check"
        );
    }
}
