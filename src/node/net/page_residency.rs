//! Checks and loads file ranges in the page cache, so that `sendfile` does not block a thread of
//! the async runtime. Data is *resident* if it is in the page cache.
//!
//! Consumers mostly read recent records, which are in memory. [`load`] reads other ranges on a
//! thread that may block.

use std::fs::File;
use std::io;

use bytes::BytesMut;
use ottla_base::FileSlice;
use ottla_base::platform::{read_now, read_now_uninit, send_file};

/// Number of bytes that are checked, loaded and sent at a time: the default of
/// `max.partition.fetch.bytes`.
pub const PIECE_BYTES: usize = 1 << 20;
/// Distance in bytes between the pages that are checked. It equals the default read-ahead of the
/// kernel.
const CHECK_STRIDE_BYTES: usize = 128 << 10;

/// Returns the first piece of a range.
pub fn piece(slice: &FileSlice) -> FileSlice {
    FileSlice {
        len: slice.len.min(PIECE_BYTES),
        ..slice.clone()
    }
}

/// Returns whether the range can probably be read without blocking, by checking some pages. File
/// systems that do not support the check are assumed to be fast.
pub fn is_resident(slice: &FileSlice) -> bool {
    // Sample one byte per stride, and the last byte of the range.
    let last_offset = slice.len.saturating_sub(1);
    let mut sampled_offsets = (0..last_offset)
        .step_by(CHECK_STRIDE_BYTES)
        .chain([last_offset]);
    sampled_offsets.all(|offset| is_byte_resident(slice, slice.position + offset as u64))
}

/// Appends the range to `buffer` if it fits and can be read without blocking. Otherwise leaves the
/// buffer unchanged.
#[allow(unsafe_code)]
pub fn read_resident(slice: &FileSlice, buffer: &mut BytesMut) -> bool {
    let Some(spare) = buffer.spare_capacity_mut().get_mut(..slice.len) else {
        return false;
    };

    let result = read_now_uninit(&slice.file, spare, slice.position);
    let is_whole = matches!(result, Ok(read_bytes) if read_bytes == slice.len);
    if is_whole {
        // SAFETY: the kernel has written this many bytes after the existing ones, within the
        // capacity.
        unsafe { buffer.set_len(buffer.len() + slice.len) };
    }
    is_whole
}

/// Reads a range into the page cache by sending it to `/dev/null`, which copies nothing. Errors are
/// ignored, because the subsequent `sendfile` reports them.
pub fn load(slice: &FileSlice) {
    let Ok(dev_null) = File::options().write(true).open("/dev/null") else {
        return;
    };

    let mut loaded_bytes = 0;
    while loaded_bytes < slice.len {
        let position = slice.position + loaded_bytes as u64;
        match send_file(&dev_null, &slice.file, position, slice.len - loaded_bytes) {
            Ok(sent @ 1..) => loaded_bytes += sent,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // The end of the file, or an error.
            _ => break,
        }
    }
}

/// Probes the page cache with a one-byte read that fails with `WouldBlock` instead of waiting for
/// the disk. Any other error counts as resident, because loading the range would not help.
fn is_byte_resident(slice: &FileSlice, position: u64) -> bool {
    match read_now(&slice.file, &mut [0], position) {
        Ok(_) => true,
        Err(error) => error.kind() != io::ErrorKind::WouldBlock,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Arc;

    use ottla_base::platform::evict;

    use super::*;

    /// Creates a file of 1 MB that is not in the page cache, if the file system allows evicting it.
    pub fn cold_file() -> File {
        // The temporary directory may be in memory, and the source tree may be read-only.
        let on_disk = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR"));
        let mut file = on_disk.or_else(|_| tempfile::tempfile()).unwrap();
        file.write_all(&vec![7; 1 << 20]).unwrap();
        evict(&file).unwrap();
        file
    }

    #[test]
    fn loaded_ranges_are_resident() {
        let slice = FileSlice {
            file: Arc::new(cold_file()),
            position: 100,
            len: 900_000,
        };
        load(&slice);
        assert!(is_resident(&slice));
        assert!(is_resident(&piece(&slice)));
    }

    #[test]
    fn resident_reads_are_complete_or_fail() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"before the records after").unwrap();
        let mut slice = FileSlice {
            file: Arc::new(file),
            position: 7,
            len: 11,
        };
        let mut buffer = BytesMut::with_capacity(200);
        buffer.extend_from_slice(b"head ");

        assert!(read_resident(&slice, &mut buffer));
        assert_eq!(buffer, &b"head the records"[..]);

        slice.len = 100;
        assert!(!read_resident(&slice, &mut buffer));
        assert_eq!(buffer, &b"head the records"[..]);
    }

    #[test]
    fn missing_pages_do_not_block() {
        let beyond = FileSlice {
            file: Arc::new(cold_file()),
            position: 5 << 20,
            len: 10,
        };
        assert!(is_resident(&beyond));
        load(&beyond);
    }
}
