//! Checks that all three sources behave alike, also with broken and silent streams.
#![allow(clippy::unwrap_used)]

pub(crate) mod fake_cluster;

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, OutputState},
    items::ItemOutcome::*,
    launcher::LogChecksum,
};
use tokio::time::{Instant, sleep, timeout};

use self::fake_cluster::{FakeCluster, Fault, KINDS, Kind};
use super::*;

const FAULTS: [Fault; 3] = [Fault::Break, Fault::Silence, Fault::Refuse];

/// Returns the bytes, and the gaps among them.
async fn collect(output: Output) -> (String, Vec<Gap>) {
    let chunks = timeout(Duration::from_secs(3600), output.collect::<Vec<_>>()).await;
    let mut text = Vec::new();
    let mut gaps = Vec::new();
    for chunk in chunks.expect("the read hangs") {
        match chunk {
            Chunk::Data(_, bytes) => text.extend(bytes),
            Chunk::Gap(gap) => gaps.push(gap),
        }
    }
    (String::from_utf8(text).unwrap(), gaps)
}

async fn find_chosen(source: &JobSource, index: u32) -> AttemptEntry {
    source.list_rows(&[index]).await.unwrap()[0].find_chosen().unwrap().clone()
}

async fn read_finished(source: &JobSource, entry: AttemptEntry) -> (String, Vec<Gap>) {
    collect(source.read_output(entry, Stage::Finished, ReadOptions::default())).await
}

