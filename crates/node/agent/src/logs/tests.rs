//! Tests for reading, tailing and following log files.
#![allow(clippy::unwrap_used)]

use std::{fs::OpenOptions, io::Write, path::Path};

use bytes::Bytes;
use jiff::Timestamp;
use piecework_api::pod::LOG_GAP;
use piecework_logs::{Format, RecordEncoder, Stream};
use piecework_runtime::log_rotation;
use tokio::sync::{mpsc, oneshot};

use super::{
    backlog::{Backlog, RetentionBudget},
    export::LogExport,
    options::LogOptions,
    read_last_bytes, segments,
    stream::send_log,
    tail::find_start,
};

pub(super) const LOG: &str = "2024-01-01T00:00:01Z stdout F one\n\
    2024-01-01T00:00:02Z stderr F two\n\
    2024-01-01T00:00:03Z stdout P thr\n\
    2024-01-01T00:00:03Z stdout P e\n\
    2024-01-01T00:00:03Z stdout F e\n\
    2024-01-01T00:00:04Z stdout F four\n";

pub(super) fn write(path: &Path, text: &str) {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
}

async fn read(path: &Path, options: &LogOptions) -> String {
    let (sender, mut receiver) = mpsc::channel(16);
    let (result, text) = tokio::join!(
        async move {
            let sender = sender;
            send_log(path, options, &RetentionBudget::new(0), std::future::pending(), &sender).await
        },
        async move {
            let mut text = Vec::new();
            while let Some(chunk) = receiver.recv().await {
                text.extend_from_slice(&chunk.unwrap());
            }
            String::from_utf8(text).unwrap()
        }
    );
    result.unwrap();
    text
}

#[tokio::test]
async fn applies_log_options() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let tail = |lines| LogOptions { tail_lines: Some(lines), ..LogOptions::default() };
    let cases = [
        (LogOptions::default(), "one\ntwo\nthree\nfour\n"),
        (tail(0), ""),
        (tail(1), "four\n"),
        (tail(2), "three\nfour\n"),
        (tail(3), "two\nthree\nfour\n"),
        (tail(99), "one\ntwo\nthree\nfour\n"),
        (LogOptions { stream: Some(Stream::Stderr), ..tail(1) }, "two\n"),
        (LogOptions { stream: Some(Stream::Stdout), ..tail(3) }, "one\nthree\nfour\n"),
        (
            LogOptions {
                since: Some("2024-01-01T00:00:03Z".parse().unwrap()),
                ..LogOptions::default()
            },
            "three\nfour\n",
        ),
        (LogOptions { since: Some("2024-01-01T00:00:04Z".parse().unwrap()), ..tail(3) }, "four\n"),
        (LogOptions { limit_bytes: Some(6), ..LogOptions::default() }, "one\ntw"),
        (
            LogOptions { timestamps: true, ..tail(2) },
            "2024-01-01T00:00:03Z three\n2024-01-01T00:00:04Z four\n",
        ),
    ];
    for (options, expected) in cases {
        assert_eq!(read(&path, &options).await, expected, "{options:?}");
    }
}

#[tokio::test]
async fn compression_does_not_change_results() {
    let log = format!("{LOG}T stdout P a\nT stderr P b\nT stdout F c\n").repeat(5);
    let records: Vec<&str> = log.split_inclusive('\n').collect();
    for records_per_file in [1, 4] {
        let directory = tempfile::tempdir().unwrap();
        let [plain, rotated] = ["0.log", "1.log"].map(|name| directory.path().join(name));
        write(&plain, &log);
        for file in records.chunks(records_per_file) {
            write(&rotated, &file.concat());
            log_rotation::rotate(&rotated).unwrap();
        }
        log_rotation::compact(&rotated, 1 << 20).unwrap();
        for tail_lines in (0..12).map(Some).chain([Some(99), None]) {
            for stream in [None, Some(Stream::Stdout)] {
                let options = LogOptions { tail_lines, stream, ..LogOptions::default() };
                let expected = read(&plain, &options).await;
                assert_eq!(read(&rotated, &options).await, expected, "{options:?}");
            }
        }
        assert_eq!(
            read(&rotated, &LogOptions { format: Format::Cri, ..LogOptions::default() }).await,
            log
        );
        let export = LogExport::open(&rotated).unwrap();
        log_rotation::trim(&rotated, 0).unwrap();
        assert!(!export.truncated && LogExport::open(&rotated).unwrap().truncated);
        assert_eq!(zstd::decode_all(export).unwrap(), log.as_bytes());
    }
}

