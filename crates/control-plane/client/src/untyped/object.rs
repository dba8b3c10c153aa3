//! A reference to an object of any kind.

use std::pin::pin;

use futures::StreamExt;
use serde_json::Value;

use super::{
    ApiClient, Failure, append_query,
    discovery::Resource,
    watcher::{Change, follow},
};

/// A reference to one selected object.
#[derive(Debug, Clone)]
pub struct SelectedObject {
    pub resource: Resource,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
}

impl SelectedObject {
    /// Returns the object's URL path.
    pub fn path(&self) -> String {
        self.resource.object_path(&self.namespace, &self.name)
    }

    /// Returns the collection path with a field selector for this object.
    pub fn watch_path(&self) -> String {
        let field = format!("metadata.name={}", self.name);
        append_query(
            &self.resource.collection_path(Some(&self.namespace)),
            &[("fieldSelector", &field)],
        )
    }

    /// Returns the type and name, such as `job.batch/pi`.
    pub fn qualified_name(&self) -> String {
        format!("{}/{}", self.resource.full_singular(), self.name)
    }
}

/// Waits until the object with this UID no longer exists. An empty `uid` matches by name only.
pub async fn wait_for_deletion(
    client: &ApiClient,
    object: &SelectedObject,
    uid: &str,
) -> Result<(), Failure> {
    let mut changes = pin!(follow(client, &object.watch_path()));
    let is_target = |item: &Value| {
        item["metadata"]["name"] == *object.name
            && (uid.is_empty() || item["metadata"]["uid"] == *uid)
    };
    while let Some(change) = changes.next().await {
        // The definition of a custom kind is removed only after its objects.
        if change.as_ref().is_err_and(Failure::is_not_found) {
            break;
        }
        let is_deleted = match change? {
            Change::Listed(items) => !items.iter().any(is_target),
            Change::Deleted(item) => is_target(&item),
            // A different UID means that the object was deleted and recreated.
            Change::Changed(item) => item["metadata"]["name"] == *object.name && !is_target(&item),
        };
        if is_deleted {
            return Ok(());
        }
    }
    Ok(())
}
