//! Calls on open files.
//!
//! `replace!` defines functions that take the place of those of the C library for simulated
//! threads. An `Err` sets `errno`. Simulated descriptors start at `FIRST_FD`. A function with a
//! `where` condition on it passes real descriptors, such as that of stdout, to the original.
//!
//! `with` calls the simulated kernel at once. `file_call` adds the delays, errors and crashes of a
//! disk, and `preempt` sometimes lets another thread run. A volume is a simulated file system.
//! Permissions and advice for the page cache are not simulated, so these calls only succeed.

use std::ffi::c_void;
use std::slice;

use nix::errno::Errno;
use nix::libc::{self, flock, iovec, timespec};

use super::{duration, gather};
use crate::kernel::{
    FIRST_FD, Fd, FileCall, Kernel, Location, Object, Result, Status, file_call, preempt, with,
};

/// Maximum size of one `sendfile` or `copy_file_range`.
const COPY_BYTES_MAX: usize = 64 << 10;

replace! {
    fn close(fd: Fd) -> i32 where (fd >= FIRST_FD) {
        with(|kernel| kernel.close(fd))
    }

    /// Locks are always free, because a volume has only one process.
    fn fcntl(fd: Fd, command: i32, argument: *mut flock) -> i32 where (fd >= FIRST_FD) {
        match command {
            libc::F_DUPFD_CLOEXEC => with(|kernel| kernel.duplicate(fd)),
            libc::F_GETFL => Ok(libc::O_NONBLOCK),
            libc::F_GETFD | libc::F_SETFL | libc::F_SETLK => Ok(0),
            libc::F_GETLK => {
                (*argument).l_type = libc::F_UNLCK as i16;
                Ok(0)
            }
            _ => Err(Errno::EINVAL),
        }
    }

    fn read(fd: Fd, buffer: *mut c_void, len: usize) -> isize where (fd >= FIRST_FD) {
        let buffer = slice::from_raw_parts_mut(buffer.cast(), len);
        match read_text(fd, buffer) {
            Some(len) => Ok(len),
            None => read_bytes(fd, None, buffer),
        }
    }

    fn pread64(fd: Fd, buffer: *mut u8, len: usize, position: usize) -> isize {
        read_bytes(fd, Some(position), slice::from_raw_parts_mut(buffer, len))
    }

    /// Fills only the first buffer, which counts as a short read.
    fn preadv2(fd: Fd, parts: *const iovec, count: i32, position: usize, flags: i32) -> isize {
        if flags & libc::RWF_NOWAIT != 0 && !status(fd)?.is_cached {
            return Err(Errno::EAGAIN);
        }

        let buffer = slice::from_raw_parts_mut((*parts).iov_base.cast(), (*parts).iov_len);
        read_bytes(fd, Some(position), buffer)
    }

    fn write(fd: Fd, bytes: *const c_void, len: usize) -> isize where (fd >= FIRST_FD) {
        write_bytes(fd, None, slice::from_raw_parts(bytes.cast(), len))
    }

    fn writev(fd: Fd, parts: *const iovec, count: i32) -> isize where (fd >= FIRST_FD) {
        write_bytes(fd, None, &gather(parts, count as usize))
    }

    fn pwritev(fd: Fd, parts: *const iovec, count: i32, position: usize) -> isize {
        write_bytes(fd, Some(position), &gather(parts, count as usize))
    }

    fn sendfile64(to: Fd, from: Fd, position: *mut usize, len: usize) -> isize {
        copy(from, position.as_mut(), to, len)
    }

    fn copy_file_range(
        from: Fd,
        position: *mut usize,
        to: Fd,
        to_position: *mut usize,
        len: usize,
        flags: u32,
    ) -> isize {
        copy(from, position.as_mut(), to, len)
    }

    fn lseek64(fd: Fd, offset: isize, whence: i32) -> isize {
        let len = status(fd)?.len;
        with(|kernel| {
            let file = kernel.file(fd)?;
            let start = match whence {
                libc::SEEK_SET => 0,
                libc::SEEK_CUR => file.position,
                libc::SEEK_END => len,
                _ => return Err(Errno::EINVAL),
            };
            file.position = start.checked_add_signed(offset).ok_or(Errno::EINVAL)?;
            Ok(file.position)
        })
    }

    fn ftruncate64(fd: Fd, len: usize) -> i32 {
        disk_call(FileCall::Truncate, fd, |kernel, file| kernel.set_len(file, len))
    }

    fn fallocate(fd: Fd, mode: i32, position: usize, len: usize) -> i32 {
        if mode != 0 {
            return Err(Errno::EOPNOTSUPP);
        }
        disk_call(FileCall::Write, fd, |kernel, file| kernel.allocate(file, position + len))
    }

    fn fsync(fd: Fd) -> i32 {
        disk_call(FileCall::Sync, fd, Kernel::sync)
    }

    fn fdatasync(fd: Fd) -> i32 {
        disk_call(FileCall::Sync, fd, Kernel::sync)
    }

    fn syncfs(fd: Fd) -> i32 {
        disk_call(FileCall::Sync, fd, Kernel::sync_volume)
    }

    fn futimens(fd: Fd, times: *const [timespec; 2]) -> i32 {
        disk_call(FileCall::Write, fd, |kernel, file| {
            let [_accessed, modified] = &*times;
            kernel.set_modified(file, duration(modified))
        })
    }

    fn fchmod(fd: Fd, mode: u32) -> i32 {
        Ok(())
    }

    fn posix_fadvise(fd: Fd, position: usize, len: usize, advice: i32) -> i32 {
        Ok(())
    }

    fn mmap64(
        address: *mut c_void,
        len: usize,
        protection: i32,
        flags: i32,
        fd: Fd,
        position: usize,
    ) -> *mut c_void
    where (fd >= FIRST_FD)
    {
        if position != 0 || protection != libc::PROT_READ {
            return Err(Errno::ENOTSUP);
        }
        with(|kernel| kernel.map(fd, len))
    }

    fn munmap(address: usize, len: usize) -> i32
    where (with(|kernel| kernel.mapped_file(address).is_some()))
    {
        with(|kernel| kernel.unmap(address))
    }

    /// Maps are always resident, because page faults are not simulated.
    fn mincore(address: usize, len: usize, pages: *mut u8) -> i32 {
        let page_bytes = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        pages.write_bytes(1, len.div_ceil(page_bytes));
        Ok(())
    }
}

