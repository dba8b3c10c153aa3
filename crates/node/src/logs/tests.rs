//! Reading, tailing and following of real files.
#![allow(clippy::unwrap_used)]

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use piecework_api::pod::LOG_GAP;
use tokio::sync::{mpsc, oneshot};

use super::backlog::{Backlog, Room};
use super::cri::Stream;
use super::last_bytes;
use super::options::LogOptions;
use super::segments;
use super::stream::{if_any_left, send_log, send_watched};
use super::tail::tail_start;

pub(super) const LOG: &str = "2024-01-01T00:00:01Z stdout F one\n\
    2024-01-01T00:00:02Z stderr F two\n\
    2024-01-01T00:00:03Z stdout P thr\n\
    2024-01-01T00:00:03Z stdout P e\n\
    2024-01-01T00:00:03Z stdout F e\n\
    2024-01-01T00:00:04Z stdout F four\n";

pub(super) fn write(path: &Path, text: &str) {
    OpenOptions::new().create(true).append(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
}

async fn read(path: &Path, options: &LogOptions) -> String {
    let (sender, mut receiver) = mpsc::channel(16);
    let (result, text) = tokio::join!(
        async move {
            let sender = sender;
            send_log(path, options, &Room::new(0), std::future::pending(), &sender).await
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
async fn options_of_a_reader() {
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
        (LogOptions { since: Some("2024-01-01T00:00:03Z".parse().unwrap()), ..LogOptions::default() }, "three\nfour\n"),
        (LogOptions { since: Some("2024-01-01T00:00:04Z".parse().unwrap()), ..tail(3) }, "four\n"),
        (LogOptions { limit_bytes: Some(6), ..LogOptions::default() }, "one\ntw"),
        (LogOptions { timestamps: true, ..tail(2) }, "2024-01-01T00:00:03Z three\n2024-01-01T00:00:04Z four\n"),
    ];
    for (options, wanted) in cases {
        assert_eq!(read(&path, &options).await, wanted, "{options:?}");
    }
}

#[test]
fn a_line_that_is_given_out_in_parts_has_one_timestamp() {
    let mut text = super::stream::Text::new(&LogOptions { timestamps: true, ..LogOptions::default() });
    let parts = [text.take(b"T1 stdout P a\n"), text.unfinished(), text.take(b"T2 stdout F b\nT3 stdout F c\n")];
    assert_eq!(parts.concat(), b"T1 ab\nT3 c\n");
}

#[tokio::test]
async fn an_unfinished_line_is_given_at_the_end() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, "2024-01-01T00:00:01Z stdout F one\n2024-01-01T00:00:01Z stdout P tw\n2024-01-01T00:00:01Z std");
    assert_eq!(read(&path, &LogOptions::default()).await, "one\ntw");
    assert_eq!(read(&path, &LogOptions { tail_lines: Some(1), ..LogOptions::default() }).await, "tw");
}

#[tokio::test]
async fn the_tail_of_a_long_file_is_found_across_buffers() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    let line = |number: usize| format!("2024-01-01T00:00:01Z stdout F {number} {}\n", "x".repeat(number % 977));
    let lines: Vec<String> = (0..2000).map(line).collect();
    write(&path, &lines.concat());
    let mut parts = segments::all(&path).await.unwrap();
    for wanted in [1_usize, 2, 500, 1500, 1999, 2000] {
        let start = tail_start(&mut parts, wanted as u64, None).await.unwrap();
        let before: usize = lines[..2000 - wanted].iter().map(String::len).sum();
        assert_eq!(start, (0, before as u64), "{wanted}");
    }
}

/// As the shim does it: the full file gets a number, then another one takes its place at once.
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
    rotate(&path, 9);
    write(&path, "2024-01-01T00:00:02Z stdout F o\n");
    rotate(&path, 10);
    // Half-way through a rotation the file has two names.
    write(&path, "2024-01-01T00:00:03Z stdout F three\n");
    std::fs::hard_link(&path, directory.path().join("0.log.11")).unwrap();
    std::fs::write(directory.path().join("1.log"), "another run").unwrap();
    let tail = |lines| LogOptions { tail_lines: Some(lines), ..LogOptions::default() };
    let since = LogOptions { since: Some("2024-01-01T00:00:02Z".parse().unwrap()), ..LogOptions::default() };
    let cases = [
        (LogOptions::default(), "one\ntwo\nthree\n"),
        (tail(1), "three\n"),
        (tail(2), "two\nthree\n"),
        (tail(3), "one\ntwo\nthree\n"),
        (tail(0), ""),
        (since, "two\nthree\n"),
    ];
    for (options, wanted) in cases {
        assert_eq!(read(&path, &options).await, wanted, "{options:?}");
    }
    assert_eq!(last_bytes(&path, 2, 100).await.unwrap(), "two\nthree\n");
}

