//! Tests that go from a directory through a store and back.
#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{PermissionsExt, symlink},
        net::UnixListener,
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::TryStreamExt;
use piecework_content::{Bucket, Digest, read_root};
use serde_json::json;
use tempfile::{TempDir, tempdir};

use crate::{limits::BLOB_BYTES, *};

/// Creates the files in a list that is split at spaces. Each contains its path.
fn create_tree(paths: &str) -> TempDir {
    let root = tempdir().unwrap();
    for path in paths.split(' ') {
        fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
        fs::write(root.path().join(path), path).unwrap();
    }
    root
}

fn list_files(selection: &Selection) -> String {
    let files = selection.entries().iter().filter(|entry| entry.kind != Kind::Directory);
    Vec::from_iter(files.map(|entry| entry.path.display().to_string())).join(" ")
}

async fn upload_all(root: &TempDir, bucket: &Bucket, cache: &TempDir) -> Stored {
    let selection = Selection::all(root.path()).unwrap();
    let cache = cache.path().join("cache");
    upload(&selection, bucket, Some(cache.as_path()), &|_, _| {}).await.unwrap()
}

async fn restore_all(bucket: &Bucket, stored: Stored) -> TempDir {
    let snapshot = Snapshot::load(bucket, &stored.root).await.unwrap();
    let copy = tempdir().unwrap();
    snapshot.restore(bucket, copy.path(), &|_, _| {}).await.unwrap();
    copy
}

#[tokio::test]
async fn restores_contents_modes_times_links_and_any_name() {
    let root = create_tree("a/b a.b %41\n");
    let bucket = Bucket::in_memory();
    let large = b"seven b".repeat(BLOB_BYTES as usize / 6);
    fs::write(root.path().join("large"), &large).unwrap();
    fs::write(root.path().join(OsStr::from_bytes(b"\xff")), "").unwrap();
    fs::create_dir(root.path().join("empty")).unwrap();
    fs::set_permissions(root.path().join("a/b"), Permissions::from_mode(0o510)).unwrap();
    symlink("../a.b", root.path().join("a/link")).unwrap();
    let selection = Selection::all(root.path()).unwrap();
    assert_eq!(selection.entries().len(), 8);
    let stored = store(&selection, &bucket, &|_, _| {}).await.unwrap();

    let copy = restore_all(&bucket, stored).await;
    assert_eq!(Selection::all(copy.path()).unwrap().entries(), selection.entries());
    assert_eq!(fs::read(copy.path().join("a/link")).unwrap(), b"a.b");
    assert!(fs::read(copy.path().join("large")).unwrap() == large);
    let snapshot = Snapshot::load(&bucket, &stored.root).await.unwrap();
    let content = snapshot.find(Path::new("large")).unwrap().content().unwrap();
    let chunks: Vec<_> = content.read(Arc::new(bucket)).try_collect().await.unwrap();
    assert!(chunks.concat() == large);
}

#[tokio::test]
async fn sends_only_what_the_store_lacks() {
    let root = create_tree("a unchanged");
    let bucket = Bucket::in_memory();
    let cache = tempdir().unwrap();
    let path = root.path().join("a");
    let first = upload_all(&root, &bucket, &cache).await;
    for cache in [&cache, &tempdir().unwrap()] {
        let again = upload_all(&root, &bucket, cache).await;
        assert_eq!((again.root, again.sent_bytes), (first.root, 0));
    }
    let mtime = path.metadata().unwrap().modified().unwrap();
    for text in ["x", "y", "z"] {
        fs::write(&path, text).unwrap();
        File::open(&path).unwrap().set_modified(mtime).unwrap();
        let stored = upload_all(&root, &bucket, &cache).await;
        let copy = restore_all(&bucket, stored).await;
        let read = |name: &str| fs::read_to_string(copy.path().join(name)).unwrap();
        assert_eq!([read("a"), read("unchanged")], [text, "unchanged"]);
        assert_eq!(stored.sent_bytes, 1);
    }
    assert_eq!(upload_all(&root, &Bucket::in_memory(), &cache).await.sent_bytes, 10);
}

#[tokio::test]
async fn a_removed_file_does_not_stay_in_a_shared_blob() {
    let root = create_tree("key unchanged");
    let bucket = Bucket::in_memory();
    let cache = tempdir().unwrap();
    upload_all(&root, &bucket, &cache).await;
    fs::remove_file(root.path().join("key")).unwrap();
    let stored = upload_all(&root, &bucket, &cache).await;
    assert_eq!(read_root(&bucket, &stored.root).await.unwrap(), [Digest::of(b"unchanged")]);
}

