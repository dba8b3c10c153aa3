//! Tests the reader against a scripted server.
#![allow(clippy::unwrap_used)]

use std::{collections::VecDeque, io};

use axum::{
    Router,
    body::Body,
    http::{StatusCode, Uri},
};
use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_batch_api::items::{ItemChanges, ItemOutcome::*};
use piecework_client::untyped::{ApiClient, Silent};
use piecework_logs::{Checksum, RecordEncoder};
use serde_json::json;

use super::*;
use crate::history::identify_record;

/// A part of the URL that the next such request must have, and its response.
type Step = (&'static str, StatusCode, Body);

/// Encodes output whose capital letters are stderr.
fn encode(text: &str) -> (Vec<u8>, Checksum) {
    let mut log = Vec::new();
    let mut checksum = Checksum::default();
    for byte in text.bytes() {
        let stream = if byte.is_ascii_uppercase() { Stream::Stderr } else { Stream::Stdout };
        RecordEncoder::default().encode(Timestamp::UNIX_EPOCH, stream, &[byte], &mut log);
        checksum.update(stream, &[byte]);
    }
    (log, checksum)
}

/// Returns one zstd frame for each byte, so that a part of the result can be decoded.
fn compress(text: &str) -> Vec<u8> {
    let frames = text.chars().map(|letter| zstd::encode_all(&*encode(&letter.to_string()).0, 1));
    frames.flat_map(Result::unwrap).collect()
}

/// Builds an item with one attempt for each output. All but the last of a success have failed.
fn build_row(index: u32, outcome: ItemOutcome, outputs: &[&str]) -> ItemRow {
    let attempts = outputs.iter().zip(1..).map(|(text, number)| {
        let failed = outcome != Succeeded || number < outputs.len();
        let attempt = Attempt {
            index: Some(index),
            pod: "pod".into(),
            pod_uid: number.to_string(),
            exit_code: Some(failed.into()),
            failed,
            output_bytes: compress(text).len() as u64,
            checksum: Some(encode(text).1.to_string()),
            ..Attempt::default()
        };
        AttemptEntry { attempt, inline_output: None }
    });
    ItemRow { index, outcome, attempts: attempts.collect(), chosen: outputs.len().checked_sub(1) }
}

fn send_changes(items: &[ItemRow], settled: &str, has_ended: bool) -> Step {
    let changes = ItemChanges {
        items: items.into(),
        settled: settled.into(),
        has_ended,
        ..Default::default()
    };
    ("/items", StatusCode::OK, json!(changes).to_string().into())
}

fn send_rows(items: &[ItemRow]) -> Step {
    ("indexes=", StatusCode::OK, json!({"items": items}).to_string().into())
}

fn send_record(text: &str) -> Step {
    ("uid/log", StatusCode::OK, compress(text).into())
}

fn send_and_break(url: &'static str, bytes: Vec<u8>) -> Step {
    let chunks = futures::stream::iter([Ok(bytes), Err(io::Error::other("reset"))]);
    (url, StatusCode::OK, Body::from_stream(chunks))
}

fn refuse(url: &'static str, code: StatusCode) -> Step {
    (url, code, json!({"kind": "Status", "code": code.as_u16()}).to_string().into())
}

/// Returns what is printed and the missing items. A request waits for its turn in `steps`.
async fn read(
    order: OutputOrder,
    running: Option<&ItemRow>,
    steps: Vec<Step>,
) -> (String, Vec<u32>) {
    let steps = Arc::new(Mutex::new(VecDeque::from(steps)));
    let remaining = steps.clone();
    let advanced = Arc::new(tokio::sync::Notify::new());
    let router = Router::new().fallback(move |uri: Uri| async move {
        while !uri.path().ends_with("/lease") {
            let step = steps.lock().pop_front_if(|step| uri.to_string().contains(step.0));
            if let Some((_, code, body)) = step {
                advanced.notify_waiters();
                return (code, body);
            }
            advanced.notified().await;
        }
        (StatusCode::OK, Body::from("{}"))
    });
    let (sender, mut printed) = mpsc::channel(1000);
    let reader = RecordReader {
        source: RecordSource {
            client: ApiClient::new(kube::Client::new(router, "default"), Silent),
            record: identify_record("default", "uid"),
        },
        items: ItemIndexes::from_count(3),
        earlier: Arc::default(),
        order,
        queue: OutputQueue::new(sender, [false; 2], order == OutputOrder::Live),
        style: PrefixStyle::None,
        parameters: Arc::default(),
        could_batch: false,
    };
    let (announcer, attempts) = mpsc::unbounded_channel();
    running.inspect(|row| announcer.send(row.attempts[0].attempt.clone()).unwrap());
    let reading = tokio::time::timeout(std::time::Duration::from_secs(1000), reader.run(attempts));
    let missing = reading.await.expect("the reader hangs").unwrap();
    assert!(remaining.lock().is_empty());
    let mut text = Vec::new();
    while let Ok(item) = printed.try_recv() {
        if let LogItem::Output(_, bytes) = item {
            text.extend(bytes);
        }
    }
    (String::from_utf8(text).unwrap(), missing)
}

#[tokio::test(start_paused = true)]
async fn only_the_result_has_stdout_and_a_repeated_row_is_ignored() {
    let done = [build_row(0, Succeeded, &["xX", "aAb"])];
    let steps = vec![
        send_changes(&[build_row(0, Pending, &["xX"])], "", false),
        send_changes(&done, "", false),
        send_record("xX"),
        send_record("aAb"),
        send_record("aAb"),
        send_changes(&done, "0", true),
    ];
    assert_eq!(read(OutputOrder::Finished, None, steps).await, ("XabA".into(), vec![]));
}

#[tokio::test(start_paused = true)]
async fn input_order_waits_for_a_final_failure() {
    let second = build_row(1, Succeeded, &["b"]);
    let steps = vec![
        send_changes(&[second.clone(), build_row(0, Pending, &["a"])], "", false),
        send_changes(&[], "0", false),
        send_rows(&[build_row(0, Failed, &["a"]), second]),
        send_record("a"),
        send_record("b"),
        send_changes(&[], "0,1", true),
    ];
    assert_eq!(read(OutputOrder::Input, None, steps).await, ("ab".into(), vec![]));
}

#[tokio::test(start_paused = true)]
async fn reading_continues_after_a_long_outage_and_within_an_output() {
    let outage = (0..300).map(|_| refuse("/items", StatusCode::SERVICE_UNAVAILABLE));
    let steps = outage.chain([
        send_changes(&[build_row(0, Succeeded, &["abcd"])], "0", true),
        send_and_break("uid/log", compress("ab")),
        send_record("abcd"),
    ]);
    assert_eq!(read(OutputOrder::Finished, None, steps.collect()).await, ("abcd".into(), vec![]));
}

#[tokio::test(start_paused = true)]
async fn output_that_differs_from_its_record_is_missing() {
    let gone = refuse("uid/log", StatusCode::NOT_FOUND);
    for response in ["", "a", "ac", "abc"].map(send_record).into_iter().chain([gone]) {
        let steps = vec![send_changes(&[build_row(2, Succeeded, &["ab"])], "2", true), response];
        assert_eq!(read(OutputOrder::Finished, None, steps).await.1, [2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_success_without_a_record_is_missing() {
    let steps = vec![send_changes(&[], "1", true), send_rows(&[build_row(1, Succeeded, &[])])];
    assert_eq!(read(OutputOrder::Input, None, steps).await.1, [1]);
}

#[tokio::test(start_paused = true)]
async fn live_output_is_completed_from_and_compared_with_the_record() {
    for (live, expected, missing) in [("B", "aBcd", vec![]), ("x", "axcd", vec![0])] {
        let rows = [build_row(0, Succeeded, &["aBcd"])];
        let steps = vec![
            send_changes(&[], "", false),
            send_and_break("offset=0", encode("a").0),
            send_and_break("offset=1", encode(live).0),
            refuse("offset=2", StatusCode::NOT_FOUND),
            send_changes(&rows, "0", true),
            send_record("aBcd"),
        ];
        assert_eq!(read(OutputOrder::Live, rows.first(), steps).await, (expected.into(), missing));
    }
}

#[tokio::test(start_paused = true)]
async fn output_that_was_freed_after_its_delivery_is_whole() {
    for (live, missing) in [("ab", vec![]), ("a", vec![0])] {
        let mut rows = [build_row(0, Succeeded, &["ab"])];
        rows[0].attempts[0].attempt.output = OutputState::Dropped;
        let steps = vec![
            send_changes(&[], "", false),
            send_changes(&rows, "0", true),
            ("consume=true", StatusCode::OK, encode(live).0.into()),
        ];
        assert_eq!(read(OutputOrder::Live, rows.first(), steps).await, (live.into(), missing));
    }
}

#[test]
fn early_failures_are_reported_once_and_only_if_they_are_alike() {
    let fail = |index| build_row(index, Failed, &[""]);
    let list_notices = |first: ItemRow, total: u32| {
        let mut failures = EarlyFailures::default();
        // Rows can be repeated.
        let rows = [first].into_iter().chain((1..total).flat_map(|index| vec![fail(index); 2]));
        Vec::from_iter(rows.filter_map(|row| failures.observe(&[row], total)))
    };
    let notices = list_notices(fail(0), 20);
    assert_eq!(notices.len(), 1);
    assert!(notices[0].starts_with("the first 5 items all failed with exit code 1;"));
    assert!(list_notices(fail(0), 5).is_empty());
    assert!(list_notices(build_row(0, Succeeded, &[""]), 20).is_empty());
    let mut different = fail(0);
    different.attempts[0].attempt.exit_code = Some(2);
    assert!(list_notices(different, 20).is_empty());
}
