//! Tests for import formats, the reference index, removal and corruption.

use std::{os::unix::fs::PermissionsExt, path::Path};

use super::builder::*;
use crate::{Error, ImageStore, limits::UnpackLimits};

fn two_layers() -> Vec<Vec<u8>> {
    vec![
        layer(&[file("etc/one", "1"), file("etc/two", "2")]),
        layer(&[file("etc/.wh.one", ""), file("etc/three", "3")]),
    ]
}

fn count_entries(directory: &Path) -> usize {
    std::fs::read_dir(directory).unwrap().count()
}

#[tokio::test]
async fn every_form_gives_the_same_image() {
    for compression in [Compression::Plain, Compression::Gzip, Compression::Zstd] {
        for form in ["directory", "tar", "tar.gz"] {
            let temp_dir = tempfile::tempdir().unwrap();
            let source = temp_dir.path().join("layout");
            write_layout(&source, Some("perl"), &[], compression);
            std::fs::remove_dir_all(&source).unwrap();
            write_layout(&source, Some("example.com/perl:5"), &two_layers(), compression);
            let packed = temp_dir.path().join("packed");
            let path = if form == "directory" {
                source.clone()
            } else {
                pack(&source, &packed, form == "tar.gz");
                packed
            };
            let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
            let images = store.import(&path, None).await.unwrap();
            assert_eq!(images[0].references, ["example.com/perl:5"], "{compression:?} {form}");
            let image = store.get("example.com/perl:5").await.unwrap().unwrap();
            assert_eq!(image.layers.len(), 2);
            assert_eq!(std::fs::read_to_string(image.layers[1].join("etc/three")).unwrap(), "3");
            assert_eq!(image.config.entrypoint, ["/bin/e"]);
            assert_eq!(
                (image.config.user.as_str(), image.config.stop_signal.as_deref()),
                ("1:2", Some("SIGINT"))
            );
            assert_eq!(store.get(&image.id).await.unwrap().unwrap().id, image.id);
            assert_eq!(store.get(&image.id[7..20]).await.unwrap().unwrap().id, image.id);
            assert!(store.get("other").await.unwrap().is_none());
        }
    }
}

#[tokio::test]
async fn docker_archives() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("saved");
    std::fs::create_dir_all(source.join("l1")).unwrap();
    let layers = two_layers();
    std::fs::write(source.join("l1/layer.tar"), &layers[0]).unwrap();
    std::fs::write(source.join("l2.tar"), &layers[1]).unwrap();
    std::fs::write(source.join("c.json"), configuration(&layers)).unwrap();
    std::fs::write(
        source.join("manifest.json"),
        r#"[{"Config":"c.json","RepoTags":["perl:latest","perl:5"],"Layers":["l1/layer.tar","l2.tar"]}]"#,
    )
    .unwrap();
    let packed = temp_dir.path().join("saved.tar");
    pack(&source, &packed, false);
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let images = store.import(&packed, None).await.unwrap();
    assert_eq!(images[0].references, ["docker.io/library/perl:5", "docker.io/library/perl:latest"]);
    // Both tags are one image; removing one keeps the other.
    store.remove("perl:5").await.unwrap();
    assert_eq!(
        store.get("perl").await.unwrap().unwrap().references,
        ["docker.io/library/perl:latest"]
    );
    store.remove(&images[0].id).await.unwrap();
    assert!(store.list().await.unwrap().is_empty());
    assert_eq!(
        count_entries(&store.root.join("blobs/sha256"))
            + count_entries(&store.root.join("layers"))
            + count_entries(&store.root.join("tmp")),
        0
    );
    assert!(matches!(store.remove("perl").await, Err(Error::NotFound(_))));
}

#[tokio::test]
async fn same_image_with_different_compression() {
    let temp_dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let mut ids = Vec::new();
    for (name, compression) in [("a", Compression::Gzip), ("b", Compression::Zstd)] {
        write_layout(&temp_dir.path().join(name), None, &two_layers(), compression);
        ids.push(store.import(&temp_dir.path().join(name), Some(name)).await.unwrap().remove(0).id);
    }
    assert_eq!(ids[0], ids[1]);
    assert_eq!(store.list().await.unwrap().len(), 2);
    assert_eq!(store.get(&ids[0]).await.unwrap().unwrap().id, ids[0]);
    store.remove(&ids[0]).await.unwrap();
    assert!(store.list().await.unwrap().is_empty());
}