#[tokio::test]
async fn reports_changes_after_the_selection() {
    let root = create_tree("a/file");
    let bucket = Bucket::in_memory();
    let selection = Selection::all(root.path()).unwrap();
    fs::write(root.path().join("a/file"), "something longer").unwrap();
    assert!(matches!(store(&selection, &bucket, &|_, _| {}).await, Err(Error::Changed(_))));

    let selection = Selection::all(root.path()).unwrap();
    fs::rename(root.path().join("a"), root.path().join("b")).unwrap();
    symlink("b", root.path().join("a")).unwrap();
    assert!(matches!(store(&selection, &bucket, &|_, _| {}).await, Err(Error::Read(..))));
}

#[test]
fn rejects_roots_that_leave_the_directory() {
    let directory = |path: &str| json!({"path": path, "mode": 0, "mtime": 0, "kind": "directory"});
    let link = |to: &str| json!({"path": "a/l", "mode": 0, "mtime": 0, "kind": {"link": to}});
    let is_valid = |entries: &serde_json::Value| {
        let root = json!({"version": 1, "blobs": [], "entries": entries});
        Snapshot::decode(root.to_string().as_bytes()).is_ok()
    };
    assert!(is_valid(&json!([directory("a"), link("../b")])));
    let file = json!({"file": {"size": 1, "offset": 0, "blobs": [Digest::of(b"unlisted")]}});
    for entries in [
        json!([directory("/a")]),
        json!([directory("%2E%2E")]),
        json!([directory("a"), directory("a")]),
        json!([directory("a"), link("../..")]),
        json!([directory("a"), link("/etc")]),
        json!([directory("a"), link("other/..")]),
        json!([directory("a"), link("."), directory("a/l/b")]),
        json!([{"path": "a", "mode": 0o4755, "mtime": 0, "kind": "directory"}]),
        json!([{"path": "a", "mode": 0, "mtime": 0, "kind": file}]),
    ] {
        assert!(!is_valid(&entries), "{entries}");
    }
}

#[test]
fn ignore_files_apply_unless_a_path_is_named() {
    let tree = create_tree(
        ".hidden a.o keep.o bin/sim bin/x data/b.o env/pyvenv.cfg sub/.git sub/c.o sub/t t",
    );
    let root = tree.path().canonicalize().unwrap();
    fs::write(root.join(".gitignore"), "*.o\nbin/\n.*ignore").unwrap();
    fs::write(root.join(IGNORE_FILE), "!keep.o\n/data").unwrap();
    fs::write(root.join("sub/.gitignore"), "t").unwrap();
    assert_eq!(list_files(&scan(&root, &BTreeSet::new()).unwrap().selection), ".hidden keep.o t");
    let named = BTreeSet::from(["bin/sim", "data", "env", "sub"].map(PathBuf::from));
    let found = scan(&root, &named).unwrap();
    assert_eq!(list_files(&found.selection), ".hidden bin/sim data/b.o keep.o t");
    assert_eq!(found.forced, ["bin/sim", "data"].map(PathBuf::from));

    fs::rename(root.join("sub/.git"), root.join(".git")).unwrap();
    assert_eq!(list_files(&scan(&root.join("sub"), &named).unwrap().selection), "");
}

#[test]
fn private_excludes_of_a_repository_rank_below_gitignore() {
    let tree = create_tree(".git/info/exclude sub/own.token sub/test.token");
    let root = tree.path().canonicalize().unwrap();
    fs::write(root.join(".git/info/exclude"), "*.token").unwrap();
    fs::write(root.join(".gitignore"), "!test.token").unwrap();
    let found = scan(&root.join("sub"), &BTreeSet::new()).unwrap();
    assert_eq!(list_files(&found.selection), "test.token");
}

#[test]
fn reports_special_files_and_links_that_leave() {
    let tree = create_tree("a/file");
    let root = tree.path().canonicalize().unwrap();
    symlink(root.join("a/file"), root.join("a/inside")).unwrap();
    symlink("..", root.join("outside")).unwrap();
    UnixListener::bind(root.join("socket")).unwrap();
    let selection = scan(&root, &BTreeSet::new()).unwrap().selection;
    assert_eq!(selection.find(Path::new("a/inside")).unwrap().kind, Kind::Link("../a/file".into()));
    let reasons = Vec::from_iter(selection.skipped.into_iter().map(|each| each.reason));
    assert_eq!(reasons, [SkipReason::Link("..".into()), SkipReason::Special]);
}

#[test]
fn patterns_select_wanted_files_and_whole_directories() {
    let root = create_tree("a.csv old out/.b out/deep/c.csv");
    for (pattern, expected) in [
        ("*.{csv,tsv}", "a.csv"),
        ("**/*.csv", "a.csv out/deep/c.csv"),
        ("out/*", "out/.b out/deep/c.csv"),
        ("./*/deep/", "out/deep/c.csv"),
        ("old", ""),
    ] {
        let patterns = Patterns::new(&[pattern.into()]).unwrap();
        let found = patterns.select(root.path(), &mut |path, _| !path.ends_with("old")).unwrap();
        assert_eq!(list_files(&found.selection), expected);
        assert_eq!(found.unmatched.len(), usize::from(expected.is_empty()), "{pattern}");
    }
    for pattern in ["", "/out", "a/../..", "[", "out/{}.txt", "{rate}"] {
        assert!(Patterns::new(&[pattern.into()]).is_err(), "{pattern}");
    }
}