#[tokio::test(start_paused = true)]
async fn rows_have_the_outcome_and_the_attempt_that_stands_for_each_item() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        for (index, exit_code) in [(0, 1), (1, 1), (0, 0), (1, 2)] {
            cluster.run(index, "", exit_code).await;
        }
        cluster.start(2, "");
        let source = cluster.open(Patience::Brief).await;
        let rows = source.list_rows(&[0, 1, 2]).await.unwrap();
        let found = Vec::from_iter(rows.iter().map(|row| {
            (
                row.outcome,
                row.attempts.len(),
                row.find_chosen().and_then(|one| one.attempt.exit_code),
            )
        }));
        assert_eq!(
            found,
            [(Succeeded, 2, Some(0)), (Failed, 2, Some(2)), (Pending, 0, None)],
            "{kind:?}"
        );
        let running = source.list_running().await.unwrap();
        assert_eq!(Vec::from_iter(running.iter().map(Attempt::id)), ["4.main.0.2"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_shows_every_attempt_across_an_outage_and_ends_with_its_job() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        cluster.run(0, "", 0).await;
        let source = cluster.open(Patience::Endless).await;
        let work = async {
            let pod = cluster.start(1, "");
            sleep(Duration::from_secs(20)).await;
            cluster.world.lock().is_down = true;
            cluster.finish(pod, 0).await;
            sleep(Duration::from_secs(300)).await;
            cluster.world.lock().is_down = false;
            cluster.run(2, "", 0).await;
            cluster.end();
        };
        let (changes, ()) = tokio::join!(source.watch_rows(true).try_collect::<Vec<_>>(), work);
        let changes = changes.unwrap();
        let rows = changes.iter().flat_map(|change| &change.items);
        let succeeded = rows.filter(|row| row.chosen.is_some() && row.outcome == Succeeded);
        assert_eq!(ItemIndexes::from_iter(succeeded.map(|row| row.index)).len(), 3, "{kind:?}");
        let mut running = changes.iter().flat_map(|change| &change.running);
        assert!(running.any(|attempt| attempt.index == Some(1)), "{kind:?}");
        assert!(changes.last().unwrap().has_ended, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_output_continues_after_broken_and_silent_responses() {
    for (kind, fault) in KINDS.into_iter().flat_map(|kind| FAULTS.map(|fault| (kind, fault))) {
        let cluster = FakeCluster::new(kind);
        cluster.run(0, "abCd", 0).await;
        let source = cluster.open(Patience::Brief).await;
        cluster.world.lock().faults.extend([fault; 2]);
        let found = read_finished(&source, find_chosen(&source, 0).await).await;
        assert_eq!(found, ("abCd".into(), vec![]), "{kind:?} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn output_arrives_although_no_connection_lasts() {
    for (is_stored, fault) in [true, false]
        .into_iter()
        .flat_map(|is_stored| [Fault::Break, Fault::Silence].map(|fault| (is_stored, fault)))
    {
        let cluster = FakeCluster::new(Kind::Server);
        cluster.world.lock().is_manifest = true;
        let text = "abCd".repeat(10);
        cluster.run(0, &text, 0).await;
        if !is_stored {
            cluster.world.lock().records.clear();
        }
        let source = cluster.open(Patience::Brief).await;
        // After these, a response ends properly, which the reader of a log has to see.
        let count = if is_stored { 1000 } else { text.len() - 1 };
        cluster.world.lock().faults.extend(vec![fault; count]);
        let entry = find_chosen(&source, 0).await;
        let output = source.read_output(entry, Stage::Finished, ReadOptions::default());
        // The limit of `collect` would not be enough for this many silent connections.
        let output = stream::iter(output.collect::<Vec<_>>().await).boxed();
        assert_eq!(collect(output).await, (text, vec![]), "{is_stored} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_ignores_offsets_repeats_no_output() {
    for is_stored in [true, false] {
        let cluster = FakeCluster::new(Kind::Server);
        cluster.change(|world| (world.is_manifest, world.is_old) = (true, true));
        cluster.run(0, "abCd", 0).await;
        if !is_stored {
            cluster.world.lock().records.clear();
        }
        let source = cluster.open(Patience::Brief).await;
        cluster.world.lock().faults.extend([Fault::Break; 4]);
        let found = read_finished(&source, find_chosen(&source, 0).await).await;
        assert_eq!(found, ("abCd".into(), vec![]), "{is_stored}");
    }
}

#[tokio::test(start_paused = true)]
async fn followed_output_has_each_byte_once_and_starts_before_the_attempt_ends() {
    for (kind, fault) in KINDS.into_iter().flat_map(|kind| FAULTS.map(|fault| (kind, fault))) {
        let cluster = FakeCluster::new(kind);
        let pod = cluster.start(0, "aB");
        let source = cluster.open(Patience::Endless).await;
        cluster.world.lock().faults.extend([fault; 2]);
        let attempt = source.list_running().await.unwrap().remove(0);
        let mut output = source.follow_output(attempt, ReadOptions::default());
        assert!(matches!(output.next().await, Some(Chunk::Data(_, bytes)) if bytes == b"a"));
        let work = async {
            sleep(Duration::from_secs(100)).await;
            cluster.write(pod, "cd");
            cluster.finish(pod, 0).await;
        };
        let (rest, ()) = tokio::join!(collect(output), work);
        assert_eq!(rest, ("Bcd".into(), vec![]), "{kind:?} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn output_that_differs_from_its_checksum_has_a_gap() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        cluster.run(0, "abd", 0).await;
        let source = cluster.open(Patience::Brief).await;
        let mut entry = find_chosen(&source, 0).await;
        // These are the checksums of "abc".
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad".into();
        let expected = if kind == Kind::Pods {
            entry.attempt.reports_checksum = true;
            entry.attempt.log_checksum = Some(LogChecksum { bytes: 3, sha256 });
            Gap::Altered
        } else {
            entry.attempt.checksum = Some("3+0:352441c2".into());
            Gap::Mismatch
        };
        assert_eq!(read_finished(&source, entry).await.1, [expected], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_stored_output_outlasts_its_pod() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        let pod = cluster.run(0, "a", 0).await;
        let source = cluster.open(Patience::Brief).await;
        let entry = find_chosen(&source, 0).await;
        cluster.remove(pod);
        let expected = match source.stores_output() {
            true => ("a".into(), vec![]),
            false => (String::new(), vec![Gap::Unreadable]),
        };
        assert_eq!(read_finished(&source, entry).await, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_does_not_follow_gives_up_and_waits_only_once() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        let source = cluster.open(Patience::Brief).await;
        cluster.world.lock().is_down = true;
        assert!(source.list_rows(&[0]).await.is_err(), "{kind:?}");
        let start = Instant::now();
        assert!(source.list_rows(&[0]).await.is_err(), "{kind:?}");
        assert_eq!(start.elapsed(), Duration::ZERO, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_a_manifest_supply_what_its_history_lacks() {
    for has_failed in [false, true] {
        let cluster = FakeCluster::new(Kind::Server);
        cluster.world.lock().is_manifest = true;
        cluster.run(0, "aB", 0).await;
        cluster.end();
        cluster.world.lock().records.clear();
        cluster.world.lock().has_failing_history = has_failed;
        let source = cluster.open(Patience::Endless).await;
        let changes: Vec<_> = source.watch_rows(false).try_collect().await.unwrap();
        let last = changes.last().unwrap();
        assert!(last.has_ended && last.decided.starts_with('0'), "{has_failed}");
        let found = read_finished(&source, find_chosen(&source, 0).await).await;
        assert_eq!(found, ("aB".into(), vec![]), "{has_failed}");
    }
}

#[tokio::test(start_paused = true)]
async fn output_that_was_freed_after_its_delivery_is_whole() {
    let cluster = FakeCluster::new(Kind::Server);
    let pod = cluster.start(0, "ab");
    let source = cluster.open(Patience::Endless).await;
    let attempt = source.list_running().await.unwrap().remove(0);
    cluster.finish(pod, 0).await;
    cluster.world.lock().records[0].attempt.output = OutputState::Dropped;
    let options = ReadOptions { consumes: true, ..ReadOptions::default() };
    assert_eq!(collect(source.follow_output(attempt, options)).await, ("ab".into(), vec![]));
    let later = read_finished(&source, find_chosen(&source, 0).await).await;
    assert_eq!(later, (String::new(), vec![Gap::Dropped]));
}

#[tokio::test(start_paused = true)]
async fn a_follower_says_why_it_has_no_live_output() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        cluster.start(0, "a");
        let source = cluster.open(Patience::Endless).await;
        cluster.world.lock().faults.extend([Fault::Refuse; 20]);
        let attempt = source.list_running().await.unwrap().remove(0);
        let output = source.follow_output(attempt, ReadOptions::default());
        output.any(|chunk| std::future::ready(matches!(chunk, Chunk::Data(..)))).await;
        let warnings = source.reconnect.client.warnings();
        assert!(matches!(&warnings[..], [only] if only.contains("live output")), "{warnings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn live_output_continues_after_a_kubelet_has_ended_the_stream() {
    let cluster = FakeCluster::new(Kind::Pods);
    cluster.start(0, "ab");
    let source = cluster.open(Patience::Endless).await;
    cluster.world.lock().faults.push_back(Fault::End);
    let attempt = source.list_running().await.unwrap().remove(0);
    let output = source.follow_output(attempt, ReadOptions::default());
    assert_eq!(collect(output.take(2).boxed()).await, ("ab".into(), vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_counted_item_is_pending_until_its_pod_shows_that_all_containers_have_ended() {
    let cluster = FakeCluster::new(Kind::Pods);
    cluster.change(|world| (world.is_manifest, world.has_running_sidecars) = (true, true));
    cluster.run(0, "a", 0).await;
    let source = cluster.open(Patience::Endless).await;
    let rows = source.watch_rows(true).flat_map(|changes| stream::iter(changes.unwrap().items));
    let mut outcomes = rows.map(|row| row.outcome);
    assert_eq!(outcomes.next().await, Some(Pending));
    cluster.change(|world| world.has_running_sidecars = false);
    assert_eq!(outcomes.next().await, Some(Succeeded));
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_is_not_recorded_yet_is_found_in_a_later_pod() {
    let cluster = FakeCluster::new(Kind::Server);
    cluster.world.lock().is_manifest = true;
    let source = cluster.open(Patience::Endless).await;
    source.list_rows(&[0]).await.unwrap();
    cluster.run(1, "a", 1).await;
    cluster.run(1, "b", 1).await;
    cluster.world.lock().records.clear();
    let row = source.list_rows(&[1]).await.unwrap().remove(0);
    assert_eq!((row.outcome, row.attempts.len()), (Failed, 2));
}