/// No-op build steps all produce the same empty layer, and overlayfs rejects duplicate directories.
#[tokio::test]
async fn deduplicates_repeated_layers() {
    let temp_dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let [one, two, empty] = [layer(&[file("x", "1")]), layer(&[file("x", "2")]), layer(&[])];
    let layers = [empty.clone(), one.clone(), empty.clone(), two, one, empty];
    write_layout(&temp_dir.path().join("l"), Some("x.example/a:1"), &layers, Compression::Gzip);
    let image = store.import(&temp_dir.path().join("l"), None).await.unwrap().remove(0);
    let contents: Vec<Option<String>> =
        image.layers.iter().map(|layer| std::fs::read_to_string(layer.join("x")).ok()).collect();
    assert_eq!(contents, [Some("2".to_owned()), Some("1".to_owned()), None]);
}

#[tokio::test]
async fn removal_skips_locked_layers() {
    let temp_dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    write_layout(
        &temp_dir.path().join("a"),
        Some("x.example/a:1"),
        &two_layers(),
        Compression::Gzip,
    );
    let image = store.import(&temp_dir.path().join("a"), None).await.unwrap().remove(0);
    let used = std::fs::File::open(&image.layers[0]).unwrap();
    used.lock_shared().unwrap();
    store.remove("x.example/a:1").await.unwrap();
    assert_eq!(std::fs::read_to_string(image.layers[0].join("etc/one")).unwrap(), "1");
    assert_eq!(count_entries(&store.root.join("layers")), 1);
    drop(used);
    store.import(&temp_dir.path().join("a"), None).await.unwrap();
    store.remove("x.example/a:1").await.unwrap();
    assert_eq!(count_entries(&store.root.join("layers")), 0);
}

#[tokio::test]
async fn removal_keeps_shared_layers() {
    let temp_dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let layers = two_layers();
    write_layout(&temp_dir.path().join("a"), Some("x.example/a:1"), &layers, Compression::Gzip);
    write_layout(&temp_dir.path().join("b"), None, &layers[..1], Compression::Gzip);
    store.import(&temp_dir.path().join("a"), None).await.unwrap();
    let nameless = store.import(&temp_dir.path().join("b"), None).await.unwrap_err();
    assert!(nameless.to_string().contains("--name"), "{nameless}");
    store.import(&temp_dir.path().join("b"), Some("b")).await.unwrap();
    store.remove("x.example/a:1").await.unwrap();
    let remaining = store.get("b").await.unwrap().unwrap();
    assert_eq!(std::fs::read_to_string(remaining.layers[0].join("etc/one")).unwrap(), "1");
    assert_eq!(count_entries(&store.root.join("layers")), 1);
    assert_eq!(count_entries(&store.root.join("blobs/sha256")), 3);
}

#[tokio::test]
async fn layer_with_implicit_directories_is_keyed_by_chain() {
    let temp_dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let upper = layer(&[file("tmp/foo", "f")]);
    let base = |mode: u32| layer(&[LayerEntry { mode, ..directory("tmp") }]);
    let mode = |layer: &Path| layer.join("tmp").metadata().unwrap().permissions().mode() & 0o7777;
    let cases = [
        ("a", vec![base(0o1777), upper.clone()], 0o1777),
        ("b", vec![base(0o700), upper.clone()], 0o700),
        ("c", vec![upper.clone()], 0o755),
    ];
    for (name, layers, expected) in &cases {
        let source = temp_dir.path().join(name);
        write_layout(&source, Some(&format!("x.example/{name}:1")), layers, Compression::Gzip);
        let image = store.import(&source, None).await.unwrap().remove(0);
        assert_eq!(mode(image.layers.last().unwrap()), *expected, "{name}");
        // Importing again creates no new layers.
        store.import(&source, None).await.unwrap();
    }
    assert_eq!(count_entries(&store.root.join("layers")), 5);
    for reference in ["x.example/a:1", "x.example/c:1"] {
        store.remove(reference).await.unwrap();
    }
    assert_eq!(count_entries(&store.root.join("layers")), 2);
    let remaining = store.get("x.example/b:1").await.unwrap().unwrap();
    assert_eq!(mode(&remaining.layers[1]), 0o700);
    // Older stores key every layer by its diff ID.
    let old = store.root.join("layers").join(&digest(&upper)[7..]);
    std::fs::rename(remaining.layers[1].parent().unwrap(), &old).unwrap();
    let store = ImageStore::open(&store.root).unwrap();
    assert_eq!(store.get("x.example/b:1").await.unwrap().unwrap().layers[1], old.join("fs"));
    store.import(&temp_dir.path().join("b"), None).await.unwrap();
    assert_eq!(count_entries(&store.root.join("layers")), 2);
}

