//! Calls with paths, and listings of directories.

use std::ffi::c_char;
use std::mem::zeroed;

use nix::libc::{self, AT_FDCWD, dirent64};

use super::text;
use crate::kernel::{Fd, FileCall, Location, Object, Result, Status, file_call, preempt, with};

/// The unit of `st_blocks`, which also serves as the block size of `statvfs`.
const BLOCK_BYTES: usize = 512;

/// Replaces the opaque `DIR`.
struct Listing {
    fd: Fd,
    remaining: Vec<(String, bool)>,
    current: dirent64,
}

replace! {
    fn open64(path: *const c_char, flags: i32, mode: u32) -> Fd {
        open(AT_FDCWD, text(path), flags)
    }

    fn openat64(directory: Fd, path: *const c_char, flags: i32, mode: u32) -> Fd {
        open(directory, text(path), flags)
    }

    fn statx(directory: Fd, path: *const c_char, flags: i32, mask: u32, result: *mut libc::statx) -> i32 where (!path.is_null()) {
        let status = status(directory, text(path))?;
        result.write(zeroed());
        let result = &mut *result;
        result.stx_mask = libc::STATX_BASIC_STATS | libc::STATX_BTIME;
        result.stx_mode = if status.is_directory { libc::S_IFDIR | 0o755 } else { libc::S_IFREG | 0o644 } as u16;
        (result.stx_dev_minor, result.stx_ino, result.stx_nlink) = (status.volume as u32, status.inode, status.links as u32);
        (result.stx_size, result.stx_blocks) = (status.len as u64, status.written_bytes.div_ceil(BLOCK_BYTES) as u64);
        for (field, time) in [(&mut result.stx_mtime, status.modified), (&mut result.stx_ctime, status.modified), (&mut result.stx_btime, status.created)] {
            (field.tv_sec, field.tv_nsec) = (time.as_secs().cast_signed(), time.subsec_nanos());
        }
        Ok(())
    }

    fn statvfs(path: *const c_char, result: *mut libc::statvfs) -> i32 {
        let volume = status(AT_FDCWD, text(path))?.volume;
        let (free_bytes, total_bytes) = with(|kernel| kernel.volumes[volume].free_and_total_bytes());
        result.write(zeroed());
        let result = &mut *result;
        (result.f_fsid, result.f_frsize) = (volume as u64, BLOCK_BYTES as u64);
        (result.f_bavail, result.f_blocks) = ((free_bytes / BLOCK_BYTES) as u64, (total_bytes / BLOCK_BYTES) as u64);
        Ok(())
    }

    fn fstatfs64(fd: Fd, result: *mut libc::statfs64) -> i32 {
        result.write(zeroed());
        (*result).f_type = libc::EXT4_SUPER_MAGIC;
        status(fd, "").map(drop)
    }

    fn access(path: *const c_char, mode: i32) -> i32 {
        status(AT_FDCWD, text(path)).map(drop)
    }

    fn realpath(path: *const c_char, buffer: *mut c_char) -> *mut c_char {
        status(AT_FDCWD, text(path)).map(|_| libc::strdup(path))
    }

    fn mkdir(path: *const c_char, mode: u32) -> i32 {
        let new = locate(AT_FDCWD, text(path))?;
        file_call(FileCall::Create, &new, |kernel| kernel.create(&new, true).map(drop))
    }

    fn rename(from: *const c_char, to: *const c_char) -> i32 {
        let (from, to) = (locate(AT_FDCWD, text(from))?, locate(AT_FDCWD, text(to))?);
        file_call(FileCall::Rename, &to, |kernel| kernel.rename(&from, &to))
    }

    fn linkat(from_directory: Fd, from: *const c_char, to_directory: Fd, to: *const c_char, flags: i32) -> i32 {
        let (from, to) = (locate(from_directory, text(from))?, locate(to_directory, text(to))?);
        file_call(FileCall::Create, &to, |kernel| kernel.link(&from, &to))
    }

    fn unlink(path: *const c_char) -> i32 {
        remove(AT_FDCWD, text(path), false)
    }

    fn rmdir(path: *const c_char) -> i32 {
        remove(AT_FDCWD, text(path), true)
    }

    fn unlinkat(directory: Fd, path: *const c_char, flags: i32) -> i32 {
        remove(directory, text(path), flags & libc::AT_REMOVEDIR != 0)
    }

    fn opendir(path: *const c_char) -> *mut Listing {
        open(AT_FDCWD, text(path), libc::O_DIRECTORY).map(|fd| fdopendir(fd))
    }

    fn fdopendir(fd: Fd) -> *mut Listing {
        let remaining = with(|kernel| kernel.list(fd))?;
        Ok(Box::into_raw(Box::new(Listing { fd, remaining, current: zeroed() })))
    }

    fn readdir64(listing: *mut Listing) -> *mut dirent64 {
        let Listing { remaining, current, .. } = &mut *listing;
        let Some((name, is_directory)) = remaining.pop() else { return Ok(std::ptr::null_mut()) };
        current.d_type = if is_directory { libc::DT_DIR } else { libc::DT_REG };
        current.d_name.fill(0);
        current.d_name[..255].iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte as c_char);
        Ok(&raw mut *current)
    }

    fn dirfd(listing: *mut Listing) -> Fd {
        Ok((*listing).fd)
    }

    fn closedir(listing: *mut Listing) -> i32 {
        with(|kernel| kernel.close(Box::from_raw(listing).fd))
    }
}

/// Serves `statx` as a raw system call, with which a node reads only the mount id.
pub(super) fn read_mount_id(fd: Fd, result: &mut libc::statx) -> Result<usize> {
    let volume = status(fd, "")?.volume;
    result.stx_mask = libc::STATX_MNT_ID_UNIQUE;
    result.stx_mnt_id = with(|kernel| kernel.volumes[volume].mount_id);
    Ok(0)
}

fn locate(directory: Fd, path: &str) -> Result<Location<'_>> {
    with(|kernel| kernel.locate(directory, path))
}

fn status(directory: Fd, path: &str) -> Result<Status> {
    let location = locate(directory, path)?;
    preempt();
    with(|kernel| kernel.status(&location))
}

fn open(directory: Fd, path: &str, flags: i32) -> Result<Fd> {
    if path == "/dev/null" {
        return with(|kernel| kernel.add_descriptor(Object::Null));
    }
    // The mount ids of the volumes show a power loss.
    if path == "/proc/sys/kernel/random/boot_id" {
        return with(|kernel| kernel.add_descriptor(Object::Text(b"simulated\n")));
    }
    let location = locate(directory, path)?;
    if flags & (libc::O_CREAT | libc::O_TRUNC) != 0 {
        return file_call(FileCall::Create, &location, |kernel| {
            kernel.open(&location, flags)
        });
    }
    preempt();
    with(|kernel| kernel.open(&location, flags))
}

fn remove(directory: Fd, path: &str, is_directory: bool) -> Result<()> {
    let location = locate(directory, path)?;
    file_call(FileCall::Remove, &location, |kernel| {
        kernel.remove(&location, is_directory)
    })
}
