//! Notes in the store where a cluster keeps its history, so that no server uses another (ADR 0070).

use std::time::Duration;

use piecework_store::{Error, Expect, Op, Revision, Store, Transaction};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const KEY: &str = "/history-claim/cluster";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Where a cluster keeps its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryClaim {
    /// In PostgreSQL, in the archive with this ID.
    Database { archive: String },
    /// In the data directory with this ID. `server` describes the only process that may serve.
    Directory { id: String, server: String },
}

#[allow(clippy::missing_errors_doc, reason = "all fail only if the store does")]
impl HistoryClaim {
    /// Returns the claim in `store` and its revision, if there is one.
    pub async fn read(store: &dyn Store) -> Result<Option<(Self, Revision)>, Error> {
        let Some(entry) = store.get(KEY).await?.0 else { return Ok(None) };
        let claim = serde_json::from_slice(&entry.value)
            .map_err(|error| Error::Backend(format!("decode {KEY}: {error}")))?;
        Ok(Some((claim, entry.mod_revision)))
    }

    /// Stores this claim in place of the one at `revision`, or of none. Returns false if that has
    /// changed.
    pub async fn write(
        &self,
        store: &dyn Store,
        revision: Option<Revision>,
    ) -> Result<bool, Error> {
        let value = serde_json::json!(self).to_string().into();
        let expect = revision.map_or(Expect::Absent, Expect::Revision);
        let ops = vec![Op::Put { key: KEY.into(), expect, value }];
        match store.commit(Transaction { ops, relaxed: false }).await {
            Err(Error::Conflict { .. }) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Removes the claim from a copy of a store, whose history is copied with it.
    pub async fn remove(store: &dyn Store) -> Result<(), Error> {
        let ops = vec![Op::Delete { key: KEY.into(), expect: Expect::Anything }];
        store.commit(Transaction { ops, relaxed: false }).await.map(drop)
    }

    /// Resolves when another claim has replaced this one. Outages of the store are waited out.
    pub async fn wait_until_replaced(&self, store: &dyn Store) {
        while !matches!(Self::read(store).await, Ok(Some((claim, _))) if claim != *self) {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
