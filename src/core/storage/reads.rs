//! Reads of small files and directories, and reads of segments and indexes that may be forbidden to
//! block.
//!
//! A *look-up* is a search in an index or a segment, such as for the position of an offset. It runs
//! on the *reactor thread* of the request: an async worker that also serves other connections and
//! must not wait for a disk. The data is usually in memory, and switching threads costs more than
//! the look-up. If data is missing, the look-up fails with `StorageError::WouldBlock`, and the
//! request repeats it on a thread that may block.

use std::fs::{DirEntry, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::LazyLock;

use nix::libc;
use ottla_base::platform::read_now;

use crate::error::{Result, StorageError};

/// The pattern that replaces the bytes of an unreadable page.
const UNREADABLE_BYTE: u8 = 0xa5;

/// Returns the size of a memory page. ARM64 kernels use 4, 16 or 64 KiB. On x86-64 it is a
/// constant, which saves a division in every step of an index lookup.
#[allow(unsafe_code)]
#[inline]
fn page_size_bytes() -> usize {
    // SAFETY: the call has no preconditions. It cannot fail for this name.
    static KERNEL_PAGE_BYTES: LazyLock<usize> =
        LazyLock::new(|| unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize });

    if cfg!(target_arch = "x86_64") {
        4096
    } else {
        *KERNEL_PAGE_BYTES
    }
}

/// Whether a look-up may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocking {
    Allowed,
    /// The look-up fails with [`StorageError::WouldBlock`] if it needs data that is not in memory
    /// or a file that is not open.
    Forbidden,
}

impl Blocking {
    /// Fails if blocking is forbidden. Called before an operation that may block.
    pub(crate) fn check(self) -> Result<()> {
        match self {
            Self::Allowed => Ok(()),
            Self::Forbidden => Err(StorageError::WouldBlock),
        }
    }
}

/// Returns the entries of a directory.
pub(crate) fn list(dir: &Path) -> Result<Vec<DirEntry>> {
    std::fs::read_dir(dir)
        .and_then(Iterator::collect)
        .map_err(StorageError::io("list", dir))
}

/// Returns the content of a small file, or `None` if it does not exist.
pub(crate) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("read", path)(error)),
    }
}

/// Like [`read_if_exists`]. A file that is not UTF-8 is damaged.
pub(crate) fn read_text(path: &Path) -> Result<Option<String>> {
    let Some(bytes) = read_if_exists(path)? else {
        return Ok(None);
    };
    let text = String::from_utf8(bytes).map_err(|_| StorageError::corrupt(path, "not a string"))?;
    Ok(Some(text))
}

/// Like [`FileExt::read_at`]. Fails with [`io::ErrorKind::WouldBlock`] if the data is not in memory
/// and blocking is forbidden.
fn read_at(file: &File, buffer: &mut [u8], position: u64, blocking: Blocking) -> io::Result<usize> {
    if blocking == Blocking::Allowed {
        return file.read_at(buffer, position);
    }

    match read_now(file, buffer, position) {
        // The file system does not support non-blocking reads, or a seccomp filter denies their
        // system call. Assume that the disk is fast.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EPERM)) => {
            file.read_at(buffer, position)
        }
        read => read,
    }
}

