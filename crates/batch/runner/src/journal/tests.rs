//! Tests the journal's format and the writer's limits.
#![allow(clippy::unwrap_used)]

use std::{fs, io::ErrorKind, iter, time::Duration};

use piecework_logs::Stream;
use rustix::time::ClockId;
use tempfile::NamedTempFile;

use super::{writer::decide_room, *};
use crate::sys::read_clock;

const MIB: u64 = 1 << 20;

fn create() -> (NamedTempFile, JournalWriter, Journal) {
    let file = NamedTempFile::new().unwrap();
    let writer = JournalWriter::open(file.path()).unwrap();
    let journal = Journal::open(file.path()).unwrap();
    (file, writer, journal)
}

fn run_item(writer: &mut JournalWriter, output: &[u8]) {
    writer.record_start(0).unwrap();
    writer.record_output(Stream::Stdout, output).unwrap();
    writer.record_exit(&ItemExit::default()).unwrap();
}

/// Returns each frame with the offset of its end.
fn read_all(journal: &Journal) -> Vec<(Frame, u64)> {
    let mut offset = FIRST_FRAME;
    iter::from_fn(|| Some((journal.read_frame(&mut offset)?, offset))).collect()
}

#[test]
fn output_that_looks_like_a_frame_stays_output() {
    let (_file, mut writer, journal) = create();
    let output = [&Frame::End.encode()[..], b"\r\n\0\x1e"].concat();
    run_item(&mut writer, &output);
    run_item(&mut writer, b"123456789");
    let frames = read_all(&journal);
    assert_eq!(frames.len(), 6);
    assert!(matches!(&frames[1].0, Frame::Output { bytes, .. } if *bytes == output));
    let Frame::Exit { exit, .. } = &frames[5].0 else { panic!("{frames:?}") };
    assert_eq!(exit.checksum.to_string(), "9+0:cbf43926");
}

#[test]
fn reading_ends_before_a_cut_or_changed_byte() {
    let (file, mut writer, journal) = create();
    run_item(&mut writer, b"result");
    let whole = fs::read(&file).unwrap();
    let frames = read_all(&journal);
    for position in FIRST_FRAME as usize..whole.len() {
        let intact = frames.partition_point(|(_, end)| *end <= position as u64);
        let mut changed = whole.clone();
        changed[position] ^= 1;
        for damaged in [&whole[..position], &changed] {
            fs::write(&file, damaged).unwrap();
            assert_eq!(read_all(&journal), frames[..intact], "byte {position}");
        }
    }
}

#[test]
fn freed_output_returns_its_space_and_keeps_later_frames() {
    let (_file, mut writer, journal) = create();
    run_item(&mut writer, &vec![1; 2 * MIB as usize]);
    let frames = read_all(&journal);
    journal.free(frames[0].1..frames[2].1, 2 * MIB).unwrap();
    let freed = (Frame::Freed { bytes: 2 * MIB }, frames[2].1);
    assert_eq!(read_all(&journal), [frames[0].clone(), freed, frames[3].clone()]);
    assert!(journal.measure().unwrap() < MIB);
}

#[test]
fn no_item_starts_long_after_an_unacknowledged_one() {
    let (_file, mut writer, journal) = create();
    let before = read_clock(ClockId::Monotonic);
    run_item(&mut writer, b"a");
    run_item(&mut writer, b"b");
    let later = read_clock(ClockId::Monotonic) + Duration::from_secs(3);
    assert!(!writer.is_too_far_ahead(before));
    for (acknowledged, waits) in [(0, true), (1, true), (2, false)] {
        journal.set(HeaderField::Acknowledged, acknowledged).unwrap();
        assert_eq!(writer.is_too_far_ahead(later), waits);
    }
}

#[test]
fn output_waits_for_room_or_for_its_consumer() {
    let waits = Err(ErrorKind::StorageFull);
    for (size, free, has_consumer, expected) in [
        (MIB - 1, 0, false, Ok(())),
        (20 * MIB, 25 * MIB, false, waits),
        (20 * MIB, 35 * MIB, false, Ok(())),
        (2000 * MIB, 100 * MIB, false, Ok(())),
        (MAX_OUTPUT_BYTES, u64::MAX, true, waits),
        (MAX_OUTPUT_BYTES, u64::MAX, false, Err(ErrorKind::FileTooLarge)),
    ] {
        assert_eq!(decide_room(size, free, has_consumer), expected, "{size} of {free}");
    }
}

#[test]
fn a_consumer_counts_until_it_closes_the_journal() {
    let (file, _, journal) = create();
    let consumer = Journal::open(file.path()).unwrap();
    consumer.announce_consumer();
    assert!(journal.has_consumer());
    drop(consumer);
    assert!(!journal.has_consumer());
}

#[test]
fn an_item_is_found_by_its_position_or_else_by_its_turn() {
    for (positions, found) in [([Some(2), Some(5)], [2, 5]), ([None, None], [0, 1])] {
        let (_file, mut writer, journal) = create();
        for position in positions {
            writer.append(&Frame::Start { time: 0, position }).unwrap();
            writer.record_output(Stream::Stdout, b"text").unwrap();
            writer.record_exit(&ItemExit::default()).unwrap();
        }
        let starts = (0..9).filter_map(|position| Some((position, journal.find_start(position)?)));
        let expected = [(found[0], FIRST_FRAME), (found[1], read_all(&journal)[2].1)];
        assert_eq!(Vec::from_iter(starts), expected);
    }
}
