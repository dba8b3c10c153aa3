//! Limits the rate of Normal Events from all nodes together (ADR 0031).

use std::time::Duration;

use parking_lot::Mutex;
use piecework_api::status::Status;
use piecework_json::Value;
use tokio::time::Instant;

use crate::{
    error::ApiResult,
    identity::{Identity, node_name},
};

/// The sustained rate. It equals an agent's own limit, so a single node is never rejected.
const EVENTS_PER_SECOND: u32 = 50;
/// A burst may use this many seconds of the rate. A rejected node is told to pause as long.
const BURST_SECONDS: u32 = 20;

/// A token bucket, represented by the time at which it will be full.
#[derive(Default)]
pub(super) struct EventRateLimit(Mutex<Option<Instant>>);

impl EventRateLimit {
    /// Counts a new Event, or fails with 429.
    pub(super) fn admit(&self, requester: &Identity, event: &Value) -> ApiResult<()> {
        if node_name(requester).is_none() || event["type"].as_str() != Some("Normal") {
            return Ok(());
        }
        let (mut full_at, now) = (self.0.lock(), Instant::now());
        let from = full_at.map_or(now, |time| time.max(now));
        if from - now >= Duration::from_secs(BURST_SECONDS.into()) {
            let message = format!(
                "nodes are creating more than {EVENTS_PER_SECOND} Normal Events per second; \
                 try again later"
            );
            return Err(Status::too_many_requests(message, BURST_SECONDS).into());
        }
        *full_at = Some(from + Duration::from_secs(1) / EVENTS_PER_SECOND);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn nodes_share_a_limit_that_spares_warnings_and_other_users() {
        let limit = EventRateLimit::default();
        let (normal, warning) = (json!({"type": "Normal"}), json!({"type": "Warning"}));
        let count_admitted = |event: &Value| {
            let nodes = (0..2000)
                .map(|index| Identity::new(format!("system:node:{index}"), &["system:nodes"]));
            nodes.filter(|node| limit.admit(node, event).is_ok()).count()
        };
        assert_eq!((count_admitted(&normal), count_admitted(&warning)), (1000, 2000));
        assert!(limit.admit(&Identity::new("operator", &[]), &normal).is_ok());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(count_admitted(&normal), 50);
    }
}