#[tokio::test]
async fn rejects_corrupt_layouts_without_leftovers() {
    type Damage = fn(&Path, &str);
    let cases: Vec<(&str, Damage, &str)> = vec![
        (
            "a changed layer",
            |d, _| corrupt_blob(d, |b| b.len() > 1000, |b| b[600] ^= 1),
            "digest mismatch",
        ),
        (
            "a truncated layer",
            |d, _| corrupt_blob(d, |b| b.len() > 1000, |b| b.truncate(700)),
            "digest mismatch",
        ),
        (
            "a missing manifest",
            |d, m| std::fs::remove_file(d.join("blobs/sha256").join(&m[7..])).unwrap(),
            "lacks blobs/sha256",
        ),
        (
            "no layout",
            |d, _| std::fs::remove_file(d.join("index.json")).unwrap(),
            "neither an OCI layout",
        ),
        (
            "index.json is a link out",
            |d, _| {
                std::fs::remove_file(d.join("index.json")).unwrap();
                std::os::unix::fs::symlink("/etc/hostname", d.join("index.json")).unwrap();
            },
            "leaves the root",
        ),
        (
            "a path as digest",
            |d, _| {
                std::fs::write(
                    d.join("index.json"),
                    r#"{"manifests":[{"digest":"sha256:../../../x","size":1}]}"#,
                )
                .unwrap();
            },
            "64 hex digits",
        ),
    ];
    for (name, damage, expected) in cases {
        let temp_dir = tempfile::tempdir().unwrap();
        let manifest = write_layout(
            &temp_dir.path().join("l"),
            Some("perl:x"),
            &two_layers(),
            Compression::Plain,
        );
        damage(&temp_dir.path().join("l"), &manifest);
        let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
        let error = store.import(&temp_dir.path().join("l"), None).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
        assert!(store.list().await.unwrap().is_empty(), "{name}");
        assert_eq!(count_entries(&store.root.join("tmp")), 0, "{name} left something in tmp");
    }
}

fn corrupt_blob(directory: &Path, matches: fn(&[u8]) -> bool, edit: fn(&mut Vec<u8>)) {
    for entry in std::fs::read_dir(directory.join("blobs/sha256")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        if matches(&bytes) {
            edit(&mut bytes);
            std::fs::write(&path, bytes).unwrap();
            return;
        }
    }
    panic!("no blob to damage");
}

