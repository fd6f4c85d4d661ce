//! Merging of delivery states by offset: the known states, and the changes of a partition leader.
//!
//! If two states exist for an offset, the one with more deliveries is newer. With equal delivery
//! counts, a final state takes precedence. The result therefore does not depend on the order of the
//! batches.

use std::collections::{BTreeSet, BinaryHeap};

use crate::records::share_state::StateBatch;

/// Returns one state for each offset from `start`, sorted by offset. Adjacent offsets with the same
/// state are combined.
pub fn combine(current: &[StateBatch], added: &[StateBatch], start: i64) -> Vec<StateBatch> {
    let cut = |batch: &StateBatch| StateBatch {
        first_offset: batch.first_offset.max(start),
        ..*batch
    };
    let is_left = |batch: &StateBatch| {
        batch.first_offset <= batch.last_offset && batch.last_offset < i64::MAX
    };
    let mut batches: Vec<StateBatch> = current
        .iter()
        .chain(added)
        .map(cut)
        .filter(is_left)
        .collect();
    batches.sort_by_key(|batch| batch.first_offset);
    // Batch boundaries: all offsets between two consecutive boundaries have the same set of
    // batches.
    let boundaries: BTreeSet<i64> = batches
        .iter()
        .flat_map(|batch| [batch.first_offset, batch.last_offset + 1])
        .collect();
    let mut coming = batches.into_iter().peekable();
    let mut open: BinaryHeap<(i16, i8, i64)> = BinaryHeap::new();
    let mut combined: Vec<StateBatch> = Vec::new();
    for (boundary, next) in boundaries.iter().zip(boundaries.iter().skip(1)) {
        while let Some(batch) = coming.next_if(|batch| batch.first_offset <= *boundary) {
            open.push((
                batch.delivery_count,
                batch.delivery_state,
                batch.last_offset,
            ));
        }
        while open
            .peek()
            .is_some_and(|(_, _, last_offset)| last_offset < boundary)
        {
            open.pop();
        }
        let Some((delivery_count, delivery_state, _)) = open.peek().copied() else {
            continue;
        };
        match combined.last_mut().filter(|last| {
            last.last_offset + 1 == *boundary
                && (last.delivery_count, last.delivery_state) == (delivery_count, delivery_state)
        }) {
            Some(last) => last.last_offset = next - 1,
            None => combined.push(StateBatch {
                first_offset: *boundary,
                last_offset: next - 1,
                delivery_state,
                delivery_count,
            }),
        }
    }
    combined
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn batch(
        (first_offset, length, delivery_state, delivery_count): (i64, i64, i8, i16),
    ) -> StateBatch {
        StateBatch {
            first_offset,
            last_offset: first_offset + length - 1,
            delivery_state,
            delivery_count,
        }
    }

    #[test]
    fn later_states_replace_earlier_ones() {
        let known = [batch((10, 10, 0, 1))];
        let combined = combine(&known, &[batch((12, 3, 2, 1)), batch((15, 1, 2, 1))], 11);
        assert_eq!(
            combined,
            [
                batch((11, 1, 0, 1)),
                batch((12, 4, 2, 1)),
                batch((16, 4, 0, 1))
            ]
        );
        assert_eq!(combine(&combined, &known, 13), combine(&combined, &[], 13));
        let backwards = StateBatch {
            first_offset: 9,
            last_offset: 2,
            ..StateBatch::default()
        };
        assert_eq!(combine(&[backwards], &[], -1), []);
    }

    proptest! {
        #[test]
        fn each_offset_has_its_greatest_state(
            known in proptest::collection::vec((0i64..30, 1i64..10, 0i8..5, 1i16..4), 0..8),
            added in proptest::collection::vec((0i64..30, 1i64..10, 0i8..5, 1i16..4), 0..8),
            start in -1i64..20,
        ) {
            let (known, added): (Vec<_>, Vec<_>) = (known.into_iter().map(batch).collect(), added.into_iter().map(batch).collect());
            let combined = combine(&known, &added, start);
            let at = |batches: &[StateBatch], offset: i64| {
                let covers = |batch: &&StateBatch| (batch.first_offset..=batch.last_offset).contains(&offset);
                batches.iter().filter(covers).map(|batch| (batch.delivery_count, batch.delivery_state)).max()
            };
            for offset in 0..45 {
                let expected = (offset >= start).then(|| at(&known, offset).max(at(&added, offset))).flatten();
                prop_assert_eq!(at(&combined, offset), expected, "{} in {:?}", offset, combined);
            }
            for pair in combined.windows(2) {
                prop_assert!(pair[0].last_offset < pair[1].first_offset, "{:?}", combined);
            }
        }
    }
}
