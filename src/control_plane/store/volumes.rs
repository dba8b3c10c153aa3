//! Points the PersistentVolumes of a restored, copied or moved data directory to their files.

use std::path::Path;

use piecework_api::volume_binding::PROVISIONER;
use piecework_store::{Expect, Op, Store, Transaction};
use serde_json::{Value, json};

const PREFIX: &str = "/core/persistentvolumes/";
const PATH: &str = "/spec/hostPath/path";
const NODE: &str = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0";

/// Gives `directory` and `node` to each provisioned volume whose files are there. The API forbids
/// that change, so call this before the store is served.
pub async fn relocate(store: &dyn Store, directory: &Path, node: &str) -> anyhow::Result<()> {
    for entry in store.list(PREFIX, None, 0, None).await?.entries {
        let Ok(old) = serde_json::from_slice::<Value>(&entry.value) else { continue };
        let path = directory.join(entry.key.trim_start_matches(PREFIX));
        let provisioner = &old["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"];
        let mut new = old.clone();
        for (pointer, value) in [(PATH, json!(path.to_string_lossy())), (NODE, json!(node))] {
            if let Some(field) = new.pointer_mut(pointer) {
                *field = value;
            }
        }
        if new != old && *provisioner == PROVISIONER && path.is_dir() {
            let expect = Expect::Revision(entry.mod_revision);
            let ops = vec![Op::Put { key: entry.key, expect, value: new.to_string().into() }];
            store.commit(Transaction { ops, relaxed: false }).await?;
        }
    }
    Ok(())
}