#[tokio::test]
async fn rejects_diff_id_mismatch() {
    let temp_dir = tempfile::tempdir().unwrap();
    let layers = two_layers();
    let others = vec![layer(&[file("x", "y")]), layer(&[])];
    // The blob digests match the manifest, but the configuration has different diff IDs.
    let source = temp_dir.path().join("l");
    write_layout(&source, Some("perl:x"), &layers, Compression::Gzip);
    let config = configuration(&others);
    let index: serde_json::Value =
        serde_json::from_slice(&std::fs::read(source.join("index.json")).unwrap()).unwrap();
    let blob_path = |digest: &str| source.join("blobs/sha256").join(&digest[7..]);
    let old = index["manifests"][0]["digest"].as_str().unwrap();
    let mut manifest: serde_json::Value =
        serde_json::from_slice(&std::fs::read(blob_path(old)).unwrap()).unwrap();
    manifest["config"]["digest"] = digest(&config).into();
    manifest["config"]["size"] = config.len().into();
    let bytes = serde_json::to_vec(&manifest).unwrap();
    std::fs::write(blob_path(&digest(&config)), &config).unwrap();
    std::fs::write(blob_path(&digest(&bytes)), &bytes).unwrap();
    std::fs::write(
        source.join("index.json"),
        serde_json::json!({
            "manifests": [{
                "digest": digest(&bytes),
                "size": bytes.len(),
                "annotations": {"io.containerd.image.name": "perl"},
            }],
        })
        .to_string(),
    )
    .unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let error = store.import(&source, None).await.unwrap_err().to_string();
    assert!(error.contains("digest mismatch"), "{error}");
    assert!(store.get("perl").await.unwrap().is_none());
}

#[tokio::test]
async fn enforces_size_limit_and_removes_leftovers() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_layout(
        &temp_dir.path().join("l"),
        Some("perl:x"),
        &[layer(&[file("zeros", &"0".repeat(1 << 20))])],
        Compression::Gzip,
    );
    let root = temp_dir.path().join("store");
    let store =
        ImageStore::open_with_limits(&root, UnpackLimits { bytes: 1 << 19, entries: 10 }).unwrap();
    let error = store.import(&temp_dir.path().join("l"), None).await.unwrap_err().to_string();
    assert!(error.contains("more than 524288 bytes"), "{error}");
    // Simulate the leftovers of a killed import.
    std::fs::create_dir_all(root.join("tmp/dead/fs/etc")).unwrap();
    std::fs::write(root.join("tmp/half"), "x").unwrap();
    let store = ImageStore::open(&root).unwrap();
    assert_eq!(count_entries(&root.join("tmp")), 0);
    assert_eq!(store.import(&temp_dir.path().join("l"), None).await.unwrap().len(), 1);
}

#[tokio::test]
async fn concurrent_imports() {
    let temp_dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let layers = two_layers();
    let paths: Vec<_> = (0..6)
        .map(|n| {
            let path = temp_dir.path().join(format!("l{n}"));
            write_layout(&path, Some(&format!("x.example/i{n}:1")), &layers, Compression::Gzip);
            path
        })
        .collect();
    // A second store object on the same directory stands for a second process.
    let second = ImageStore::open(&store.root).unwrap();
    let imports = paths
        .iter()
        .enumerate()
        .map(|(n, p)| if n % 2 == 0 { store.import(p, None) } else { second.import(p, None) });
    for result in futures::future::join_all(imports).await {
        result.unwrap();
    }
    assert_eq!(store.list().await.unwrap()[0].references.len(), 6);
    assert_eq!(count_entries(&store.root.join("layers")), 2);
}

#[tokio::test]
async fn skips_attestations() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("layout");
    let subject =
        write_layout(&source, Some("example.com/perl:5"), &two_layers(), Compression::Plain);
    let mut index: serde_json::Value =
        serde_json::from_slice(&std::fs::read(source.join("index.json")).unwrap()).unwrap();
    let attestation = serde_json::json!({
        "digest": digest(b"{}"),
        "size": 2,
        "annotations": {"io.containerd.manifest.subject": subject},
    });
    index["manifests"].as_array_mut().unwrap().push(attestation);
    std::fs::write(source.join("index.json"), index.to_string()).unwrap();
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    assert_eq!(store.import(&source, None).await.unwrap().len(), 1);
}

/// Imports an image whose only file is `version`, under `name`.
async fn import_version(store: &ImageStore, name: &str, version: &str) {
    let layout = tempfile::tempdir().unwrap();
    write_layout(layout.path(), None, &[layer(&[file("version", version)])], Compression::Plain);
    store.import(layout.path(), Some(name)).await.unwrap();
}

async fn read_version(store: &ImageStore, name: &str) -> Option<String> {
    let image = store.get(name).await.unwrap()?;
    Some(std::fs::read_to_string(image.layers[0].join("version")).unwrap())
}

