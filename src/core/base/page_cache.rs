//! Non-blocking file reads from the page cache (`RWF_NOWAIT`).

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;

use nix::libc;

/// Reads the data at `position` that is already in the page cache. Returns `WouldBlock` if none of it is cached.
pub fn read_now(file: &File, buffer: &mut [u8], position: u64) -> io::Result<usize> {
    preadv2(file, buffer.as_mut_ptr(), buffer.len(), position)
}

/// Like [`read_now`], for uninitialized memory. The returned number of bytes is initialized.
pub fn read_now_uninit(file: &File, buffer: &mut [MaybeUninit<u8>], position: u64) -> io::Result<usize> {
    preadv2(file, buffer.as_mut_ptr().cast(), buffer.len(), position)
}

/// `to` must point to `len` bytes that the caller has borrowed mutably.
#[allow(unsafe_code)]
fn preadv2(file: &File, to: *mut u8, len: usize, position: u64) -> io::Result<usize> {
    let position = libc::off_t::try_from(position).map_err(io::Error::other)?;
    let vector = libc::iovec {
        iov_base: to.cast(),
        iov_len: len,
    };
    // SAFETY: `vector` describes memory that only the caller can access until this function returns, and the file stays
    // open for that time.
    let read = unsafe { libc::preadv2(file.as_raw_fd(), &raw const vector, 1, position, libc::RWF_NOWAIT) };
    usize::try_from(read).map_err(|_| io::Error::last_os_error())
}
