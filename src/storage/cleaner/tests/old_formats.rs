//! Compaction of messages of magic 0.

use std::io::Write as _;

use super::*;

fn message(offset: i64, attributes: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
    let length = |bytes: usize| i32::try_from(bytes).unwrap().to_be_bytes();
    let body = [
        &[0, attributes][..],
        &length(key.len()),
        key,
        &length(value.len()),
        value,
    ]
    .concat();
    let mut crc = flate2::Crc::new();
    crc.update(&body);
    [
        &offset.to_be_bytes()[..],
        &length(body.len() + 4),
        &crc.sum().to_be_bytes(),
        &body,
    ]
    .concat()
}

#[test]
fn a_set_that_starts_before_its_segment_is_converted_to_a_valid_batch() {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    for offset in 3..8 {
        gzip.write_all(&message(offset, 0, &offset.to_be_bytes(), b"value"))
            .unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let set = message(7, 1, &[], &gzip.finish().unwrap());
    std::fs::write(dir.path().join(format!("{:020}.log", 5)), set).unwrap();
    let config = Arc::new(compacted());
    let log = open(Disk::new(dir.path()), &config, Checkpointed::NOTHING).unwrap();
    let bench = Bench { dir, config, log };
    bench.roll();
    bench.clean(1000).unwrap();
    bench.log.close().unwrap();
    let recovered = open(Disk::new(bench.dir.path()), &bench.config, Checkpointed::NOTHING).unwrap();
    recovered.raise_high_watermark(recovered.log_end_offset());
    assert!(recovered.gaps().is_empty());
    let offsets: Vec<i64> = batches(&recovered)[0]
        .1
        .iter()
        .map(|record| record.offset)
        .collect();
    assert_eq!(offsets, [5, 6, 7]);
}