#[tokio::test]
async fn options_apply_to_each_line_of_a_multiline_record() {
    let directory = tempfile::tempdir().unwrap();
    let [single, multiline] = ["0.log", "1.log"].map(|name| directory.path().join(name));
    let append = |path: &Path, encoder: &mut RecordEncoder, stream: Stream, text: &str| {
        let mut log = Vec::new();
        encoder.encode(Timestamp::UNIX_EPOCH, stream, text.as_bytes(), &mut log);
        write(path, str::from_utf8(&log).unwrap());
    };
    let mut encoders: [RecordEncoder; 2] = Default::default();
    let reads = [
        (Stream::Stdout, "a\n\nb\nc"),
        (Stream::Stdout, "d\ne\nf"),
        (Stream::Stderr, "g\nh\n"),
        (Stream::Stdout, "i\nj\nk\nl"),
    ];
    for (stream, text) in reads {
        text.split_inclusive('\n').for_each(|line| append(&single, &mut encoders[0], stream, line));
        append(&multiline, &mut encoders[1], stream, text);
        log_rotation::rotate(&multiline).unwrap();
    }
    log_rotation::compact(&multiline, 1 << 20).unwrap();
    for count in 0..15_u64 {
        let tail = LogOptions { tail_lines: Some(count), ..LogOptions::default() };
        let since = Timestamp::from_nanosecond(count.into()).ok();
        for options in [
            LogOptions { since, ..LogOptions::default() },
            LogOptions { since, ..tail },
            LogOptions { timestamps: true, ..tail },
            LogOptions { format: Format::Cri, ..tail },
            LogOptions { stream: Some(Stream::Stdout), ..tail },
            LogOptions { limit_bytes: Some(5), ..tail },
            tail,
        ] {
            let expected = read(&single, &options).await;
            assert_eq!(read(&multiline, &options).await, expected, "{options:?}");
        }
    }
}

#[tokio::test]
async fn flushes_unfinished_last_line() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(
        &path,
        "2024-01-01T00:00:01Z stdout F one\n2024-01-01T00:00:01Z stdout P tw\n\
         2024-01-01T00:00:01Z std",
    );
    assert_eq!(read(&path, &LogOptions::default()).await, "one\ntw");
    assert_eq!(
        read(&path, &LogOptions { tail_lines: Some(1), ..LogOptions::default() }).await,
        "tw"
    );
}

#[tokio::test]
async fn tail_spans_multiple_buffers() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    let line = |number: usize| {
        format!("2024-01-01T00:00:01Z stdout F {number} {}\n", "x".repeat(number % 977))
    };
    let lines: Vec<String> = (0..2000).map(line).collect();
    write(&path, &lines.concat());
    for expected in [1_usize, 2, 500, 1500, 1999, 2000] {
        let options = LogOptions { tail_lines: Some(expected as u64), ..LogOptions::default() };
        let start = find_start(&path, &options).unwrap();
        let before: usize = lines[..2000 - expected].iter().map(String::len).sum();
        assert_eq!(start.position.offset, before as u64, "{expected}");
    }
}

/// Rotates like the shim: links the file under a number, then atomically replaces it.
pub(super) fn rotate(path: &Path, number: u64) {
    std::fs::hard_link(path, format!("{}.{number}", path.display())).unwrap();
    std::fs::write(path.with_extension("new"), "").unwrap();
    std::fs::rename(path.with_extension("new"), path).unwrap();
}

#[tokio::test]
async fn rotated_files_are_read_as_one() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, "2024-01-01T00:00:01Z stdout F one\n2024-01-01T00:00:02Z stdout P tw\n");
    rotate(&path, 1);
    write(&path, "2024-01-01T00:00:02Z stdout F o\n");
    rotate(&path, 2);
    // Half-way through a rotation the file has two names.
    write(&path, "2024-01-01T00:00:03Z stdout F three\n");
    std::fs::hard_link(&path, directory.path().join("0.log.3")).unwrap();
    std::fs::write(directory.path().join("1.log"), "another run").unwrap();
    let tail = |lines| LogOptions { tail_lines: Some(lines), ..LogOptions::default() };
    let since = LogOptions {
        since: Some("2024-01-01T00:00:02Z".parse().unwrap()),
        ..LogOptions::default()
    };
    let cases = [
        (LogOptions::default(), "one\ntwo\nthree\n"),
        (tail(1), "three\n"),
        (tail(2), "two\nthree\n"),
        (tail(3), "one\ntwo\nthree\n"),
        (tail(0), ""),
        (since, "two\nthree\n"),
    ];
    for (options, expected) in cases {
        assert_eq!(read(&path, &options).await, expected, "{options:?}");
    }
    assert_eq!(read_last_bytes(&path, 2, 100).await.unwrap(), "two\nthree\n");
}

