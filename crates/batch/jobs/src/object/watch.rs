//! Typed watches of Jobs, Pods and Events.

use futures::{StreamExt, stream::BoxStream};
use piecework_client::untyped::{
    ApiClient, Failure,
    watcher::{Change, follow_through_outages},
};
use piecework_codec::Codec;

use crate::object::requests::decode;

/// A decoded [`Change`].
pub enum Update<T> {
    /// The full current state. Sent first and after every relist.
    Listed(Vec<T>),
    Changed(Box<T>),
    Deleted(Box<T>),
}

impl<T> Update<T> {
    /// Returns the objects that were listed, added or modified.
    pub fn into_existing(self) -> Vec<T> {
        match self {
            Self::Listed(objects) => objects,
            Self::Changed(object) => vec![*object],
            Self::Deleted(_) => Vec::new(),
        }
    }
}

/// Like [`follow_through_outages`], but also yields an error for an object that does not match `T`.
pub fn watch<T: Codec + 'static>(
    client: &ApiClient,
    path: &str,
) -> BoxStream<'static, Result<Update<T>, Failure>> {
    let updates = follow_through_outages(client, path).map(|change| match change? {
        Change::Listed(all) => {
            all.into_iter().map(|one| decode(&one)).collect::<Result<_, _>>().map(Update::Listed)
        }
        Change::Changed(object) => decode(&object).map(Box::new).map(Update::Changed),
        Change::Deleted(object) => decode(&object).map(Box::new).map(Update::Deleted),
    });
    updates.boxed()
}
