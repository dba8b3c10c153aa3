//! Tracks a listener's connections and evicts one when there are too many.
//!
//! The victim belongs to the user with the most connections, so that a heavy or unauthenticated
//! client cannot lock out others.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use piecework_fairness::flow_id;
use tokio::sync::Notify;

/// The fairness keys of a user and one of its client programs (see `flow_control::seats`).
pub(crate) type ClientId = [u64; 2];

/// A shared handle to a network connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Connection(Arc<ConnectionState>);

#[derive(Debug, Default)]
struct ConnectionState {
    owner: OnceLock<ClientId>,
    evicted: Notify,
    aborted: Notify,
}

impl Connection {
    /// Records the connection's owner. The first authorized caller wins.
    pub(crate) fn set_owner(&self, owner: impl FnOnce() -> ClientId) {
        self.0.owner.get_or_init(owner);
    }

    /// Closes the connection immediately, aborting in-flight requests.
    pub(crate) fn abort(&self) {
        self.0.aborted.notify_one();
    }

    /// Waits until `abort` is called.
    pub(crate) async fn aborted(&self) {
        self.0.aborted.notified().await;
    }

    /// Waits until `evict` is called.
    pub(crate) async fn evicted(&self) {
        self.0.evicted.notified().await;
    }

    /// Asks the connection to close after finishing its requests.
    pub(crate) fn evict(&self) {
        self.0.evicted.notify_one();
    }
}

/// The connections that have not been evicted, keyed by increasing ID.
#[derive(Default)]
pub(crate) struct Connections {
    active: BTreeMap<u64, (IpAddr, Connection)>,
    last_id: u64,
}

impl Connections {
    /// Registers a connection, evicting another if `limit` is reached. Returns its ID and handle.
    pub(crate) fn add(&mut self, peer: IpAddr, limit: usize) -> (u64, Connection) {
        if self.active.len() >= limit {
            self.evict_one();
        }
        self.last_id += 1;
        (
            self.last_id,
            self.active.entry(self.last_id).or_insert((peer, Connection::default())).1.clone(),
        )
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.active.remove(&id);
    }

    /// Evicts the oldest connection of the heaviest client of the heaviest user. All connections
    /// without an owner count as one user.
    fn evict_one(&mut self) {
        let owner = |(peer, connection): &(IpAddr, Connection)| {
            connection.0.owner.get().copied().unwrap_or_else(|| [0, flow_id(peer)])
        };
        let owners: Vec<(u64, ClientId)> =
            self.active.iter().map(|(id, entry)| (*id, owner(entry))).collect();
        let user = find_most_frequent(owners.iter().map(|(_, [user, _])| *user));
        let user_connections = || owners.iter().filter(|(_, owner)| Some(owner[0]) == user);
        let client = find_most_frequent(user_connections().map(|(_, [_, client])| *client));
        let oldest = user_connections().find(|(_, owner)| Some(owner[1]) == client);
        if let Some((_, connection)) = oldest.and_then(|(id, _)| self.active.remove(id)) {
            connection.evict();
        }
    }
}

fn find_most_frequent(keys: impl Iterator<Item = u64>) -> Option<u64> {
    let mut counts = BTreeMap::<u64, usize>::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(key, _)| key)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn evicts_from_heaviest_client() {
        // (last address byte and owner of each connection, index of the evicted one)
        type Row<'a> = (&'a [(u8, Option<ClientId>)], usize);
        let rows: [Row; 4] = [
            (&[(1, Some([1, 1])), (1, Some([2, 1])), (1, Some([2, 1]))], 1),
            (&[(1, Some([1, 1])), (1, Some([1, 2])), (1, Some([1, 2]))], 1),
            (
                &[
                    (1, Some([1, 1])),
                    (1, Some([1, 1])),
                    (1, Some([2, 1])),
                    (1, Some([2, 2])),
                    (1, Some([2, 2])),
                ],
                3,
            ),
            (&[(1, Some([1, 1])), (1, Some([1, 1])), (1, None), (2, None), (2, None)], 3),
        ];
        for (open, expected) in rows {
            let mut connections = Connections::default();
            let mut add = |(address, owner): &(u8, Option<ClientId>)| {
                let (_, connection) = connections.add([10, 0, 0, *address].into(), open.len());
                owner.inspect(|owner| connection.set_owner(|| *owner));
                connection
            };
            let handles: Vec<Connection> = open.iter().chain([&(1, None)]).map(&mut add).collect();
            let evicted: Vec<usize> = (0..handles.len())
                .filter(|index| handles[*index].evicted().now_or_never().is_some())
                .collect();
            assert_eq!(evicted, [expected], "{open:?}");
        }
    }
}
