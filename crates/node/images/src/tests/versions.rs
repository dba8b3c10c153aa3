//! Tests that a build which changes only attestations is the same version of an image.

use std::{path::Path, sync::Arc};

use parking_lot::Mutex;
use serde_json::json;

use super::{
    auth::{read_blob, reply, serve},
    builder::*,
};
use crate::{
    ImageStore,
    oci::document::{MEDIA_INDEX, MEDIA_MANIFEST, architecture},
    version::select_same,
};

/// Writes a layout as BuildKit does, and returns the digest of its index.
fn build(layout: &Path, content: &str, provenance: &str) -> String {
    let manifest = write_layout(layout, None, &[layer(&[file("a", content)])], Compression::Plain);
    let image = json!({
        "mediaType": MEDIA_MANIFEST,
        "digest": manifest,
        "size": read_blob(layout, &manifest).len(),
        "platform": {"os": "linux", "architecture": architecture()},
    });
    let attestation = json!({
        "mediaType": MEDIA_MANIFEST,
        "digest": digest(provenance.as_bytes()),
        "size": 1,
        "platform": {"os": "unknown", "architecture": "unknown"},
        "annotations": {"vnd.docker.reference.type": "attestation-manifest"},
    });
    let index = json!({"schemaVersion": 2, "manifests": [image, attestation]}).to_string();
    let id = digest(index.as_bytes());
    std::fs::write(layout.join("blobs/sha256").join(&id[7..]), &index).unwrap();
    let entry = json!({"mediaType": MEDIA_INDEX, "digest": id, "size": index.len()});
    let top = json!({"schemaVersion": 2, "manifests": [entry]});
    std::fs::write(layout.join("index.json"), top.to_string()).unwrap();
    id
}

const BUILDS: [(&str, &str); 3] = [("one", "first"), ("one", "second"), ("two", "third")];

/// `names` are the pins and `ids` what Pods report, after each of [`BUILDS`].
async fn assert_only_the_last_differs(store: &ImageStore, names: &[String], ids: &[String]) {
    assert_ne!(names[0], names[1]);
    assert_eq!(select_same(Some(store), &names[1], &[&names[0], &names[2]]).await, [&names[0]]);
    assert_eq!(ids[0], ids[1]);
    assert_ne!(ids[0], ids[2]);
}

#[tokio::test]
async fn an_import_with_other_attestations_is_the_same_image() {
    let directory = tempfile::tempdir().unwrap();
    let layout = directory.path().join("layout");
    let store = ImageStore::open(&directory.path().join("store")).unwrap();
    let mut names = Vec::new();
    let mut ids = Vec::new();
    for (content, provenance) in BUILDS {
        build(&layout, content, provenance);
        store.import(&layout, Some("127.0.0.1:1/app:1")).await.unwrap();
        names.push(store.find_exact_name("127.0.0.1:1/app:1").await.unwrap().unwrap());
        ids.push(store.get("127.0.0.1:1/app:1").await.unwrap().unwrap().exact_name().to_owned());
    }
    assert_only_the_last_differs(&store, &names, &ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_with_other_attestations_is_the_same_image() {
    let directory = tempfile::tempdir().unwrap();
    let layout = directory.path().join("layout");
    let tag = Arc::new(Mutex::new(String::new()));
    let source = layout.clone();
    let current = tag.clone();
    let registry = serve(move |path, _, stream| {
        let name =
            if path.ends_with("/manifests/1") { current.lock().clone() } else { path.into() };
        match name.contains("sha256:") && !name.ends_with(&digest(b"gone")) {
            true => reply(stream, "200 OK", &read_blob(&source, &name)),
            false => reply(stream, "404 Not Found", b""),
        }
    });
    let reference = format!("{registry}/app:1");
    let store = ImageStore::open(&directory.path().join("store")).unwrap();
    let mut names = Vec::new();
    let mut ids = Vec::new();
    for (content, provenance) in BUILDS {
        *tag.lock() = build(&layout, content, provenance);
        store.pull(&reference).await.unwrap();
        names.push(store.find_exact_name(&reference).await.unwrap().unwrap());
        ids.push(store.get(&reference).await.unwrap().unwrap().exact_name().to_owned());
    }
    assert_only_the_last_differs(&store, &names, &ids).await;

    // For Kubernetes, only the registry can tell, and it may have deleted an old index.
    let gone = format!("{reference}@{}", digest(b"gone"));
    assert_eq!(select_same(None, &names[1], &[&gone, &names[2], &names[0]]).await, [&names[0]]);
}
