//! Keeps retention away from a Job while its results are read (spec/history.md 6).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use piecework_batch_api::{history::JobRecord, items::ItemIndexes};
use piecework_client::untyped::ApiClient;
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::paths::build_record_path;
use crate::command::build::draw_name_suffix;

/// How long the lease of a killed or stopped reader lasts.
const LEASE_SECONDS: u64 = 300;
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The interval after a failure, and while the Job may need the room of delivered items.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// A renewal lists all delivered items, so it waits one more interval for each of this many.
const ITEMS_PER_INTERVAL: usize = 50_000;
/// How long a reader waits for its lease to start or end.
const FOREGROUND_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A best-effort lease on a Job's record. If it is dropped without a release, it expires.
pub struct ReaderLease {
    holder: Arc<Holder>,
    renewal: JoinSet<()>,
}

struct Holder {
    client: ApiClient,
    path: String,
    reader: String,
    delivered: Mutex<BTreeSet<u32>>,
}

#[derive(Clone, Copy)]
enum Reply {
    Granted,
    /// The server has no such record or no leases, or the user may not hold one.
    Refused,
    Failed,
}

impl ReaderLease {
    /// Requests a lease, and renews it in the background. Only the record's namespace and UID are
    /// used.
    pub async fn acquire(client: &ApiClient, record: &JobRecord) -> Self {
        let holder = Arc::new(Holder {
            client: client.clone(),
            path: build_record_path(&record.metadata.namespace, &record.metadata.uid) + "/lease",
            reader: BASE64_STANDARD.encode(draw_name_suffix()),
            delivered: Mutex::default(),
        });
        let reply = holder.send(LEASE_SECONDS, FOREGROUND_TIMEOUT).await;
        let mut renewal = JoinSet::new();
        renewal.spawn(Arc::clone(&holder).renew(reply));
        Self { holder, renewal }
    }

    /// Lets the server drop the output of all attempts of an item when it is short of room.
    pub fn mark_delivered(&self, index: u32) {
        self.holder.delivered.lock().insert(index);
    }

    /// Ends the lease.
    pub async fn release(mut self) {
        self.renewal.shutdown().await;
        self.holder.send(0, FOREGROUND_TIMEOUT).await;
    }
}

impl Holder {
    async fn renew(self: Arc<Self>, mut reply: Reply) {
        let mut sent_at = Instant::now();
        loop {
            let intervals = 1 + self.delivered.lock().len() / ITEMS_PER_INTERVAL;
            sleep(BUSY_INTERVAL * intervals as u32).await;
            let is_urgent = match reply {
                Reply::Granted => !self.delivered.lock().is_empty(),
                Reply::Refused => false,
                Reply::Failed => true,
            };
            if is_urgent || sent_at.elapsed() >= IDLE_INTERVAL {
                sent_at = Instant::now();
                reply = self.send(LEASE_SECONDS, RENEWAL_TIMEOUT).await;
            }
        }
    }

    async fn send(&self, seconds: u64, limit: Duration) -> Reply {
        let delivered = ItemIndexes::from_iter(self.delivered.lock().iter().copied()).to_string();
        let body = json!({"reader": self.reader, "seconds": seconds, "delivered": delivered});
        // Only a reader that let output go needs the warning that it is gone.
        let has_released = seconds == 0 && !self.delivered.lock().is_empty();
        let client = if has_released { self.client.clone() } else { self.client.silence() };
        match timeout(limit, client.put(&self.path, &body)).await {
            Ok(Ok(_)) => Reply::Granted,
            Ok(Err(failure)) if !failure.is_retryable() => Reply::Refused,
            _ => Reply::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router, http::StatusCode};
    use piecework_client::untyped::Silent;
    use serde_json::Value;

    use super::*;
    use crate::history::identify_record;

    #[tokio::test(start_paused = true)]
    async fn renews_soon_only_after_a_failure_or_a_delivery() {
        let start = Instant::now();
        let (sender, mut requests) = tokio::sync::mpsc::unbounded_channel();
        let router = Router::new().fallback(move |Json(body): Json<Value>| async move {
            let time = start.elapsed().as_millis();
            sender.send(format!("{time} {} {}", body["seconds"], body["delivered"])).unwrap();
            let code = if time == 0 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
            (code, Json(json!({"kind": "Status", "code": code.as_u16()})))
        });
        let client = ApiClient::new(kube::Client::new(router, "default"), Silent);
        let lease = ReaderLease::acquire(&client, &identify_record("default", "uid")).await;
        for time in [0, 500, 60_500] {
            assert_eq!(requests.recv().await.unwrap(), format!(r#"{time} 300 """#));
        }
        (1..=5).rev().for_each(|index| lease.mark_delivered(index));
        assert_eq!(requests.recv().await.unwrap(), r#"61000 300 "1-5""#);
        tokio::spawn(lease.release()).await.unwrap();
        assert_eq!(requests.recv().await.unwrap(), r#"61000 0 "1-5""#);
    }
}