#[tokio::test]
async fn a_short_name_means_the_newest_import_of_either_spelling() {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(directory.path()).unwrap();
    for (name, version) in [("localhost/app:1", "1"), ("app:1", "2"), ("localhost/app:1", "3")] {
        import_version(&store, name, version).await;
        assert_eq!(read_version(&store, "app:1").await.unwrap(), version);
        let exact = store.find_exact_name("app:1").await.unwrap().unwrap();
        assert_eq!(read_version(&store, &exact).await.unwrap(), version);
        assert!(store.list_unpublished().unwrap().last().unwrap().ends_with(name));
    }
}

#[tokio::test]
async fn a_name_with_a_registry_has_no_other_spelling() {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(directory.path()).unwrap();
    import_version(&store, "localhost/app:1", "1").await;
    assert_eq!(read_version(&store, "docker.io/library/app:1").await, None);
    import_version(&store, "app:1", "2").await;
    assert_eq!(read_version(&store, "localhost/app:1").await.unwrap(), "1");
}

#[tokio::test]
async fn removing_a_short_name_does_not_uncover_an_older_import() {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(directory.path()).unwrap();
    import_version(&store, "app:1", "1").await;
    import_version(&store, "localhost/app:1", "2").await;
    store.remove("app:1").await.unwrap();
    assert_eq!(read_version(&store, "app:1").await, None);
}

/// Imports a Docker archive whose manifest names the file `layer` once for each of `claimed`.
async fn import_saved(root: &Path, layer: &[u8], claimed: &[Vec<u8>]) -> Result<ImageStore, Error> {
    let source = root.join("saved");
    std::fs::create_dir(&source).unwrap();
    std::fs::write(source.join("layer"), layer).unwrap();
    std::fs::write(source.join("config"), configuration(claimed)).unwrap();
    let layers = vec!["layer"; claimed.len()];
    let manifest = serde_json::json!([{"Config": "config", "RepoTags": ["a:1"], "Layers": layers}]);
    std::fs::write(source.join("manifest.json"), manifest.to_string()).unwrap();
    pack(&source, &root.join("saved.tar"), false);
    let store = ImageStore::open(&root.join("store")).unwrap();
    store.import(&root.join("saved.tar"), None).await.map(|_| store)
}

#[tokio::test]
async fn a_layer_that_an_archive_names_twice_leaves_one_blob() {
    let root = tempfile::tempdir().unwrap();
    let tar = layer(&[file("x", "1")]);
    let store = import_saved(root.path(), &tar, &[tar.clone(), tar.clone()]).await.unwrap();
    let blob = store.content.blob_path(&digest(&tar)).unwrap();
    assert_eq!(std::fs::read(blob).unwrap(), tar);
    assert_eq!(count_entries(&store.root.join("tmp")), 0);
}

#[tokio::test]
async fn a_saved_layer_must_have_its_diff_id() {
    let [tar, other] = ["1", "2"].map(|text| layer(&[file("x", text)]));
    for (stored, claimed, problem) in
        [(tar.clone(), other, "digest mismatch"), (gzip(&tar), gzip(&tar), "is corrupt")]
    {
        let root = tempfile::tempdir().unwrap();
        let error = import_saved(root.path(), &stored, &[claimed]).await.err().unwrap();
        assert!(error.to_string().contains(problem), "{error}");
    }
}

#[tokio::test]
async fn a_layer_that_was_damaged_in_the_store_is_not_trusted() {
    let root = tempfile::tempdir().unwrap();
    let [tar, damaged] = ["1", "2"].map(|text| layer(&[file("x", text)]));
    let source = root.path().join("layout");
    write_layout(&source, Some("a:1"), std::slice::from_ref(&tar), Compression::Plain);
    let store = ImageStore::open(&root.path().join("store")).unwrap();
    std::fs::write(store.content.blob_path(&digest(&tar)).unwrap(), damaged).unwrap();
    let error = store.import(&source, None).await.unwrap_err().to_string();
    assert!(error.contains("digest mismatch"), "{error}");
    store.import(&source, None).await.unwrap();
}
