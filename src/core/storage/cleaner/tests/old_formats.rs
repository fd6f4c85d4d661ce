//! Compaction of messages of magic 0.

use super::*;

#[test]
fn a_set_that_starts_before_its_segment_is_converted_to_a_valid_batch() {
    let keyed = |offset: i64| message(0, 0, offset, Some(&offset.to_be_bytes()), Some(b"value"));
    let set = gzip_set(7, &(3..8).flat_map(keyed).collect::<Vec<u8>>());
    let mut bench = Bench::new(compacted());
    std::fs::write(bench.file(&format!("{:020}.log", 5)), set).unwrap();
    bench.restart(Checkpointed::NOTHING);

    bench.roll();
    bench.clean(1000).unwrap();
    bench.log.close().unwrap();

    let recovered = open(bench.dir.path(), &bench.config, Checkpointed::NOTHING);
    recovered.raise_high_watermark(recovered.log_end_offset());
    assert!(recovered.damaged_ranges().is_empty());
    let offsets: Vec<i64> = batches(&recovered)[0]
        .1
        .iter()
        .map(|record| record.offset)
        .collect();
    assert_eq!(offsets, [5, 6, 7]);
}
