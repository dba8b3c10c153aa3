//! Checks that SIGKILL loses no acknowledged strict write, tears no transaction and causes no
//! revision to be reused.
//!
//! The test runs its own binary as a writer, reads acknowledgements from its stdout, and kills it
//! after a pseudorandom number of them.
#![allow(clippy::unwrap_used)]

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

use bytes::Bytes;
use piecework_harness::host_test;
use piecework_store::{EmbeddedOptions, EmbeddedStore, Error, Expect, Op, Store, Transaction};

const DIRECTORY_ENV: &str = "PIECEWORK_STORE_KILL_TEST_DIRECTORY";
const ROUNDS: u64 = 15;
const WRITERS: u64 = 8;

fn put(key: String, value: &str) -> Op {
    Op::Put {
        key: key.into(),
        expect: Expect::Absent,
        value: Bytes::copy_from_slice(value.as_bytes()),
    }
}

fn main() {
    match std::env::var(DIRECTORY_ENV) {
        Ok(directory) => run_writer(&directory),
        Err(_) => piecework_harness::main(),
    }
}

/// The child process: writes until it is killed.
fn run_writer(directory: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let store = EmbeddedStore::open(Path::new(directory), EmbeddedOptions::default()).unwrap();
        let opened_at = store.revision().await.unwrap();
        let writers = (0..WRITERS).map(|writer| {
            let store = Arc::clone(&store);
            async move {
                for number in 0..u64::MAX {
                    let relaxed = writer % 4 == 3;
                    let kind = if relaxed { "relaxed" } else { "strict" };
                    let name = format!("{opened_at}-{writer}-{number}");
                    let ops = vec![
                        put(format!("{kind}/{name}/left"), &name),
                        put(format!("{kind}/{name}/right"), &name),
                    ];
                    let revision =
                        store.commit(Transaction { ops, relaxed }).await.unwrap().revision;
                    // One write call per line, so that a kill cannot leave half an acknowledgement
                    // unnoticed.
                    let line = format!("\nack {kind} {name} {revision} .\n");
                    std::io::stdout().write_all(line.as_bytes()).unwrap();
                }
            }
        });
        let tasks = tokio::task::LocalSet::new();
        tasks
            .run_until(async {
                let handles: Vec<_> = writers.map(tokio::task::spawn_local).collect();
                for handle in handles {
                    handle.await.unwrap();
                }
            })
            .await;
    });
}

struct Ack {
    kind: String,
    name: String,
    revision: u64,
}

fn parse_ack(line: &str) -> Option<Ack> {
    let fields: Vec<&str> = line.split(' ').collect();
    let ["ack", kind, name, revision, "."] = fields[..] else {
        return None;
    };
    Some(Ack { kind: kind.into(), name: name.into(), revision: revision.parse().unwrap() })
}

/// Starts a writer, kills it after `kill_after` acknowledgements, and returns all it had
/// acknowledged.
fn write_and_kill(directory: &Path, kill_after: u64) -> Vec<Ack> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .env(DIRECTORY_ENV, directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut acknowledged = Vec::new();
    let mut killed = false;
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        acknowledged.extend(parse_ack(&line.unwrap()));
        if !killed && acknowledged.len() as u64 >= kill_after {
            child.kill().unwrap();
            killed = true;
        }
    }
    assert!(!child.wait().unwrap().success());
    assert!(killed, "the writer exited before it was killed");
    acknowledged
}

#[host_test]
async fn no_acknowledged_write_is_lost() {
    let directory = tempfile::tempdir().unwrap();
    let mut acks: Vec<Ack> = Vec::new();
    let mut newest_acked = 1;
    let mut seed: u64 = 0x5eed;
    for round in 0..ROUNDS {
        // A linear congruential generator varies the kill point, and kernel scheduling adds jitter.
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        acks.extend(write_and_kill(directory.path(), 1 + (seed >> 33) % 200));
        let previous_acked = newest_acked;
        newest_acked = acks.iter().map(|ack| ack.revision).max().unwrap();
        assert!(newest_acked > previous_acked);

        let store = EmbeddedStore::open(directory.path(), EmbeddedOptions::default()).unwrap();
        let revision = store.revision().await.unwrap();
        assert!(
            revision >= newest_acked,
            "round {round}: resumed at {revision}, but acknowledged {newest_acked}"
        );
        let mut revisions: Vec<u64> = acks.iter().map(|ack| ack.revision).collect();
        revisions.sort_unstable();
        let count = revisions.len();
        revisions.dedup();
        assert_eq!(revisions.len(), count, "a revision was reused");
        for ack in &acks {
            for side in ["left", "right"] {
                let key = format!("{}/{}/{side}", ack.kind, ack.name);
                match store.get(&key).await.unwrap().0 {
                    Some(entry) => assert_eq!(entry.mod_revision, ack.revision, "{key}"),
                    None => assert_eq!(ack.kind, "relaxed", "round {round}: {key} was lost"),
                }
            }
        }
        let page = store.list("", None, 0, None).await.unwrap();
        assert_eq!(page.entries.len() % 2, 0, "torn transaction");
        for pair in page.entries.chunks(2) {
            assert_eq!(pair[0].mod_revision, pair[1].mod_revision);
        }
        // A client at the last acknowledged revision either resumes or must relist.
        match store.watch("", newest_acked).await {
            Ok(_) | Err(Error::Compacted { .. }) => {}
            Err(other) => panic!("{other}"),
        }
        newest_acked = revision;
    }
    let strict = acks.iter().filter(|ack| ack.kind == "strict").count();
    println!(
        "{ROUNDS} kills, {strict} strict and {} relaxed writes acknowledged",
        acks.len() - strict
    );
    assert!(strict as u64 >= ROUNDS);
}
