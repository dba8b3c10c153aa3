//! The list of servers that keep history.
//!
//! It is stored under keys that the API does not serve, so no user can add or hide a server.

use std::{collections::BTreeMap, net::SocketAddr};

use jiff::{SignedDuration, Timestamp};
use piecework_api::status::Status;
use piecework_store::{Expect, Op};
use serde::{Deserialize, Serialize};

use super::ReplicationOptions;
use crate::{error::ApiResult, history::commit, storage::Storage};

const PREFIX: &str = "/history-servers/";
const RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// How long after its last renewal a server is followed, and reported if it is unreachable.
pub const MEMBER_LIFETIME: SignedDuration = SignedDuration::from_hours(24);

#[derive(Serialize, Deserialize)]
struct Member {
    address: SocketAddr,
    renewed: Timestamp,
}

pub(super) async fn announce(storage: &Storage, own: &ReplicationOptions) -> ApiResult<()> {
    let member = Member { address: own.address, renewed: storage.now() };
    let value = serde_json::to_vec(&member).map_err(|error| Status::internal(error.to_string()))?;
    let key = format!("{PREFIX}{}", own.server_id).into();
    commit(storage, Op::Put { key, expect: Expect::Anything, value: value.into() }).await
}

/// Returns the other servers by ID. Also renews this server's entry and removes expired ones; the
/// next call repeats a write that fails.
pub(super) async fn refresh(
    storage: &Storage,
    own: &ReplicationOptions,
) -> ApiResult<BTreeMap<String, SocketAddr>> {
    let page = storage.store.list(PREFIX, None, 0, None).await?;
    let (mut peers, mut is_announced) = (BTreeMap::new(), false);
    for entry in page.entries.iter() {
        let Ok(member) = serde_json::from_slice::<Member>(&entry.value) else { continue };
        let id = entry.key.trim_start_matches(PREFIX);
        let age = storage.now().duration_since(member.renewed);
        if id == own.server_id {
            is_announced = member.address == own.address && age < RENEWAL_INTERVAL;
        } else if age < MEMBER_LIFETIME {
            peers.insert(id.to_owned(), member.address);
        } else {
            let expect = Expect::Revision(entry.mod_revision);
            let _ = commit(storage, Op::Delete { key: entry.key.clone(), expect }).await;
        }
    }
    if !is_announced {
        let _ = announce(storage, own).await;
    }
    Ok(peers)
}
