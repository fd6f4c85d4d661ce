//! Lower bound for the cost of compressed batches: the codec only.
//!
//! `run` measures it for produced batches, and `clean` for a compaction. The names of the results
//! begin with `floor`, which stands for a lower bound.

use std::collections::HashSet;
use std::fs;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use bytes::Buf;
use clap::Args;
use ottla_storage::batch::{BatchHeader, Codec, HEADER_BYTES, compression};
use zstd::bulk::{Compressor, Decompressor};

use crate::histogram::Histogram;
use crate::process::{Cpu, Work};
use crate::produce::Workload;

/// Larger than any decompressed batch in the benchmarks.
const PLAIN_BYTES_MAX: usize = 64 << 20;
/// The cleaner reads each batch twice: for the offset map, and for the copy.
const CLEANER_PASSES: usize = 2;

/// Decompresses the batches that `produce` would send, without reading the records.
pub fn run(workload: Workload) -> Result<()> {
    let requests = workload.pipeline()?.requests;
    let batch = workload.batch();
    let codec = BatchHeader::parse(&batch)?.codec()?;
    let compressed = batch.get(HEADER_BYTES..).context("a short batch")?;
    let mut decoder = Decompressor::new()?;
    let mut buffer = vec![0; PLAIN_BYTES_MAX];

    let cpu_before = Cpu::of_this_thread()?;
    let started_at = Instant::now();
    let mut latencies = Histogram::default();
    for _ in 0..requests {
        let batch_started_at = Instant::now();
        black_box(decompress(codec, compressed, &mut decoder, &mut buffer)?);
        latencies.record(batch_started_at.elapsed());
    }
    let cpu = Cpu::of_this_thread()?.since(cpu_before);

    let work = workload.work(latencies);
    work.print("floor-decode", started_at.elapsed(), cpu, None)
}

/// Returns the decompressed size. For lz4 and zstd, calls the library directly, without an
/// allocation.
fn decompress(
    codec: Codec,
    compressed: &[u8],
    decoder: &mut Decompressor<'_>,
    buffer: &mut [u8],
) -> Result<usize> {
    Ok(match codec {
        Codec::Lz4 => decompress_lz4(compressed, buffer)?,
        Codec::Zstd => decoder.decompress_to_buffer(compressed, buffer)?,
        _ => compression::decompress(codec, compressed, PLAIN_BYTES_MAX)?.len(),
    })
}

/// Decompresses each block of an LZ4 frame to the start of `buffer`, and returns the total size.
/// The blocks of the benchmarks are all compressed, and have no checksums.
fn decompress_lz4(frame: &[u8], buffer: &mut [u8]) -> Result<usize> {
    /// The magic number, two bytes of flags and the header checksum.
    const LZ4_HEADER_BYTES: usize = 7;

    let mut blocks = &frame[LZ4_HEADER_BYTES..];
    let mut size_bytes = 0;
    loop {
        let block_bytes = blocks.try_get_u32_le()? as usize;
        // A length of 0 marks the end of the frame.
        if block_bytes == 0 {
            return Ok(size_bytes);
        }

        let block = blocks.split_off(..block_bytes).context("a short block")?;
        size_bytes += lz4_flex::block::decompress_into(block, buffer)?;
    }
}

#[derive(Args)]
pub struct CleanOptions {
    /// Directory of the partition before the compaction.
    #[arg(long)]
    before: PathBuf,
    /// Directory of the partition after it.
    #[arg(long)]
    after: PathBuf,
}

/// A batch in a segment.
struct Batch {
    header: BatchHeader,
    /// The compressed records.
    body: Vec<u8>,
}

/// Decompresses each batch as often as the cleaner does, and compresses the batches that the
/// compaction has changed. Calls the libraries directly, with one buffer and one context.
pub fn clean(options: &CleanOptions) -> Result<()> {
    let old = sealed_batches(&options.before)?;
    let new = sealed_batches(&options.after)?;
    let old_checksums: HashSet<_> = old.iter().map(|batch| batch.header.crc).collect();

    // Level 0 selects the default level of zstd.
    let mut encoder = Compressor::new(0)?;
    let mut decoder = Decompressor::new()?;
    let mut buffer = vec![0; PLAIN_BYTES_MAX];

    let started_at = Instant::now();
    // This only prepares the input for the compression below, so it does not count as CPU time.
    let changed = rewritten_records(&new, &old_checksums)?;

    let cpu_before = Cpu::of_this_thread()?;
    for _ in 0..CLEANER_PASSES {
        for Batch { header, body } in &old {
            let size_bytes = decompress(header.codec()?, body, &mut decoder, &mut buffer)?;
            black_box(size_bytes);
        }
    }
    for (codec, records) in &changed {
        let size_bytes = match codec {
            Codec::Lz4 => lz4_flex::block::compress_into(records, &mut buffer)?,
            _ => encoder.compress_to_buffer(records, &mut buffer[..])?,
        };
        black_box(size_bytes);
    }
    let cpu = Cpu::of_this_thread()?.since(cpu_before);

    Work::of(1).print("floor-clean", started_at.elapsed(), cpu, None)
}

/// Returns the codec and the decompressed records of each batch that the compaction has rewritten,
/// which are those with a new checksum.
fn rewritten_records(
    batches: &[Batch],
    old_checksums: &HashSet<u32>,
) -> Result<Vec<(Codec, Vec<u8>)>> {
    let mut rewritten = Vec::new();
    for Batch { header, body } in batches {
        if !old_checksums.contains(&header.crc) {
            let codec = header.codec()?;
            let records = compression::decompress(codec, body, PLAIN_BYTES_MAX)?;
            rewritten.push((codec, records));
        }
    }
    Ok(rewritten)
}

/// Returns the batches in all segments except the active one.
fn sealed_batches(dir: &Path) -> Result<Vec<Batch>> {
    let mut paths = fs::read_dir(dir)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort();
    // The last segment is the active one.
    paths.pop();

    let mut batches = Vec::new();
    for path in paths {
        let segment = fs::read(path)?;
        let mut rest = segment.as_slice();
        while !rest.is_empty() {
            let header = BatchHeader::parse(rest)?;
            let batch = rest
                .split_off(..header.size_bytes())
                .context("a short batch")?;
            let body = batch[HEADER_BYTES..].to_vec();
            batches.push(Batch { header, body });
        }
    }
    Ok(batches)
}
