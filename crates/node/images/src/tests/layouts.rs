//! Layouts shaped like those of crane 0.21, oras 1.2, skopeo 1.22 and cosign.

use std::fs;

use oci_spec::image::ANNOTATION_REF_NAME;
use serde_json::{Value, json};

use super::builder::*;
use crate::{
    ImageStore, Naming, architecture,
    oci::document::{MEDIA_CONFIG, MEDIA_INDEX, MEDIA_LAYER_TAR, MEDIA_MANIFEST},
};

/// A layout in a directory named `tool`. Its methods return descriptors.
struct TestLayout(tempfile::TempDir);

impl TestLayout {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        let path = self.0.path().join("tool").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn add_blob(&self, media_type: &str, bytes: &[u8]) -> Value {
        self.write(&format!("blobs/sha256/{}", &digest(bytes)[7..]), bytes);
        json!({"mediaType": media_type, "digest": digest(bytes), "size": bytes.len()})
    }

    fn add_manifest(&self, config: Value, layers: &[Value]) -> Value {
        self.add_blob(
            MEDIA_MANIFEST,
            json!({"schemaVersion": 2, "config": config, "layers": layers}).to_string().as_bytes(),
        )
    }

    /// Adds an image whose file `version` holds `version`.
    fn add_image(&self, version: &str) -> Value {
        let layers = [layer(&[file("version", version)])];
        let mut entry = self.add_manifest(
            self.add_blob(MEDIA_CONFIG, &configuration(&layers)),
            &[self.add_blob(MEDIA_LAYER_TAR, &layers[0])],
        );
        // As crane does.
        entry["artifactType"] = MEDIA_CONFIG.into();
        entry
    }

    fn add_index(&self, entries: &[&Value]) -> Value {
        self.add_blob(
            MEDIA_INDEX,
            json!({"schemaVersion": 2, "manifests": entries}).to_string().as_bytes(),
        )
    }

    /// Imports `entries` into a new store. Returns sorted `REFERENCE=VERSION` words, or the error.
    async fn import(&self, entries: &[&Value], naming: Naming) -> String {
        self.write(
            "index.json",
            json!({"schemaVersion": 2, "manifests": entries}).to_string().as_bytes(),
        );
        let root = tempfile::tempdir().unwrap();
        let images = match ImageStore::open(root.path())
            .unwrap()
            .import_as(&self.0.path().join("tool"), naming)
            .await
        {
            Ok(images) => images,
            Err(error) => return error.to_string(),
        };
        let mut words = Vec::new();
        for image in images {
            let version = fs::read_to_string(image.layers.last().unwrap().join("version")).unwrap();
            words.extend(image.references.iter().map(|name| {
                format!("{}={version}", name.trim_start_matches("docker.io/library/"))
            }));
        }
        words.sort();
        words.join(" ")
    }
}

fn with_name(entry: &Value, name: &str) -> Value {
    let mut entry = entry.clone();
    entry["annotations"] = json!({ANNOTATION_REF_NAME: name});
    entry
}

fn with_platform(mut entry: Value, architecture: &str) -> Value {
    entry["platform"] = json!({"os": "linux", "architecture": architecture});
    entry
}

fn rename() -> Naming {
    Naming::Reference("other:1".into())
}

#[tokio::test]
async fn the_last_entry_of_a_name_wins() {
    let layout = TestLayout::new();
    for (old, new) in [("a", "b"), ("b", "a")] {
        let [first, last] =
            [old, new].map(|version| with_name(&layout.add_image(version), "app:1"));
        assert_eq!(
            layout.import(&[&first, &last], Naming::FromArchive).await,
            format!("app:1={new}")
        );
        assert_eq!(
            layout.import(&[&last, &first, &last], rename()).await,
            format!("other:1={new}")
        );
        let spelled_out = with_name(&last, "docker.io/library/app:1");
        assert_eq!(
            layout.import(&[&first, &spelled_out], Naming::FromArchive).await,
            format!("app:1={new}")
        );
        let kept = with_name(&first, "app:0");
        assert_eq!(
            layout.import(&[&kept, &first, &last], Naming::FromArchive).await,
            format!("app:0={old} app:1={new}")
        );
    }
}