/// Fills `buffer` from `position` on. Returns fewer bytes only at the end of the file.
pub(crate) fn read_up_to(
    file: &File,
    buffer: &mut [u8],
    position: u64,
    blocking: Blocking,
) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..)
        && !rest.is_empty()
    {
        match read_at(file, rest, position + filled as u64, blocking) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Like [`read_up_to`]. A page that fails with EIO is filled with a pattern, which invalidates the
/// checksums of its batches.
pub(crate) fn read_around_bad_sectors(
    file: &File,
    buffer: &mut [u8],
    position: u64,
) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..)
        && !rest.is_empty()
    {
        let at = position + filled as u64;
        match file.read_at(rest, at) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                // The kernel reads whole pages, so the rest of this page is unreadable too.
                // Continue at the next one.
                let page_rest = page_size_bytes() - (at % page_size_bytes() as u64) as usize;
                for byte in rest.iter_mut().take(page_rest) {
                    *byte = UNREADABLE_BYTE;
                }
                filled += page_rest.min(rest.len());
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Like [`FileExt::read_exact_at`].
pub(crate) fn read_exact_at(
    file: &File,
    buffer: &mut [u8],
    position: u64,
    blocking: Blocking,
) -> io::Result<()> {
    if read_up_to(file, buffer, position, blocking)? == buffer.len() {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Size of a *window*: the aligned group of pages that one `mincore` call checks. That costs little
/// more than checking one page, and the result fits into a `u64`. Most indexes are not larger.
const WINDOW_PAGES: usize = 64;

/// Finds out which pages of a memory map are in memory. Remembers the result for the last checked
/// window.
#[derive(Default)]
pub(crate) struct ResidentPages {
    last_window: Option<Window>,
}

/// The result of one `mincore` call.
#[derive(Clone, Copy)]
struct Window {
    number: usize,
    /// One bit for each page, as returned by [`resident_pages`].
    bitmap: u64,
}

impl ResidentPages {
    /// Returns whether the byte at `at` is in memory. Makes a system call, unless the previous
    /// probe was in the same window.
    pub fn probe(&mut self, map: &[u8], at: usize) -> bool {
        self.probe_with(map, at, page_size_bytes(), resident_pages)
    }

    /// Tests replace the page size and the system call, to simulate other kernels.
    fn probe_with(
        &mut self,
        map: &[u8],
        at: usize,
        page_bytes: usize,
        mincore: impl Fn(&[u8]) -> u64,
    ) -> bool {
        let page = at / page_bytes;
        let number = page / WINDOW_PAGES;

        let window = match self.last_window {
            Some(window) if window.number == number => window,
            _ => {
                let start = number * WINDOW_PAGES * page_bytes;
                let bitmap = mincore(map.get(start..).unwrap_or_default());
                Window { number, bitmap }
            }
        };
        self.last_window = Some(window);

        (window.bitmap >> (page % WINDOW_PAGES)) & 1 == 1
    }
}

/// Returns a bitmap of the first `WINDOW_PAGES` pages, lowest bit first: 1 means in memory. If
/// `map` is empty or the system does not support the check, all bits are 1, so the caller uses the
/// map as it would without a check.
#[allow(unsafe_code)]
fn resident_pages(map: &[u8]) -> u64 {
    if map.is_empty() {
        return u64::MAX;
    }

    let mut pages = [0u8; WINDOW_PAGES];
    let len = map.len().min(WINDOW_PAGES * page_size_bytes());
    // SAFETY: the range is within `map`, and `pages` has an element for each of its pages.
    let status = unsafe {
        libc::mincore(
            map.as_ptr().cast_mut().cast(),
            len,
            pages.as_mut_ptr().cast(),
        )
    };
    if status != 0 {
        return u64::MAX;
    }

    // `mincore` sets the lowest bit of the byte of each page that is in memory.
    let push_bit = |bitmap, page: &u8| bitmap << 1 | u64::from(page & 1);
    pages.iter().rev().fold(0, push_bit)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use memmap2::{Advice, Mmap};
    use ottla_base::platform::evict;

    use super::*;

    const FILE_PAGES: usize = 256;

    /// Returns a file that is not in the page cache, if the file system supports evicting it.
    fn cold_file() -> File {
        // The temporary directory may be in memory, and the source tree may be read-only.
        let on_disk = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR"));
        let mut file = on_disk.or_else(|_| tempfile::tempfile()).unwrap();
        file.write_all(&vec![7; FILE_PAGES * page_size_bytes()])
            .unwrap();
        evict(&file).unwrap();
        file
    }

    #[test]
    fn lookups_fail_instead_of_blocking() {
        let file = cold_file();
        let mut buffer = [0; 8192];
        let mut read = |blocking| read_exact_at(&file, &mut buffer, 500_000, blocking);

        if let Err(error) = read(Blocking::Forbidden) {
            assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
            read(Blocking::Allowed).unwrap();
        }

        read(Blocking::Forbidden).unwrap();
        assert_eq!(buffer, [7; 8192]);

        let end = file.metadata().unwrap().len();
        let beyond = read_exact_at(&file, &mut [0], end, Blocking::Forbidden);
        assert_eq!(beyond.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    #[allow(unsafe_code)]
    fn pages_are_resident_after_an_access() {
        let file = cold_file();
        // SAFETY: no other code has access to the file.
        let map = unsafe { Mmap::map(&file) }.unwrap();
        std::hint::black_box(map[700_000]);
        assert!(ResidentPages::default().probe(&map, 700_001));
        assert!(ResidentPages::default().probe(&map, 1 << 30));
    }

    #[test]
    #[allow(unsafe_code)]
    fn residency_is_tracked_per_page() {
        let file = cold_file();
        // SAFETY: no other code has access to the file.
        let map = unsafe { Mmap::map(&file) }.unwrap();
        map.advise(Advice::Random).unwrap();
        for page in [3, 4, 40, 63, 64] {
            std::hint::black_box(map[page * page_size_bytes()]);
        }

        let from = |page: usize| resident_pages(&map[page * page_size_bytes()..]);
        for page in 0..WINDOW_PAGES {
            assert_eq!(from(0) >> page & 1, from(page) & 1, "{page}");
        }
        assert!([3, 4, 40, 63].iter().all(|page| from(0) >> page & 1 == 1));
    }

    #[test]
    fn residency_follows_the_page_size_of_the_kernel() {
        let in_memory = [1, 63, 64, 130];
        for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
            let map = vec![0; FILE_PAGES * page_bytes];
            let mincore = |rest: &[u8]| {
                assert_eq!(rest.len() % page_bytes, 0, "not at the start of a page");
                let first = FILE_PAGES - rest.len() / page_bytes;
                (0..WINDOW_PAGES)
                    .filter(|bit| in_memory.contains(&(first + bit)))
                    .map(|bit| 1u64 << bit)
                    .sum()
            };

            let mut resident = ResidentPages::default();
            for page in 0..FILE_PAGES {
                for at in [page * page_bytes, (page + 1) * page_bytes - 1] {
                    let found = resident.probe_with(&map, at, page_bytes, mincore);
                    assert_eq!(found, in_memory.contains(&page), "{page_bytes} {at}");
                }
            }
        }
    }
}