#[test]
fn collected_link_is_followed_through_unchanged_links() {
    for (target, is_broken) in [
        ("../alias/new", true),
        ("hop", true),
        ("../nest", true),
        ("hop/old", false),
        ("loop", false),
    ] {
        let root = create_tree("data/new data/old nest/old out/old");
        for (link, to) in [
            ("alias", "data"),
            ("nest/hop", "../alias"),
            ("out/hop", "../alias"),
            ("out/loop", "loop/x"),
            ("out/new", target),
        ] {
            symlink(to, root.path().join(link)).unwrap();
        }
        let patterns = Patterns::new(&["out".into()]).unwrap();
        let found = patterns.select(root.path(), &mut |path, _| path.ends_with("new")).unwrap();
        let reason = SkipReason::UncollectedTarget("data/new".into());
        let expected = is_broken.then_some(Skipped { path: "out/new".into(), reason });
        assert_eq!(found.selection.skipped, expected.as_slice(), "{target}");
    }
}

#[test]
fn excluded_files_stay_out_of_an_upload() {
    let tree = create_tree(".git p/.env p/a p/{a,b} p/data/in/a.key p/data/in/b");
    let root = tree.path().canonicalize().unwrap().join("p");
    fs::set_permissions(tree.path(), Permissions::from_mode(0o1777)).unwrap();
    fs::write(tree.path().join(IGNORE_FILE), "!.env").unwrap();
    fs::write(root.join(".gitignore"), ".*\n{a,b}\ndata").unwrap();
    symlink(".rules", root.join(IGNORE_FILE)).unwrap();
    let named = BTreeSet::from([PathBuf::from("data")]);
    assert!(matches!(scan(&root, &named), Err(Error::Read(..))));
    fs::write(root.join(".rules"), "*.key").unwrap();
    assert_eq!(list_files(&scan(&root, &named).unwrap().selection), "a data/in/b");
}

#[test]
fn an_ignore_file_applies_in_any_ordinary_form_or_is_refused() {
    let tree = create_tree("a secret");
    let root = tree.path().canonicalize().unwrap();
    let to_utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for name in [IGNORE_FILE, ".gitignore"] {
        let scan_with = |bytes: &[u8]| {
            fs::write(root.join(name), bytes).unwrap();
            scan(&root, &BTreeSet::new()).map(|found| list_files(&found.selection))
        };
        assert_eq!(scan_with(&to_utf16("\u{feff}secret\r\n.*\r\n")).unwrap(), "a");
        assert_eq!(scan_with(b"# caf\xe9\rsecret\r.*\r").unwrap(), "a");
        assert!(matches!(scan_with(&to_utf16("secret\r\n")), Err(Error::Read(..))));
        assert!(matches!(scan_with(b"caf\xe9\n"), Err(Error::Read(..))));
        fs::remove_file(root.join(name)).unwrap();
    }
}

#[tokio::test]
async fn refuses_huge_holes_without_reading_them() {
    let root = create_tree("sparse");
    let size = limits::MAX_HOLE_BYTES + BLOB_BYTES;
    File::options().write(true).open(root.path().join("sparse")).unwrap().set_len(size).unwrap();
    let file = tempfile::tempfile().unwrap();
    let error = Selection::all(root.path()).unwrap().write_bundle(&file).unwrap_err();
    assert_eq!(error.to_string(), Error::TooSparse.to_string());

    // A container can forge the rest of the bundle.
    file.set_len(2 * size).unwrap();
    let stored = store_bundle(Arc::new(Bundle::open(file).unwrap()), &Bucket::in_memory()).await;
    assert!(matches!(stored, Err(Error::TooSparse)));
}

#[tokio::test]
async fn only_a_small_bundle_is_sent_again() {
    for (size, sent_again) in [(100, 100), (100_000, 0)] {
        let root = tempdir().unwrap();
        fs::write(root.path().join("a"), vec![1; size]).unwrap();
        let file = tempfile::tempfile().unwrap();
        Selection::all(root.path()).unwrap().write_bundle(&file).unwrap();
        let bundle = Arc::new(Bundle::open(file).unwrap());
        let bucket = Bucket::in_memory();
        store_bundle(bundle.clone(), &bucket).await.unwrap();
        let stored = store_bundle(bundle, &bucket).await.unwrap();
        assert_eq!(stored.sent_bytes, sent_again);
        let copy = restore_all(&bucket, stored).await;
        assert_eq!(fs::read(copy.path().join("a")).unwrap(), vec![1; size]);
    }
}
