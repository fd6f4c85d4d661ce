//! Passes keys and values of a batch to a callback without copying them, for the log cleaner and
//! for loading coordinators.

#![deny(clippy::indexing_slicing)]

use super::plain_records::PlainRecords;
use super::{AnyBatch, BatchError};

pub use super::plain_records::RecordView;

/// Passes each record of a complete batch to `visit`. `bytes_max` limits the decompressed size.
pub fn visit_records(
    batch: &[u8],
    bytes_max: usize,
    mut visit: impl FnMut(RecordView<'_>),
) -> Result<(), BatchError> {
    match AnyBatch::parse(batch)? {
        AnyBatch::Current(header) => PlainRecords::of(&header, batch, bytes_max)?.visit(visit),
        AnyBatch::Legacy(_) => {
            for record in super::records(batch, bytes_max)? {
                let record = record?;
                visit(RecordView {
                    offset: record.offset,
                    key: record.key.as_deref(),
                    value: record.value.as_deref(),
                });
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{CODECS, arbitrary_records, build};
    use super::super::{BatchOptions, records};
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn views_are_the_records(source in arbitrary_records(), base_offset in 0i64..1 << 40) {
            for codec in CODECS {
                let options = BatchOptions { codec, base_offset, ..BatchOptions::default() };
                let batch = build(options, &source);

                let mut seen = Vec::new();
                visit_records(&batch, 1 << 24, |view| {
                    let key = view.key.map(<[u8]>::to_vec);
                    let value = view.value.map(<[u8]>::to_vec);
                    seen.push((view.offset, key, value));
                })
                .unwrap();

                let expected: Vec<_> = records(&batch, 1 << 24)
                    .unwrap()
                    .map(Result::unwrap)
                    .map(|r| (r.offset, r.key.map(|k| k.to_vec()), r.value.map(|v| v.to_vec())))
                    .collect();
                prop_assert_eq!(seen, expected);
            }
        }
    }
}
