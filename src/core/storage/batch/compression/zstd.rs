//! Zstandard: one or more frames of any level.
//!
//! A *context* is the working memory of libzstd for one stream. Each thread reuses its contexts,
//! because creating one executes the CPUID instruction, which a hypervisor has to emulate.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read, Write};

use ::zstd::stream::write::Encoder;
use ::zstd::zstd_safe::{
    CCtx, CParameter, DCtx, DParameter, InBuffer, MAGIC_SKIPPABLE_MASK, MAGIC_SKIPPABLE_START,
    MAGICNUMBER, OutBuffer, find_frame_compressed_size, get_error_name,
};

use super::copy::{BUFFER_BYTES, copy_into};

/// Maximum window size as a power of two: 128 MiB, the default limit of zstd and Kafka. The
/// operating system allocates the window's memory only as it is filled, so the limit of the
/// decompressed size also limits memory use.
const WINDOW_LOG_MAX: u32 = 27;
const LEVEL_DEFAULT: i32 = 3;
/// Maximum size of a stream that counts as short. It is the size of the largest block of the
/// format.
const SHORT_BYTES_MAX: usize = 128 << 10;

/// Maximum size of a context that is kept for reuse. It has room for the default window of 2 MiB.
const CONTEXT_BYTES_MAX: usize = 3 << 20;

thread_local! {
    static DECODER: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
    static ENCODER: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
}

pub(super) fn decoder(blob: &[u8]) -> io::Result<impl BufRead + '_> {
    reject_legacy_frames(blob)?;

    let mut context = DECODER
        .take()
        .or_else(DCtx::try_create)
        .ok_or(io::ErrorKind::OutOfMemory)?;
    context
        .set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))
        .map_err(io_error)?;

    let decoder = Decoder {
        context: Some(context),
        input: InBuffer::around(blob),
        output_bytes: 0,
    };
    Ok(BufReader::with_capacity(BUFFER_BYTES, decoder))
}

struct Decoder<'a> {
    /// `None` after the last frame. The context returns to `DECODER` only at that point. After an
    /// error it is dropped, so that the state of an invalid batch cannot affect the next one.
    context: Option<DCtx<'static>>,
    input: InBuffer<'a>,
    /// Number of bytes decompressed so far.
    output_bytes: usize,
}

impl Read for Decoder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut output = OutBuffer::around(buffer);

        // A step may consume input without producing output, for example for a skippable frame.
        // Continue until there is output, because a result of 0 would mean the end of the stream.
        while output.pos() == 0 {
            let Some(context) = self.context.as_mut() else {
                break;
            };

            let next_input_hint = context
                .decompress_stream(&mut output, &mut self.input)
                .map_err(io_error)?;
            self.output_bytes += output.pos();

            let is_frame_complete = next_input_hint == 0;
            let is_input_consumed = self.input.pos() >= self.input.src.len();
            if is_input_consumed && is_frame_complete {
                self.finish();
            } else if is_input_consumed && output.pos() == 0 {
                // The frame is incomplete, and the context has no buffered output left either.
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        Ok(output.pos())
    }
}

impl Decoder<'_> {
    /// Ends the stream after its last frame, and keeps the context for reuse if it occupies little
    /// memory.
    fn finish(&mut self) {
        // The operating system allocates the window as the output fills it. After a long stream, an
        // idle context would keep all that memory.
        let is_window_mostly_unused = self.output_bytes <= SHORT_BYTES_MAX;
        let reusable_context = self
            .context
            .take()
            .filter(|context| is_window_mostly_unused && context.sizeof() <= CONTEXT_BYTES_MAX);
        DECODER.set(reusable_context);
    }
}

/// Converts an error code of libzstd.
fn io_error(code: usize) -> io::Error {
    io::Error::other(get_error_name(code))
}

/// Fails at a frame that is not in the format of RFC 8878. Many clients cannot read the earlier
/// formats, but libzstd accepts them if any crate of the build enables its feature `legacy`.
pub fn reject_legacy_frames(mut blob: &[u8]) -> io::Result<()> {
    while let Some(magic) = blob.first_chunk().copied().map(u32::from_le_bytes) {
        let is_skippable = magic & MAGIC_SKIPPABLE_MASK == MAGIC_SKIPPABLE_START;
        if magic != MAGICNUMBER && !is_skippable {
            return Err(io::Error::other("unknown format of a zstd frame"));
        }

        // A damaged frame ends this check, and the decoder reports it.
        let rest = find_frame_compressed_size(blob)
            .ok()
            .and_then(|size| blob.get(size..));
        blob = rest.unwrap_or_default();
    }
    Ok(())
}

pub(super) fn encode(level: Option<i32>, from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut context = ENCODER
        .take()
        .or_else(CCtx::try_create)
        .ok_or(io::ErrorKind::OutOfMemory)?;
    let mut encoder = Encoder::with_context(Vec::new(), &mut context);
    encoder.set_parameter(CParameter::CompressionLevel(level.unwrap_or(LEVEL_DEFAULT)))?;

    // For a stream of unknown size, the encoder clears tables that are sized for megabytes of
    // input, which takes longer than compressing a typical batch. So read ahead, and declare the
    // size if the stream turns out to be short.
    let mut prefix = Vec::with_capacity(SHORT_BYTES_MAX);
    let prefix_bytes = Read::take(&mut *from, SHORT_BYTES_MAX as u64).read_to_end(&mut prefix)?;
    if prefix_bytes < SHORT_BYTES_MAX {
        encoder.set_pledged_src_size(Some(prefix.len() as u64))?;
    }

    encoder.write_all(&prefix)?;
    let compressed = copy_into(from, encoder, BUFFER_BYTES)?.finish()?;

    let is_small = context.sizeof() <= CONTEXT_BYTES_MAX;
    ENCODER.set(is_small.then_some(context));
    Ok(compressed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_keeps_nothing_from_earlier_batches() {
        let decode = |blob: &[u8]| {
            let mut plain = Vec::new();
            decoder(blob)?.read_to_end(&mut plain).map(|_| plain)
        };

        for (level, len) in [
            (1, 100),
            (3, SHORT_BYTES_MAX),
            (9, 0),
            (-5, 2 * SHORT_BYTES_MAX),
            (3, BUFFER_BYTES),
        ] {
            let plain: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let frame = encode(Some(level), &mut plain.as_slice()).unwrap();

            assert_eq!(::zstd::decode_all(frame.as_slice()).unwrap(), plain);
            assert_eq!(decode(&frame).unwrap(), plain);
            assert!(decode(&frame[..frame.len() - 1]).is_err());
            assert_eq!(decode(&frame.repeat(2)).unwrap(), plain.repeat(2));
            assert!(decode(&[&frame[..], &frame[..2]].concat()).is_err());
        }
    }

    #[test]
    fn legacy_frames_are_rejected_at_any_position() {
        let read = |frames: &[&[u8]]| decoder(&frames.concat()).and_then(io::read_to_string).ok();
        let current = encode(None, &mut &b"a"[..]).unwrap();
        let skippable = [0x53, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7];
        // Version 0.7: the header, an uncompressed block, and the end mark.
        let legacy = [0x27, 0xb5, 0x2f, 0xfd, 0, 0, 0x40, 0, 1, b'b', 0xc0, 0, 0];

        assert_eq!(
            read(&[&current, &skippable, &current]).as_deref(),
            Some("aa")
        );
        assert_eq!((read(&[&legacy]), read(&[&current, &legacy])), (None, None));
    }
}
