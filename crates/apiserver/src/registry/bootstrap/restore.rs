//! What every namespace has comes back: the ServiceAccount `default` when it was deleted, the ConfigMap `kube-root-ca.crt` when it was
//! deleted or changed (upstream: controllers of their own). So do the Service `default/kubernetes` and the namespace of the nodes' Leases.
//!
//! In: the store's changes of these kinds, and a timer for what the API refused. Out: what `bootstrap` makes at start, again. Never: an
//! object in a namespace that is going.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use piecework_api::kinds::{self, Kind};
use piecework_store::{Change, Error as StoreError, Watch};

use crate::{bootstrap, failure::Outcome, keys, namespaces, state::State};

/// Pause before the store is watched again after a watch ended.
pub const DEFAULT_OBJECTS_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often all of them are looked at although nothing happens: a quota that refused one of them may have room now.
pub const DEFAULT_OBJECTS_PERIOD: Duration = Duration::from_secs(60);

/// Runs until the server is dropped. What goes after this has returned is seen.
pub(crate) async fn start(state: &Arc<State>) {
    for (kind, name) in [
        ("ConfigMap", bootstrap::ROOT_CA),
        ("ServiceAccount", bootstrap::ACCOUNT),
        ("Service", bootstrap::API_SERVER),
        ("Namespace", bootstrap::NODE_LEASES),
    ] {
        if let Some(kind) = kinds::by_kind("v1", kind) {
            let watch = begin(state, kind).await;
            tokio::spawn(follow(Arc::downgrade(state), kind, name, watch));
        }
    }
    tokio::spawn(look_regularly(Arc::downgrade(state)));
}

async fn look_regularly(state: Weak<State>) {
    loop {
        tokio::time::sleep(DEFAULT_OBJECTS_PERIOD).await;
        let Some(state) = state.upgrade() else { return };
        come_back(&state).await;
    }
}

async fn come_back(state: &Arc<State>) {
    if let Err(error) = bootstrap::come_back(state).await {
        tracing::warn!(%error, "restoring what every namespace has");
    }
}

async fn follow(state: Weak<State>, kind: &'static Kind, name: &'static str, mut watch: Result<Watch, StoreError>) {
    loop {
        if let Ok(mut watch) = watch {
            while let Some(Ok(changes)) = watch.recv().await {
                let Some(state) = state.upgrade() else { return };
                for change in changes.iter() {
                    if let Err(error) = restore(&state, kind, name, change).await {
                        tracing::warn!(%error, key = &*change.key, "restoring what every namespace has");
                    }
                }
            }
        }
        tokio::time::sleep(DEFAULT_OBJECTS_RETRY_DELAY).await;
        let Some(state) = state.upgrade() else { return };
        watch = begin(&state, kind).await;
        // Nobody saw what went meanwhile.
        if watch.is_ok() {
            come_back(&state).await;
        }
    }
}

async fn begin(state: &State, kind: &Kind) -> Result<Watch, StoreError> {
    let now = state.store.revision().await?;
    state.store.watch(&keys::collection(kind, None), now).await
}

async fn restore(state: &Arc<State>, kind: &Kind, name: &str, change: &Change) -> Outcome<()> {
    let prefix = keys::collection(kind, None);
    let place = change.key.strip_prefix(prefix.as_str());
    if kind.kind == "Namespace" {
        let gone = change.entry.is_none() && place == Some(name);
        return if gone { bootstrap::come_back(state).await } else { Ok(()) };
    }
    let place = place.and_then(|place| place.split_once('/'));
    let Some((namespace, _)) = place.filter(|(_, found)| *found == name) else { return Ok(()) };
    if kind.kind == "Service" {
        let gone = change.entry.is_none() && namespace == "default";
        return if gone { bootstrap::api_server_service(state).await } else { Ok(()) };
    }
    let intact = match &change.entry {
        None => false,
        Some(_) if kind.kind == "ServiceAccount" => true,
        Some(entry) => {
            let object = keys::decode(kind, entry)?;
            state.root_ca.get().is_none_or(|pem| bootstrap::is_root_ca(&object, pem))
        }
    };
    // A namespace that is on its way out loses all that it has.
    if intact || namespaces::accepts_new(state, kind, name, namespace).await.is_err() {
        return Ok(());
    }
    bootstrap::add_default_objects(state, namespace).await
}
