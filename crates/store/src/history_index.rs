//! A queue of places of history, most of them packed: a busy time leaves hundreds of thousands, which hardly anybody asks for.
//!
//! In: places in the order of their revisions. Out: the same. Never: unpacks more than one block that is not asked for; keeps the room of
//! its busiest hour.

use std::collections::VecDeque;

use prost::encoding::{decode_varint, encode_varint};

use crate::model::Revision;
use crate::record::{NUMBERS, Place};

/// Places that are packed together: some 3 bytes each, instead of 32.
const PACKED_PLACES: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Places {
    /// Empty only if all is.
    oldest: VecDeque<Place>,
    blocks: VecDeque<Block>,
    /// Not empty while there are blocks.
    newest: Vec<Place>,
}

#[derive(Debug)]
struct Block {
    last: Revision,
    /// Each number of each place less that of the place before, as protobuf writes a `sint64`: all first numbers, then all second ones,
    /// and so on. Compressed.
    differences: Box<[u8]>,
}

impl Places {
    pub(super) fn len(&self) -> usize {
        self.oldest.len() + self.blocks.len() * PACKED_PLACES + self.newest.len()
    }

    pub(super) fn front(&self) -> Option<&Place> {
        self.oldest.front()
    }

    pub(super) fn back(&self) -> Option<&Place> {
        self.newest.last().or(self.oldest.back())
    }

    pub(super) fn push_back(&mut self, place: Place) {
        if self.oldest.is_empty() {
            return self.oldest.push_back(place);
        }
        if self.newest.len() == PACKED_PLACES {
            self.blocks.push_back(Block::pack(&self.newest));
            self.newest.clear();
        }
        self.newest.push(place);
    }

    /// The oldest, unless it is after `revision`.
    pub(super) fn pop_through(&mut self, revision: Revision) -> Option<Place> {
        self.front().filter(|oldest| oldest.revision <= revision)?;
        let place = self.oldest.pop_front();
        if self.oldest.is_empty() {
            self.oldest = self.blocks.pop_front().map_or_else(|| std::mem::take(&mut self.newest).into(), |block| block.unpack().collect());
        }
        place
    }

    pub(super) fn after(&self, revision: Revision) -> impl Iterator<Item = Place> {
        let oldest = self.oldest.range(self.oldest.partition_point(|place| place.revision <= revision)..).copied();
        let blocks = self.blocks.range(self.blocks.partition_point(|block| block.last <= revision)..).flat_map(Block::unpack);
        oldest.chain(blocks).chain(self.newest.iter().copied()).skip_while(move |place| place.revision <= revision)
    }
}

impl Block {
    fn pack(places: &[Place]) -> Self {
        let mut differences = Vec::new();
        for column in 0..NUMBERS {
            let mut before = 0;
            for number in places.iter().map(|place| place.numbers()[column]) {
                let difference = number.wrapping_sub(std::mem::replace(&mut before, number));
                encode_varint(((difference << 1) ^ (difference >> 63)).cast_unsigned(), &mut differences);
            }
        }
        let compressed = zstd::bulk::compress(&differences, 1).expect("any bytes can be compressed in memory");
        Block { last: places.last().map_or(0, |place| place.revision), differences: compressed[..].into() }
    }

    fn unpack(&self) -> impl Iterator<Item = Place> + use<> {
        let differences = zstd::decode_all(&self.differences[..]).expect("`pack` has compressed them");
        let (mut rest, mut places) = (&differences[..], vec![[0_i64; NUMBERS]; PACKED_PLACES]);
        for column in 0..NUMBERS {
            let mut number = 0_i64;
            for place in &mut places {
                let written = decode_varint(&mut rest).expect("a block has so many");
                number = number.wrapping_add((written >> 1).cast_signed() ^ -(written & 1).cast_signed());
                place[column] = number;
            }
        }
        places.into_iter().map(Place::from_numbers)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn it_is_a_queue(steps in prop::collection::vec((0..3 * PACKED_PLACES, 0..PACKED_PLACES as u64, 1..i64::MAX), 1..6)) {
            let (mut places, mut model, mut rows) = (Places::default(), VecDeque::new(), 1_i64..);
            for (added, forgotten, any) in steps {
                for row in rows.by_ref().take(added) {
                    // Transactions of three, so that some lie across two blocks.
                    let (previous, at) = ((row % 5 > 0).then_some(any / row), Duration::from_secs(row as u64 / 100));
                    let place = Place::new(row as u64 / 3, row, previous, row % 2 == 0, (any >> (row % 64)) as usize, at);
                    places.push_back(place);
                    model.push_back(place);
                }
                let through = model.front().map_or(0, |oldest| oldest.revision) + forgotten;
                let later = model.partition_point(|place| place.revision <= through);
                prop_assert!(places.after(through).eq(model.range(later..).copied()));
                prop_assert!(std::iter::from_fn(|| places.pop_through(through)).eq(model.drain(..later)));
                prop_assert_eq!((places.len(), places.front(), places.back()), (model.len(), model.front(), model.back()));
            }
        }
    }
}