#[tokio::test]
async fn children_of_an_index_and_untagged_leftovers_are_not_images() {
    let layout = TestLayout::new();
    let native = with_platform(layout.add_image("native"), architecture());
    let foreign = with_platform(layout.add_image("foreign"), "mips");
    let index = layout.add_index(&[&foreign, &native]);
    let entries = [&layout.add_image("leftover"), &with_name(&index, "v1"), &native, &foreign];
    assert_eq!(layout.import(&entries, Naming::FromArchive).await, "tool:v1=native");
    assert_eq!(layout.import(&entries, rename()).await, "other:1=native");
    assert_eq!(
        layout.import(&[&native, &index, &layout.add_image("foreign")], rename()).await,
        "other:1=native"
    );

    let foreign_only = with_name(&layout.add_index(&[&foreign]), "v2");
    assert_eq!(
        layout.import(&[entries[1], &foreign_only], Naming::FromArchive).await,
        "tool:v1=native"
    );
    assert!(
        layout
            .import(&[&foreign_only], Naming::FromArchive)
            .await
            .contains("it offers: linux/mips")
    );
}

#[tokio::test]
async fn artifacts_are_skipped() {
    let layout = TestLayout::new();
    let image = layout.add_image("a");
    let sbom = layout.add_manifest(
        layout.add_blob("application/vnd.oci.empty.v1+json", b"{}"),
        &[layout.add_blob(MEDIA_LAYER_TAR, b"{}")],
    );
    let payload = layout.add_blob("application/vnd.dev.cosign.simplesigning.v1+json", b"{}");
    let signature = layout
        .add_manifest(layout.add_blob(MEDIA_CONFIG, &configuration(&[b"{}".to_vec()])), &[payload]);
    for artifact in [
        &sbom,
        &signature,
        &layout.add_index(&[&sbom]),
        &layout.add_index(&[]),
        &layout.add_blob("application/xml", b"<a/>"),
    ] {
        for artifact in [artifact, &with_name(artifact, "sha256-0.sig")] {
            assert_eq!(
                layout.import(&[&with_name(&image, "app:1"), artifact], Naming::FromArchive).await,
                "app:1=a"
            );
            assert_eq!(layout.import(&[artifact, &image], rename()).await, "other:1=a");
        }
    }
    assert!(layout.import(&[&sbom], rename()).await.contains("not a container image"));
}

#[tokio::test]
async fn a_base_name_completes_tags_and_names_unnamed_images() {
    let layout = TestLayout::new();
    let a = layout.add_image("a");
    let b = layout.add_image("b");
    let base = Naming::BaseName("app".into());
    let entries = [&with_name(&a, "v1"), &with_name(&b, "v2"), &with_name(&b, "full:3")];
    assert_eq!(layout.import(&entries, base.clone()).await, "app:v1=a app:v2=b full:3=b");
    assert!(layout.import(&entries, rename()).await.contains("holds 2 images"));
    assert_eq!(
        layout.import(&[&a], base).await,
        format!("app@{}=a", a["digest"].as_str().unwrap())
    );
}

#[tokio::test]
async fn unusual_manifests_are_imported() {
    use base64::Engine;

    let layout = TestLayout::new();
    let layers =
        ["sha512", "embedded", "pzstd", "null"].map(|version| layer(&[file("version", version)]));
    let sha512 = hex::encode(ring::digest::digest(&ring::digest::SHA512, &layers[0]));
    layout.write(&format!("blobs/sha512/{sha512}"), &layers[0]);
    let skippable_frame = vec![0x50, 0x2a, 0x4d, 0x18, 0, 0, 0, 0];
    let descriptors = [
        json!({"digest": format!("sha512:{sha512}"), "size": layers[0].len()}),
        json!({
            "digest": digest(&layers[1]),
            "size": layers[1].len(),
            "data": base64::engine::general_purpose::STANDARD.encode(&layers[1]),
        }),
        layout.add_blob(
            MEDIA_LAYER_TAR,
            &[skippable_frame, zstd::encode_all(&layers[2][..], 1).unwrap()].concat(),
        ),
        json!({
            "Digest": layout.add_blob("", &layers[3])["digest"],
            "Size": layers[3].len(),
            "annotations": null,
            "urls": null,
        }),
        layout.add_blob("application/vnd.in-toto+json", b"{}"),
    ];
    let image =
        layout.add_manifest(layout.add_blob(MEDIA_CONFIG, &configuration(&layers)), &descriptors);
    assert_eq!(layout.import(&[&image], rename()).await, "other:1=null");

    let deep = layout.add_manifest(
        layout.add_blob(MEDIA_CONFIG, &configuration(&vec![layers[0].clone(); 200])),
        &vec![descriptors[0].clone(); 200],
    );
    assert_eq!(layout.import(&[&deep], rename()).await, "other:1=sha512");
}
