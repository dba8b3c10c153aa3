//! A compressed queue of change locations, ordered by revision.
//!
//! A burst of writes leaves hundreds of thousands of locations that are rarely read. All but both
//! ends of the queue are packed into blocks, which are unpacked on demand.

use std::collections::VecDeque;

use prost::encoding::{decode_varint, encode_varint};

use crate::{
    model::Revision,
    record::{ChangeLocation, FIELD_COUNT},
};

/// The number of locations per block. Each takes about 3 bytes instead of 32.
const BLOCK_LEN: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct HistoryIndex {
    /// Empty only if the whole queue is empty.
    oldest: VecDeque<ChangeLocation>,
    blocks: VecDeque<PackedBlock>,
    /// Not empty while there are blocks.
    newest: Vec<ChangeLocation>,
}

#[derive(Debug)]
struct PackedBlock {
    last_revision: Revision,
    /// The fields in column order, delta-encoded as zigzag varints and compressed.
    deltas: Box<[u8]>,
}

impl HistoryIndex {
    pub(super) fn len(&self) -> usize {
        self.oldest.len() + self.blocks.len() * BLOCK_LEN + self.newest.len()
    }

    pub(super) fn front(&self) -> Option<&ChangeLocation> {
        self.oldest.front()
    }

    pub(super) fn back(&self) -> Option<&ChangeLocation> {
        self.newest.last().or(self.oldest.back())
    }

    pub(super) fn push_back(&mut self, location: ChangeLocation) {
        if self.oldest.is_empty() {
            return self.oldest.push_back(location);
        }
        if self.newest.len() == BLOCK_LEN {
            self.blocks.push_back(PackedBlock::pack(&self.newest));
            self.newest.clear();
        }
        self.newest.push(location);
    }

    /// Removes the oldest location unless it is after `revision`.
    pub(super) fn pop_through(&mut self, revision: Revision) -> Option<ChangeLocation> {
        self.front().filter(|oldest| oldest.revision <= revision)?;
        let location = self.oldest.pop_front();
        if self.oldest.is_empty() {
            self.oldest = self.blocks.pop_front().map_or_else(
                || std::mem::take(&mut self.newest).into(),
                |block| block.unpack().collect(),
            );
        }
        location
    }

    pub(super) fn iter_after(&self, revision: Revision) -> impl Iterator<Item = ChangeLocation> {
        let oldest = self
            .oldest
            .range(self.oldest.partition_point(|location| location.revision <= revision)..)
            .copied();
        let blocks = self
            .blocks
            .range(self.blocks.partition_point(|block| block.last_revision <= revision)..)
            .flat_map(PackedBlock::unpack);
        oldest
            .chain(blocks)
            .chain(self.newest.iter().copied())
            .skip_while(move |location| location.revision <= revision)
    }
}

impl PackedBlock {
    fn pack(locations: &[ChangeLocation]) -> Self {
        let mut deltas = Vec::new();
        for column in 0..FIELD_COUNT {
            let mut previous = 0;
            for number in locations.iter().map(|location| location.fields()[column]) {
                let delta = number.wrapping_sub(std::mem::replace(&mut previous, number));
                encode_varint(((delta << 1) ^ (delta >> 63)).cast_unsigned(), &mut deltas);
            }
        }
        let compressed =
            zstd::bulk::compress(&deltas, 1).expect("in-memory compression cannot fail");
        PackedBlock {
            last_revision: locations.last().map_or(0, |location| location.revision),
            deltas: compressed[..].into(),
        }
    }

    fn unpack(&self) -> impl Iterator<Item = ChangeLocation> + use<> {
        let deltas =
            zstd::decode_all(&self.deltas[..]).expect("the block was compressed by `pack`");
        let mut rest = &deltas[..];
        let mut locations = vec![[0_i64; FIELD_COUNT]; BLOCK_LEN];
        for column in 0..FIELD_COUNT {
            let mut number = 0_i64;
            for location in &mut locations {
                let zigzag = decode_varint(&mut rest).expect("blocks are always full");
                number =
                    number.wrapping_add((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
                location[column] = number;
            }
        }
        locations.into_iter().map(ChangeLocation::from_fields)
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
        fn behaves_like_vec_deque(
            steps in prop::collection::vec(
                (0..3 * BLOCK_LEN, 0..BLOCK_LEN as u64, 1..i64::MAX),
                1..6
            )
        ) {
            let mut locations = HistoryIndex::default();
            let mut model = VecDeque::new();
            let mut rows = 1_i64..;
            for (added, pruned, any) in steps {
                for row in rows.by_ref().take(added) {
                    // Use three changes per transaction, so that some span two blocks.
                    let previous = (row % 5 > 0).then_some(any / row);
                    let published_at = Duration::from_secs(row as u64 / 100);
                    let location = ChangeLocation::new(
                        row as u64 / 3,
                        row,
                        previous,
                        row % 2 == 0,
                        (any >> (row % 64)) as usize,
                        published_at,
                    );
                    locations.push_back(location);
                    model.push_back(location);
                }
                let through = model.front().map_or(0, |oldest| oldest.revision) + pruned;
                let later = model.partition_point(|location| location.revision <= through);
                prop_assert!(locations.iter_after(through).eq(model.range(later..).copied()));
                prop_assert!(
                    std::iter::from_fn(|| locations.pop_through(through)).eq(model.drain(..later))
                );
                prop_assert_eq!(
                    (locations.len(), locations.front(), locations.back()),
                    (model.len(), model.front(), model.back())
                );
            }
        }
    }
}