#[tokio::test(start_paused = true)]
async fn following_needs_no_watch() {
    for (code, goes_on) in [(libc::EMFILE, true), (libc::ENOSPC, true), (libc::ENOENT, false)] {
        let refused: std::io::Result<()> = Err(std::io::Error::from_raw_os_error(code));
        assert_eq!(if_any_left(refused).is_ok(), goes_on, "{code}");
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, "2024-01-01T00:00:01Z stdout F one\n");
    let (sender, mut receiver) = mpsc::channel(1);
    let followed = path.clone();
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, ..LogOptions::default() };
        send_watched(&followed, &options, &Room::new(0), None, std::future::pending(), &sender).await
    });
    assert_eq!(next(&mut receiver).await.unwrap(), "one\n");
    write(&path, "2024-01-01T00:00:02Z stdout F two\n");
    assert_eq!(next(&mut receiver).await.unwrap(), "two\n");
    drop(receiver);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn following_goes_on_in_the_next_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, "2024-01-01T00:00:01Z stdout F 0\n");
    let (end, ended) = oneshot::channel::<()>();
    let (sender, mut receiver) = mpsc::channel(1);
    let followed = path.clone();
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, ..LogOptions::default() };
        let ended = async move { ended.await.unwrap() };
        send_log(&followed, &options, &Room::new(0), ended, &sender).await
    });
    assert_eq!(next(&mut receiver).await.unwrap(), "0\n");
    // While nobody takes what was read: several rotations at once, each after a last line.
    for number in 1..=40_u64 {
        write(&path, &format!("2024-01-01T00:00:01Z stdout F {number}\n"));
        if number % 10 == 0 {
            rotate(&path, number / 10);
        }
    }
    end.send(()).unwrap();
    let mut text = String::new();
    while let Some(chunk) = next(&mut receiver).await {
        text += &chunk;
    }
    let wanted: String = (1..=40).map(|number| format!("{number}\n")).collect();
    assert_eq!(text, wanted);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_termination_message_is_the_end_of_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    assert_eq!(last_bytes(&path, 2, 2048).await.unwrap(), "three\nfour\n");
    assert_eq!(last_bytes(&path, 80, 6).await.unwrap(), "\nfour\n");
    write(&path, "2024-01-01T00:00:04Z stdout F é\n");
    assert_eq!(last_bytes(&path, 80, 2).await.unwrap(), "\n", "never half a character");
}

pub(super) async fn next(receiver: &mut mpsc::Receiver<std::io::Result<Bytes>>) -> Option<String> {
    receiver.recv().await.map(|chunk| String::from_utf8(chunk.unwrap().to_vec()).unwrap())
}

#[tokio::test]
async fn following_waits_for_the_file_and_ends_with_the_container() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let (end, ended) = oneshot::channel::<()>();
    let (sender, mut receiver) = mpsc::channel(1);
    let followed = path.clone();
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, tail_lines: Some(1), ..LogOptions::default() };
        let ended = async move { ended.await.unwrap() };
        send_log(&followed, &options, &Room::new(0), ended, &sender).await
    });
    assert_eq!(next(&mut receiver).await.unwrap(), "four\n");
    write(&path, "2024-01-01T00:00:05Z stdout F five\n");
    assert_eq!(next(&mut receiver).await.unwrap(), "five\n");
    write(&path, "2024-01-01T00:00:06Z stdout P s");
    write(&path, "i\n");
    assert_eq!(next(&mut receiver).await.unwrap(), "si");
    write(&path, "2024-01-01T00:00:06Z stdout F x\n");
    assert_eq!(next(&mut receiver).await.unwrap(), "x\n");
    // What is written before the end is read, whichever is noticed first.
    write(&path, "2024-01-01T00:00:07Z stdout F last\n");
    end.send(()).unwrap();
    assert_eq!(next(&mut receiver).await.unwrap(), "last\n");
    assert_eq!(next(&mut receiver).await, None);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn following_ends_when_the_reader_goes_away() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let (sender, mut receiver) = mpsc::channel(1);
    let reader = tokio::spawn(async move {
        let options = LogOptions { follow: true, ..LogOptions::default() };
        send_log(&path, &options, &Room::new(0), std::future::pending(), &sender).await
    });
    assert!(next(&mut receiver).await.is_some());
    drop(receiver);
    reader.await.unwrap().unwrap();
}

#[tokio::test]
async fn what_is_gone_is_told_to_who_wants_the_whole() {
    let whole = LogOptions { whole: true, ..LogOptions::default() };
    let tail = LogOptions { tail_lines: Some(1), ..whole.clone() };
    for (numbers, options, wanted) in [
        ([1, 2], &whole, "ab\nc\n"),
        ([2, 3], &whole, "GAP\nab\nc\n"),
        ([1, 3], &whole, "a\nGAP\nb\nc\n"),
        ([2, 3], &tail, "c\n"),
        ([2, 4], &LogOptions::default(), "ab\nc\n"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        for (number, line) in numbers.into_iter().zip(["T stdout P a\n", "T stdout F b\n"]) {
            write(&path, line);
            rotate(&path, number);
        }
        write(&path, "T stdout F c\n");
        assert_eq!(read(&path, options).await.replace(LOG_GAP, "GAP"), wanted, "{numbers:?}");
    }
}

#[tokio::test]
async fn removed_files_are_kept_while_there_is_room() {
    for (files, wanted) in [(9, vec![2, 3, 4, 5, 6]), (2, vec![2, 3, 5, 6]), (0, vec![5, 6])] {
        let directory = tempfile::tempdir().unwrap();
        let (path, room) = (directory.path().join("0.log"), Room::new(files));
        write(&path, LOG);
        let mut read = segments::all(&path).await.unwrap();
        let mut backlog = Backlog::new(&path, &read[0], [].into());
        for number in 1..=5 {
            rotate(&path, number);
            write(&path, LOG);
            let _ = std::fs::remove_file(format!("{}.{}", path.display(), number - 1));
            backlog.keep(&room).await;
        }
        while backlog.refill().await.unwrap() {
            read.extend(backlog.next());
        }
        assert_eq!((read[1..].iter().map(|part| part.number).collect(), room.free()), (wanted, files));
    }
}

#[tokio::test]
async fn a_file_is_left_only_when_the_next_is_written_to() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    write(&path, LOG);
    let first = segments::all(&path).await.unwrap().remove(0);
    rotate(&path, 1);
    assert!(segments::after(&path, first.inode).await.unwrap().is_empty());
    write(&path, LOG);
    assert_eq!(segments::after(&path, first.inode).await.unwrap().len(), 1);
}
