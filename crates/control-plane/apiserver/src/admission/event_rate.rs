//! Limits the rate of routine Events from all nodes together (ADR 0031).

use std::time::Duration;

use parking_lot::Mutex;
use piecework_api::{messages::kubelet::is_routine_event, status::Status};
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
        let [reason, message] =
            ["reason", "message"].map(|field| event[field].as_str().unwrap_or_default());
        if node_name(requester).is_none() || !is_routine_event(reason, message) {
            return Ok(());
        }
        let mut full_at = self.0.lock();
        let now = Instant::now();
        let from = full_at.map_or(now, |time| time.max(now));
        if from - now >= Duration::from_secs(BURST_SECONDS.into()) {
            let message = format!(
                "nodes are creating more than {EVENTS_PER_SECOND} routine Events per second; \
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
    use piecework_api::messages::kubelet::format_image_present;
    use piecework_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn nodes_share_a_limit_that_spares_other_events_and_users() {
        let limit = EventRateLimit::default();
        let message = format_image_present("busybox");
        let routine = json!({"reason": "Pulled", "message": message});
        let pull = json!({"reason": "Pulled", "message": "Successfully pulled image"});
        let count_admitted = |event: &Value| {
            let nodes = (0..2000)
                .map(|index| Identity::new(format!("system:node:{index}"), &["system:nodes"]));
            nodes.filter(|node| limit.admit(node, event).is_ok()).count()
        };
        assert_eq!((count_admitted(&routine), count_admitted(&pull)), (1000, 2000));
        assert!(limit.admit(&Identity::new("operator", &[]), &routine).is_ok());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(count_admitted(&routine), 50);
    }
}
