//! The connections of a listener: whose they are, and which one has to go when there are too many.
//!
//! In: connections as they come and end, and who turns out to use them. Out: for each one beyond the limit, another that is asked to
//! leave. Never: a newcomer kept out by one who has many, least of all by one who has never said who it is.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use piecework_fairness::name;
use tokio::sync::Notify;

/// A user and one of its programs, by the names of `flow_control::seats`.
pub(crate) type Holder = [u64; 2];

/// Of requests that came over a socket. A handle; clones are the same connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Connection(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    holder: OnceLock<Holder>,
    displaced: Notify,
    hung_up: Notify,
}

impl Connection {
    /// The first one who is allowed something counts.
    pub(crate) fn is_used_by(&self, holder: impl FnOnce() -> Holder) {
        self.0.holder.get_or_init(holder);
    }

    /// Ends it, whatever is under way on it.
    pub(crate) fn hang_up(&self) {
        self.0.hung_up.notify_one();
    }

    /// For the one who serves it.
    pub(crate) async fn hung_up(&self) {
        self.0.hung_up.notified().await;
    }

    /// For the one who serves it: it should finish what is under way, and end.
    pub(crate) async fn displaced(&self) {
        self.0.displaced.notified().await;
    }

    /// Asks it to leave when its requests have ended.
    pub(crate) fn displace(&self) {
        self.0.displaced.notify_one();
    }
}

/// Those that have not been asked to leave, by their numbers, which rise.
#[derive(Default)]
pub(crate) struct Connections {
    staying: BTreeMap<u64, (IpAddr, Connection)>,
    next: u64,
}

impl Connections {
    /// `most`: how many may stay. Out: its number, and the connection.
    pub(crate) fn add(&mut self, from: IpAddr, most: usize) -> (u64, Connection) {
        if self.staying.len() >= most {
            self.displace_one();
        }
        self.next += 1;
        (self.next, self.staying.entry(self.next).or_insert((from, Connection::default())).1.clone())
    }

    pub(crate) fn remove(&mut self, number: u64) {
        self.staying.remove(&number);
    }

    /// The oldest one, of the program that has most, of the user who has most. All who are not known count as one user.
    fn displace_one(&mut self) {
        let holder = |(from, connection): &(IpAddr, Connection)| connection.0.holder.get().copied().unwrap_or_else(|| [0, name(from)]);
        let holders: Vec<(u64, Holder)> = self.staying.iter().map(|(number, staying)| (*number, holder(staying))).collect();
        let user = most_frequent(holders.iter().map(|(_, [user, _])| *user));
        let of_user = || holders.iter().filter(|(_, holder)| Some(holder[0]) == user);
        let program = most_frequent(of_user().map(|(_, [_, program])| *program));
        let oldest = of_user().find(|(_, holder)| Some(holder[1]) == program);
        if let Some((_, connection)) = oldest.and_then(|(number, _)| self.staying.remove(number)) {
            connection.displace();
        }
    }
}

fn most_frequent(names: impl Iterator<Item = u64>) -> Option<u64> {
    let mut counts = BTreeMap::<u64, usize>::new();
    names.for_each(|name| *counts.entry(name).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn who_has_most_makes_room() {
        // (the last byte of each one's address and who uses it, which one goes)
        type Row<'a> = (&'a [(u8, Option<Holder>)], usize);
        let rows: [Row; 4] = [
            (&[(1, Some([1, 1])), (1, Some([2, 1])), (1, Some([2, 1]))], 1),
            (&[(1, Some([1, 1])), (1, Some([1, 2])), (1, Some([1, 2]))], 1),
            (&[(1, Some([1, 1])), (1, Some([1, 1])), (1, Some([2, 1])), (1, Some([2, 2])), (1, Some([2, 2]))], 3),
            (&[(1, Some([1, 1])), (1, Some([1, 1])), (1, None), (2, None), (2, None)], 3),
        ];
        for (open, goes) in rows {
            let mut connections = Connections::default();
            let mut add = |(address, holder): &(u8, Option<Holder>)| {
                let (_, connection) = connections.add([10, 0, 0, *address].into(), open.len());
                holder.inspect(|holder| connection.is_used_by(|| *holder));
                connection
            };
            let all: Vec<Connection> = open.iter().chain([&(1, None)]).map(&mut add).collect();
            let gone: Vec<usize> = (0..all.len()).filter(|index| all[*index].displaced().now_or_never().is_some()).collect();
            assert_eq!(gone, [goes], "{open:?}");
        }
    }
}
