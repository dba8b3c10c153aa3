//! The parsed webhooks of all stored configurations.

use std::{collections::BTreeMap, sync::Arc};

use piecework_serving::webhook::{Phase, Webhook};
use piecework_store::Entry;

use crate::{
    authz::follower::{Follower, View},
    error::ApiResult,
    offload,
    storage::Storage,
};

const PREFIX: &str = "/admissionregistration.k8s.io/";
const MUTATING: &str = "/admissionregistration.k8s.io/mutatingwebhookconfigurations/";
const VALIDATING: &str = "/admissionregistration.k8s.io/validatingwebhookconfigurations/";

/// Returns whether there was a configuration at the last read, without another one.
pub(super) fn exist(storage: &Storage) -> bool {
    [MUTATING, VALIDATING].iter().any(|directory| storage.store.usage(directory).in_directory > 0)
}

/// Follows the store from its first use.
pub(super) struct Configurations(Follower<WebhookIndex>);

#[derive(Default)]
struct WebhookIndex(BTreeMap<String, Vec<Arc<Webhook>>>);

impl Configurations {
    pub(super) fn new() -> Self {
        Configurations(Follower::new(PREFIX))
    }

    /// Returns all webhooks, ordered by the name of their configuration.
    pub(super) async fn list(&self, storage: &Storage) -> ApiResult<Vec<Arc<Webhook>>> {
        Ok(self.0.view(storage).await?.0.values().flatten().cloned().collect())
    }
}

impl View for WebhookIndex {
    fn clear(&mut self) {
        self.0.clear();
    }

    fn set(&mut self, _: &Storage, key: &str, entry: Option<&Entry>) {
        self.0.remove(key);
        if let Some(Ok(object)) = entry.map(|entry| piecework_json::from_slice(&entry.value)) {
            let phase = if key.starts_with(MUTATING) { Phase::Mutating } else { Phase::Validating };
            let webhooks =
                offload::compute(offload::LARGE_BYTES, || Webhook::parse_all(&object, phase));
            self.0.insert(key.to_owned(), webhooks.into_iter().map(Arc::new).collect());
        }
    }
}
