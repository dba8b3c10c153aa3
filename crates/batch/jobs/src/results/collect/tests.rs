//! Downloads from a store in memory.

use std::process::Command;

use piecework_client::untyped::Silent;
use piecework_content::Bucket;
use piecework_snapshot::Selection;

use super::*;
use crate::object::access::set_annotation;

fn run_script(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Downloads what `script` creates, for a Job that collects `out`.
async fn run_downloader(directory: &Path, script: &str) -> Downloader {
    let item = tempfile::tempdir().unwrap();
    let bucket = Bucket::in_memory();
    run_script(item.path(), script);
    let selection = Selection::all(item.path()).unwrap();
    let stored = piecework_snapshot::store(&selection, &bucket, &|_, _| {}).await.unwrap();
    let mut job = Job::default();
    set_annotation(&mut job, COLLECT_ANNOTATION, r#"["out"]"#);
    let client = ApiClient::new(kube::Client::new(axum::Router::<()>::new(), "default"), Silent);
    let downloader = Downloader::new(&client, &job, directory.to_owned());
    assert!(downloader.store.set(Arc::new(bucket)).is_ok());
    downloader.download(0, &stored.root.to_string(), true).await.unwrap();
    downloader
}

/// Returns the problems of [`run_downloader`].
async fn download(directory: &Path, script: &str) -> String {
    let downloader = run_downloader(directory, script).await;
    downloader.ensure_whole().err().map(|failure| failure.to_string()).unwrap_or_default()
}

#[tokio::test]
async fn refuses_git_and_paths_outside_the_patterns() {
    let home = tempfile::tempdir().unwrap();
    let script = "mkdir -p out/.GIT; touch .profile out/.GIT/config out/a; ln -s ../.git out/b";
    assert_eq!(download(home.path(), script).await.matches("is refused").count(), 3);
    assert_eq!(run_script(home.path(), "find ."), ".\n./out\n./out/a\n");
}

#[tokio::test]
async fn writes_through_no_link_and_opens_no_pipe() {
    let home = tempfile::tempdir().unwrap();
    run_script(home.path(), "mkdir out x; cd out; ln -s ../x a; ln -s ../x/b b; mkfifo c");
    let script = "mkdir -p out/a; cd out; echo 1 > a/a; echo 2 > b; echo 3 > c";
    assert!(download(home.path(), script).await.contains("through the link out/a;"));
    let check = "ls x; cd piecework-conflicts/*/out; cat a/a b c";
    assert_eq!(run_script(home.path(), check), "1\n2\n3\n");
}

#[tokio::test]
async fn only_different_content_is_a_conflict() {
    let home = tempfile::tempdir().unwrap();
    for (text, conflicts) in [("old", 0), ("old", 0), ("new", 2)] {
        let script = format!("mkdir out; echo {text} > out/a; ln -s {text} out/b");
        let problems = download(home.path(), &script).await;
        assert_eq!(problems.matches("differs from").count(), conflicts, "{problems}");
    }
    assert_eq!(run_script(home.path(), "cat out/a piecework-conflicts/*/out/a"), "old\nnew\n");
}

#[test]
fn only_the_paths_of_outputs_are_reserved() {
    let blocks = |path: &str| blocks_output(Path::new(path), &ItemIndexes::from_count(2));
    assert_eq!(["1", "1/stdout", "0/stderr/a"].map(blocks), [true; 3]);
    assert_eq!(["2", "01", "1/a", "a/stdout"].map(blocks), [false; 4]);
}

#[tokio::test]
async fn removes_only_abandoned_partial_directories() {
    let home = tempfile::tempdir().unwrap();
    let live = PartialDirectory::create(home.path()).unwrap();
    let script = "mkdir out; cp -a .partial-* out; cp -a .partial-* .partial-x; mkdir .partial-own";
    run_script(home.path(), script);
    assert_eq!(download(home.path(), "mkdir out; touch out/a").await, "");
    assert!(live.path().exists());
    drop(live);
    assert_eq!(run_script(home.path(), "find . -name '.partial-*'"), "./.partial-own\n");
}

#[tokio::test]
async fn a_repeated_download_fetches_only_missing_and_changed_blobs() {
    let home = tempfile::tempdir().unwrap();
    let script = "mkdir out; cd out; echo 1 > a; echo 2 > b; truncate -s 2000000 large twin";
    for (change, bytes, is_whole) in [
        ("true", 4_000_004, true),
        ("true", 0, true),
        ("rm out/b", 4, true),
        ("echo x 1<> out/twin", 4_000_000, false),
    ] {
        run_script(home.path(), change);
        let downloader = run_downloader(home.path(), script).await;
        assert_eq!(downloader.received_bytes.load(Relaxed), bytes, "{change}");
        assert_eq!(downloader.ensure_whole().is_ok(), is_whole, "{change}");
    }
}

#[tokio::test]
async fn directories_keep_their_modes_even_if_empty() {
    let home = tempfile::tempdir().unwrap();
    let script = "mkdir -m 700 out out/empty out/.git unmatched; touch out/a";
    assert_eq!(download(home.path(), script).await, "");
    let found = run_script(home.path(), "find * -type d -printf '%p %m,'");
    assert_eq!(found, "out 700,out/empty 700,");
}

#[tokio::test]
async fn many_files_arrive_whole_and_readable() {
    let home = tempfile::tempdir().unwrap();
    let script = "mkdir out; cd out; for n in $(seq 99); do echo $n > $n; done; : > empty";
    assert_eq!(download(home.path(), script).await, "");
    let check = "ls -A; cat out/* | sort -n | tail -n 1; ls out | wc -l";
    assert_eq!(run_script(home.path(), check), "out\n99\n100\n");
}
