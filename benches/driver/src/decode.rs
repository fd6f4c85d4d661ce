//! Lower bound for the cost of compressed batches: the codec only.

use std::collections::HashSet;
use std::fs;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use bytes::Buf;
use clap::Args;
use ottla_storage::batch::{BatchHeader, Codec, HEADER_BYTES, compression};
use zstd::bulk::Decompressor;

use crate::histogram::Histogram;
use crate::process::{Cpu, Work};
use crate::produce::Shape;

/// Larger than any decompressed batch in the benchmarks.
const PLAIN_BYTES_MAX: usize = 64 << 20;

/// Decompresses the batches that `produce` would send, without reading the records.
pub fn run(shape: Shape) -> Result<()> {
    let requests = shape.pipeline()?.requests;
    let batch = shape.batch();
    let codec = BatchHeader::parse(&batch)?.codec()?;
    let packed = batch.get(HEADER_BYTES..).context("a short batch")?;
    let (mut decoder, mut buffer) = (Decompressor::new()?, vec![0; PLAIN_BYTES_MAX]);
    let (before, started_at) = (Cpu::of_this_thread()?, Instant::now());
    let mut latencies = Histogram::default();
    for _ in 0..requests {
        let at = Instant::now();
        black_box(decompress(codec, packed, &mut decoder, &mut buffer)?);
        latencies.record(at.elapsed());
    }
    let cpu = Cpu::of_this_thread()?.since(before);
    shape
        .work(latencies)
        .print("floor-decode", started_at.elapsed(), cpu, None)
}

/// Returns the decompressed size. For lz4 and zstd, calls the library directly, without an
/// allocation.
fn decompress(
    codec: Codec,
    packed: &[u8],
    decoder: &mut Decompressor<'_>,
    buffer: &mut [u8],
) -> Result<usize> {
    const LZ4_HEADER_BYTES: usize = 7;
    Ok(match codec {
        Codec::Lz4 => {
            // The blocks of the benchmarks are all compressed, and have no checksums.
            let (mut blocks, mut size_bytes) = (&packed[LZ4_HEADER_BYTES..], 0);
            while let len @ 1.. = blocks.try_get_u32_le()? as usize {
                size_bytes += lz4_flex::decompress_into(
                    blocks.split_off(..len).context("a short block")?,
                    buffer,
                )?;
            }
            size_bytes
        }
        Codec::Zstd => decoder.decompress_to_buffer(packed, buffer)?,
        _ => compression::decompress(codec, packed, PLAIN_BYTES_MAX)?.len(),
    })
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

/// Decompresses each batch twice, for the offset map and for the copy, and compresses the batches
/// that the compaction has changed. Calls the libraries directly, with one buffer and one context.
pub fn clean(options: &CleanOptions) -> Result<()> {
    let (old, new) = (
        sealed_batches(&options.before)?,
        sealed_batches(&options.after)?,
    );
    let checksums: HashSet<_> = old.iter().map(|(header, _)| header.crc).collect();
    let changed = new
        .iter()
        .filter(|(header, _)| !checksums.contains(&header.crc));
    let (mut encoder, mut decoder) = (zstd::bulk::Compressor::new(0)?, Decompressor::new()?);
    let (mut buffer, started_at) = (vec![0; PLAIN_BYTES_MAX], Instant::now());
    let plain = |(header, body): &(BatchHeader, Vec<u8>)| {
        Ok((
            header.codec()?,
            compression::decompress(header.codec()?, body, PLAIN_BYTES_MAX)?,
        ))
    };
    let changed: Vec<_> = changed.map(plain).collect::<Result<_>>()?;
    let before = Cpu::of_this_thread()?;
    for (header, body) in old.iter().chain(&old) {
        black_box(decompress(
            header.codec()?,
            body,
            &mut decoder,
            &mut buffer,
        )?);
    }
    for (codec, records) in &changed {
        black_box(match codec {
            Codec::Lz4 => lz4_flex::compress_into(records, &mut buffer)?,
            _ => encoder.compress_to_buffer(records, &mut buffer[..])?,
        });
    }
    let cpu = Cpu::of_this_thread()?.since(before);
    Work::of(1).print("floor-clean", started_at.elapsed(), cpu, None)
}

/// Returns header and body of the batches in all segments except the active one.
fn sealed_batches(dir: &Path) -> Result<Vec<(BatchHeader, Vec<u8>)>> {
    let mut paths = fs::read_dir(dir)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort();
    paths.pop();
    let mut batches = Vec::new();
    for path in paths {
        let mut rest = &fs::read(path)?[..];
        while !rest.is_empty() {
            let header = BatchHeader::parse(rest)?;
            let batch = rest
                .split_off(..header.size_bytes())
                .context("a short batch")?;
            batches.push((header, batch[HEADER_BYTES..].to_vec()));
        }
    }
    Ok(batches)
}
