//! Merges the stored delivery states of a share partition with the changes from its leader.
//!
//! A *share partition* is a topic partition as read by one share group (KIP-932). A `StateBatch` is
//! an inclusive range of offsets with the same delivery count and delivery state: 0 available, 2
//! acknowledged, 3 archiving or 4 archived.
//!
//! If two states exist for an offset, the one with more deliveries is newer. With equal delivery
//! counts, the higher state code wins, so a final state takes precedence over "available". The
//! result therefore does not depend on the order of the batches.

use std::collections::{BTreeSet, BinaryHeap};

use crate::records::share_state::StateBatch;

/// A batch that the sweep in [`combine`] has reached. The field order defines the precedence: the
/// greatest batch has the newest state.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OpenBatch {
    delivery_count: i16,
    delivery_state: i8,
    last_offset: i64,
}

/// Returns one state for each offset from `start_offset`, sorted by offset. Adjacent offsets with
/// the same state are combined.
pub fn combine(current: &[StateBatch], added: &[StateBatch], start_offset: i64) -> Vec<StateBatch> {
    let mut batches: Vec<StateBatch> = current
        .iter()
        .chain(added)
        .filter_map(|batch| trim(batch, start_offset))
        .collect();
    batches.sort_by_key(|batch| batch.first_offset);

    // All offsets between two consecutive boundaries are covered by the same set of batches.
    let boundaries: BTreeSet<i64> = batches
        .iter()
        .flat_map(|batch| [batch.first_offset, batch.last_offset + 1])
        .collect();
    let ranges = boundaries.iter().zip(boundaries.iter().skip(1));

    // Sweep over the ranges in offset order, and take the newest state of each from the heap.
    let mut upcoming = batches.into_iter().peekable();
    let mut open = BinaryHeap::new();
    let mut combined = Vec::new();
    for (&first_offset, &end_offset) in ranges {
        while let Some(batch) = upcoming.next_if(|batch| batch.first_offset <= first_offset) {
            open.push(OpenBatch {
                delivery_count: batch.delivery_count,
                delivery_state: batch.delivery_state,
                last_offset: batch.last_offset,
            });
        }

        // A batch that has ended stays in the heap until it reaches the top.
        while let Some(top) = open.peek()
            && top.last_offset < first_offset
        {
            open.pop();
        }

        if let Some(newest) = open.peek() {
            let batch = StateBatch {
                first_offset,
                last_offset: end_offset - 1,
                delivery_state: newest.delivery_state,
                delivery_count: newest.delivery_count,
            };
            append(&mut combined, batch);
        }
    }

    combined
}

/// Returns the part of a batch from `start_offset`. Returns `None` if that part is empty, or if the
/// offset after the batch would overflow.
fn trim(batch: &StateBatch, start_offset: i64) -> Option<StateBatch> {
    let first_offset = batch.first_offset.max(start_offset);
    if first_offset > batch.last_offset || batch.last_offset == i64::MAX {
        return None;
    }

    Some(StateBatch {
        first_offset,
        ..*batch
    })
}

/// Appends a batch, or extends the last one if it is adjacent and has the same state.
fn append(batches: &mut Vec<StateBatch>, batch: StateBatch) {
    debug_assert!(
        batches
            .last()
            .is_none_or(|last| last.last_offset < batch.first_offset),
        "combined batches must be sorted and must not overlap"
    );

    if let Some(last) = batches.last_mut()
        && last.last_offset + 1 == batch.first_offset
        && last.delivery_count == batch.delivery_count
        && last.delivery_state == batch.delivery_state
    {
        last.last_offset = batch.last_offset;
    } else {
        batches.push(batch);
    }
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

    fn batches() -> impl Strategy<Value = Vec<StateBatch>> {
        let fields = (0i64..30, 1i64..10, 0i8..5, 1i16..4);
        proptest::collection::vec(fields.prop_map(batch), 0..8)
    }

    /// Returns the greatest delivery count and state of the batches that cover the offset.
    fn state_at(batches: &[StateBatch], offset: i64) -> Option<(i16, i8)> {
        batches
            .iter()
            .filter(|batch| (batch.first_offset..=batch.last_offset).contains(&offset))
            .map(|batch| (batch.delivery_count, batch.delivery_state))
            .max()
    }

    proptest! {
        #[test]
        fn each_offset_has_its_greatest_state(
            current in batches(),
            added in batches(),
            start_offset in -1i64..20,
        ) {
            let combined = combine(&current, &added, start_offset);

            for offset in 0..45 {
                let expected = if offset >= start_offset {
                    state_at(&current, offset).max(state_at(&added, offset))
                } else {
                    None
                };
                let actual = state_at(&combined, offset);
                prop_assert_eq!(actual, expected, "{} in {:?}", offset, combined);
            }

            for pair in combined.windows(2) {
                prop_assert!(pair[0].last_offset < pair[1].first_offset, "{:?}", combined);
            }
        }
    }
}
