//! Calls on open files.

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

    fn read(fd: Fd, buffer: *mut u8, len: usize) -> isize where (fd >= FIRST_FD) {
        let buffer = slice::from_raw_parts_mut(buffer, len);
        read_text(fd, buffer).map_or_else(|| read_bytes(fd, None, buffer), Ok)
    }

    fn pread64(fd: Fd, buffer: *mut u8, len: usize, position: usize) -> isize {
        read_bytes(fd, Some(position), slice::from_raw_parts_mut(buffer, len))
    }

    fn preadv2(fd: Fd, parts: *const iovec, count: i32, position: usize, flags: i32) -> isize {
        if flags & libc::RWF_NOWAIT != 0 && !status(fd)?.is_cached {
            return Err(Errno::EAGAIN);
        }
        read_bytes(fd, Some(position), slice::from_raw_parts_mut((*parts).iov_base.cast(), (*parts).iov_len))
    }

    fn write(fd: Fd, bytes: *const u8, len: usize) -> isize where (fd >= FIRST_FD) {
        write_bytes(fd, None, slice::from_raw_parts(bytes, len))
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

    fn copy_file_range(from: Fd, position: *mut usize, to: Fd, to_position: *mut usize, len: usize, flags: u32) -> isize {
        copy(from, position.as_mut(), to, len)
    }

    fn lseek64(fd: Fd, offset: isize, whence: i32) -> isize {
        let len = status(fd)?.len;
        with(|kernel| {
            let file = kernel.file(fd)?;
            let start = [0, file.position, len].get(whence as usize).copied();
            file.position = start.and_then(|start| start.checked_add_signed(offset)).ok_or(Errno::EINVAL)?;
            Ok(file.position)
        })
    }

    fn ftruncate64(fd: Fd, len: usize) -> i32 {
        call(FileCall::Truncate, fd, |kernel, file| kernel.set_len(file, len))
    }

    fn fallocate(fd: Fd, mode: i32, position: usize, len: usize) -> i32 {
        if mode != 0 {
            return Err(Errno::EOPNOTSUPP);
        }
        call(FileCall::Write, fd, |kernel, file| kernel.allocate(file, position + len))
    }

    fn fsync(fd: Fd) -> i32 {
        call(FileCall::Sync, fd, Kernel::sync)
    }

    fn fdatasync(fd: Fd) -> i32 {
        call(FileCall::Sync, fd, Kernel::sync)
    }

    fn syncfs(fd: Fd) -> i32 {
        call(FileCall::Sync, fd, Kernel::sync_volume)
    }

    fn futimens(fd: Fd, times: *const [timespec; 2]) -> i32 {
        call(FileCall::Write, fd, |kernel, file| kernel.set_modified(file, duration(&(*times)[1])))
    }

    fn fchmod(fd: Fd, mode: u32) -> i32 {
        Ok(())
    }

    fn posix_fadvise(fd: Fd, position: usize, len: usize, advice: i32) -> i32 {
        Ok(())
    }

    fn mmap64(address: *mut c_void, len: usize, protection: i32, flags: i32, fd: Fd, position: usize) -> *mut c_void where (fd >= FIRST_FD) {
        if position != 0 || protection != libc::PROT_READ {
            return Err(Errno::ENOTSUP);
        }
        with(|kernel| kernel.map(fd, len))
    }

    fn munmap(address: usize, len: usize) -> i32 where (with(|kernel| kernel.mapped_file(address).is_some())) {
        with(|kernel| kernel.unmap(address))
    }

    /// Maps are always resident, because page faults are not simulated.
    fn mincore(address: usize, len: usize, pages: *mut u8) -> i32 {
        pages.write_bytes(1, len.div_ceil(libc::sysconf(libc::_SC_PAGESIZE) as usize));
        Ok(())
    }
}

fn call<T>(
    kind: FileCall,
    fd: Fd,
    action: impl FnOnce(&mut Kernel, &Location<'_>) -> Result<T>,
) -> Result<T> {
    let file = with(|kernel| kernel.locate(fd, ""))?;
    file_call(kind, &file, |kernel| action(kernel, &file))
}

fn status(fd: Fd) -> Result<Status> {
    with(|kernel| kernel.locate(fd, "").and_then(|file| kernel.status(&file)))
}

fn read_text(fd: Fd, buffer: &mut [u8]) -> Option<usize> {
    with(|kernel| match kernel.object(fd) {
        Ok(Object::Text(rest)) => std::io::Read::read(rest, buffer).ok(),
        _ => None,
    })
}

fn read_bytes(fd: Fd, position: Option<usize>, buffer: &mut [u8]) -> Result<usize> {
    if status(fd)?.is_cached {
        preempt();
        return with(|kernel| kernel.read(fd, position, buffer));
    }
    call(FileCall::Read, fd, |kernel, _| {
        kernel.read(fd, position, buffer)
    })
}

pub(super) fn write_bytes(fd: Fd, position: Option<usize>, bytes: &[u8]) -> Result<usize> {
    if with(|kernel| kernel.file(fd).is_ok()) {
        return call(FileCall::Write, fd, |kernel, _| {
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

fn copy(from: Fd, position: Option<&mut usize>, to: Fd, len: usize) -> Result<usize> {
    let current = with(|kernel| kernel.file(from).map(|file| file.position))?;
    let mut buffer = vec![0; len.min(COPY_BYTES_MAX)];
    let read = read_bytes(
        from,
        Some(position.as_deref().copied().unwrap_or(current)),
        &mut buffer,
    )?;
    let written = write_bytes(to, None, &buffer[..read])?;
    match position {
        Some(position) => *position += written,
        None => with(|kernel| kernel.file(from).map(|file| file.position += written))?,
    }
    Ok(written)
}
