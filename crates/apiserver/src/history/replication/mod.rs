//! Copies history between the servers that share a store (ADR 0044).
//!
//! Each server pulls the changes of every other one. A peer that fails or is slow delays readers
//! once; until it has been caught up with, they get a warning instead.

mod client;
mod follower;
mod members;
mod removed_reruns;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use self::{client::PeerClient, follower::Follower};
use super::{History, executor::ArchiveExecutor};
use crate::{error::ApiResult, storage::Storage};

/// How often a server asks each peer for changes, and the store for peers.
pub const PULL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for changes to be copied.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How a server takes part in the replication of history.
pub struct ReplicationOptions {
    /// Identifies the server across restarts.
    pub server_id: String,
    /// The address at which other servers reach its API.
    pub address: SocketAddr,
    /// Trusts the cluster CA and has a client certificate in `system:masters`.
    pub tls: rustls::ClientConfig,
}

pub(crate) struct Replication {
    pub(crate) options: ReplicationOptions,
    storage: Arc<Storage>,
    executor: Arc<ArchiveExecutor>,
    /// By server ID.
    followers: Mutex<BTreeMap<String, Arc<Follower>>>,
}

impl History {
    /// Announces this server and follows the others until `self` is dropped.
    pub(crate) async fn start_replication(&self, options: ReplicationOptions) {
        let replication = Arc::new(Replication {
            options,
            storage: self.storage.clone(),
            executor: self.executor.clone(),
            followers: Mutex::default(),
        });
        if self.replication.set(replication.clone()).is_ok() {
            if let Err(error) = members::announce(&self.storage, &replication.options).await {
                tracing::warn!(%error, "failed to announce this server's history; will retry");
            }
            tokio::spawn(track_members(Arc::downgrade(&replication)));
        }
    }

    /// Waits for what the other servers have recorded so far. Returns a warning for each one whose
    /// changes may be missing.
    pub(crate) async fn pull_from_peers(&self) -> Vec<String> {
        let followers = self.list_followers().await;
        let pulls = followers.iter().map(|follower| follower.catch_up());
        join_all(pulls).await.into_iter().flatten().collect()
    }

    /// Asks the reachable servers to pull now, and waits briefly for them.
    pub(crate) async fn flush_to_peers(&self) {
        let followers = self.list_followers().await;
        let requests = followers.iter().map(|follower| follower.request_pull());
        let _ = timeout(CATCH_UP_TIMEOUT, join_all(requests)).await;
    }

    async fn list_followers(&self) -> Vec<Arc<Follower>> {
        let Some(replication) = self.replication.get() else { return Vec::new() };
        // If the store is unavailable, the last known members are used.
        let _ = timeout(CATCH_UP_TIMEOUT, replication.update_followers()).await;
        replication.followers.lock().await.values().cloned().collect()
    }
}

impl Replication {
    async fn update_followers(&self) -> ApiResult<()> {
        let peers = members::refresh(&self.storage, &self.options).await?;
        let mut followers = self.followers.lock().await;
        followers.retain(|id, follower| peers.get(id) == Some(&follower.client.address));
        for (id, address) in peers {
            followers.entry(id).or_insert_with_key(|id| {
                let client = PeerClient::new(id.clone(), address, self.options.tls.clone());
                Arc::new(Follower::spawn(client, self.executor.clone()))
            });
        }
        Ok(())
    }
}

async fn track_members(replication: Weak<Replication>) {
    while let Some(replication) = replication.upgrade() {
        if let Err(error) = replication.update_followers().await {
            tracing::debug!(%error, "failed to list the servers that keep history");
        }
        drop(replication);
        sleep(PULL_INTERVAL).await;
    }
}