/// Runs `action` on the file of a descriptor, with the delays and faults of a [`file_call`].
fn disk_call<T>(
    kind: FileCall,
    fd: Fd,
    action: impl FnOnce(&mut Kernel, &Location<'_>) -> Result<T>,
) -> Result<T> {
    // The empty path stands for the file of the descriptor itself.
    let file = with(|kernel| kernel.locate(fd, ""))?;
    file_call(kind, &file, |kernel| action(kernel, &file))
}

fn status(fd: Fd) -> Result<Status> {
    with(|kernel| {
        let file = kernel.locate(fd, "")?;
        kernel.status(&file)
    })
}

/// Reads from a file in `/proc`. Returns `None` for any other descriptor.
fn read_text(fd: Fd, buffer: &mut [u8]) -> Option<usize> {
    with(|kernel| match kernel.object(fd) {
        Ok(Object::Text(rest)) => std::io::Read::read(rest, buffer).ok(),
        _ => None,
    })
}

/// Reads from a file. Only a file that is not in the page cache needs the disk.
fn read_bytes(fd: Fd, position: Option<usize>, buffer: &mut [u8]) -> Result<usize> {
    if status(fd)?.is_cached {
        preempt();
        with(|kernel| kernel.read(fd, position, buffer))
    } else {
        disk_call(FileCall::Read, fd, |kernel, _| {
            kernel.read(fd, position, buffer)
        })
    }
}

/// Writes to a file, a socket, an eventfd or `/dev/null`.
pub(super) fn write_bytes(fd: Fd, position: Option<usize>, bytes: &[u8]) -> Result<usize> {
    let is_file = with(|kernel| kernel.file(fd).is_ok());
    if is_file {
        return disk_call(FileCall::Write, fd, |kernel, _| {
            kernel.write(fd, position, bytes)
        });
    }

    let written = with(|kernel| match kernel.object(fd)? {
        Object::Null => Ok(bytes.len()),
        Object::Event(is_set) => {
            *is_set = true;
            kernel.notify(fd);
            Ok(bytes.len())
        }
        _ => kernel.send(fd, bytes),
    });
    preempt();
    written
}

/// Copies from a file at `position`, or else at the position of its descriptor, and advances that
/// position.
fn copy(from: Fd, position: Option<&mut usize>, to: Fd, len: usize) -> Result<usize> {
    let descriptor_position = with(|kernel| kernel.file(from).map(|file| file.position))?;
    let start = position.as_deref().copied().unwrap_or(descriptor_position);

    let mut buffer = vec![0; len.min(COPY_BYTES_MAX)];
    let read = read_bytes(from, Some(start), &mut buffer)?;
    let written = write_bytes(to, None, &buffer[..read])?;

    match position {
        Some(position) => *position += written,
        None => with(|kernel| kernel.file(from).map(|file| file.position += written))?,
    }
    Ok(written)
}