#[tokio::test]
async fn follow_continues_across_rotations() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, "2024-01-01T00:00:01Z stdout F 0\n");
    let (exit, exited) = oneshot::channel::<()>();
    let (sender, mut receiver) = mpsc::channel(1);
    let followed = path.clone();
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, ..LogOptions::default() };
        let exited = async move { exited.await.unwrap() };
        send_log(&followed, &options, &RetentionBudget::new(0), exited, &sender).await
    });
    assert_eq!(next_chunk(&mut receiver).await.unwrap(), "0\n");
    // Rotate several times while the client is not reading.
    for number in 1..=40_u64 {
        write(&path, &format!("2024-01-01T00:00:01Z stdout F {number}\n"));
        if number % 10 == 0 {
            rotate(&path, number / 10);
        }
    }
    exit.send(()).unwrap();
    let mut text = String::new();
    while let Some(chunk) = next_chunk(&mut receiver).await {
        text += &chunk;
    }
    let expected: String = (1..=40).map(|number| format!("{number}\n")).collect();
    assert_eq!(text, expected);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn last_bytes_returns_log_tail() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    assert_eq!(read_last_bytes(&path, 2, 2048).await.unwrap(), "three\nfour\n");
    assert_eq!(read_last_bytes(&path, 80, 6).await.unwrap(), "\nfour\n");
    write(&path, "2024-01-01T00:00:04Z stdout F é\n");
    assert_eq!(read_last_bytes(&path, 80, 2).await.unwrap(), "\n", "must not split a character");
}

pub(super) async fn next_chunk(
    receiver: &mut mpsc::Receiver<std::io::Result<Bytes>>,
) -> Option<String> {
    receiver.recv().await.map(|chunk| String::from_utf8(chunk.unwrap().to_vec()).unwrap())
}

#[tokio::test]
async fn follow_streams_until_container_exits() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let (exit, exited) = oneshot::channel::<()>();
    let (sender, mut receiver) = mpsc::channel(1);
    let followed = path.clone();
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, tail_lines: Some(1), ..LogOptions::default() };
        let exited = async move { exited.await.unwrap() };
        send_log(&followed, &options, &RetentionBudget::new(0), exited, &sender).await
    });
    assert_eq!(next_chunk(&mut receiver).await.unwrap(), "four\n");
    write(&path, "2024-01-01T00:00:05Z stdout F five\n");
    assert_eq!(next_chunk(&mut receiver).await.unwrap(), "five\n");
    write(&path, "2024-01-01T00:00:06Z stdout P s");
    write(&path, "i\n");
    assert_eq!(next_chunk(&mut receiver).await.unwrap(), "si");
    write(&path, "2024-01-01T00:00:06Z stdout F x\n");
    assert_eq!(next_chunk(&mut receiver).await.unwrap(), "x\n");
    // Output written before the exit is delivered regardless of which event is seen first.
    write(&path, "2024-01-01T00:00:07Z stdout F last\n");
    exit.send(()).unwrap();
    assert_eq!(next_chunk(&mut receiver).await.unwrap(), "last\n");
    assert_eq!(next_chunk(&mut receiver).await, None);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn follow_stops_when_client_disconnects() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let (sender, mut receiver) = mpsc::channel(1);
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, ..LogOptions::default() };
        send_log(&path, &options, &RetentionBudget::new(0), std::future::pending(), &sender).await
    });
    assert!(next_chunk(&mut receiver).await.is_some());
    drop(receiver);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn marks_missing_segments() {
    let whole = LogOptions { whole: true, ..LogOptions::default() };
    let tail = LogOptions { tail_lines: Some(1), ..whole.clone() };
    for (numbers, options, expected) in [
        ([1, 2], &whole, "ab\nc\n"),
        ([2, 3], &whole, "GAP\nab\nc\n"),
        ([1, 3], &whole, "a\nGAP\nb\nc\n"),
        ([2, 3], &tail, "c\n"),
        ([9, 10], &LogOptions::default(), "GAP\nab\nc\n"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        for (number, line) in numbers.into_iter().zip(["T stdout P a\n", "T stdout F b\n"]) {
            write(&path, line);
            rotate(&path, number);
        }
        write(&path, "T stdout F c\n");
        assert_eq!(read(&path, options).await.replace(LOG_GAP, "GAP"), expected, "{numbers:?}");
    }
}

#[tokio::test]
async fn retains_deleted_segments_within_budget() {
    for (files, expected) in [(9, vec![2, 3, 4, 5, 6]), (2, vec![2, 3, 5, 6]), (0, vec![5, 6])] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let budget = RetentionBudget::new(files);
        write(&path, LOG);
        let mut read = vec![segments::open_newest(&path).unwrap()];
        let mut backlog = Backlog::new(&path, read[0].id);
        for number in 1..=5 {
            rotate(&path, number);
            write(&path, LOG);
            let _ = std::fs::remove_file(format!("{}.{}", path.display(), number - 1));
            backlog.retain_new(&budget).await;
        }
        while backlog.refill().await.unwrap() {
            read.extend(backlog.next());
        }
        assert_eq!(
            (read[1..].iter().map(|segment| segment.id.number).collect(), budget.available()),
            (expected, files)
        );
    }
}

#[tokio::test]
async fn advances_only_when_next_segment_has_data() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let first = segments::open_newest(&path).unwrap();
    rotate(&path, 1);
    assert!(segments::open_after(&path, first.id).await.unwrap().is_empty());
    write(&path, LOG);
    assert_eq!(segments::open_after(&path, first.id).await.unwrap().len(), 1);
}
