//! Calls with paths, and listings of directories.
//!
//! `replace!` defines functions that take the place of those of the C library. Simulated threads
//! run the body if the optional `where` condition holds; all other calls go to the original. An
//! `Err` sets `errno`.
//!
//! `with` calls the simulated kernel at once. `file_call` adds the delays, errors and crashes of a
//! disk, and `preempt` sometimes lets another thread run. A volume is a simulated file system. An
//! empty path stands for the file of the descriptor itself.

use std::ffi::c_char;
use std::mem::zeroed;
use std::time::Duration;

use nix::libc::{self, AT_FDCWD, dirent64, statx_timestamp};

use super::text;
use crate::kernel::{
    Fd, FileCall, Location, Object, Result, Status, VOLUME_CAPACITY_BYTES, file_call, preempt, with,
};

/// The unit of `st_blocks`, which also serves as the block size of `statvfs`.
const BLOCK_BYTES: usize = 512;
/// Maximum length of a name in `dirent64`, without its null byte.
const NAME_BYTES_MAX: usize = 255;

/// Replaces the opaque `DIR`.
struct Listing {
    fd: Fd,
    /// The names that were not read yet, and whether each is a directory.
    remaining: Vec<(String, bool)>,
    /// The entry to which the last result of `readdir64` points.
    current: dirent64,
}

replace! {
    fn open64(path: *const c_char, flags: i32, mode: u32) -> Fd {
        open(AT_FDCWD, text(path), flags)
    }

    fn openat64(directory: Fd, path: *const c_char, flags: i32, mode: u32) -> Fd {
        open(directory, text(path), flags)
    }

    /// The standard library passes a null path to test whether the call exists.
    fn statx(
        directory: Fd,
        path: *const c_char,
        flags: i32,
        mask: u32,
        result: *mut libc::statx,
    ) -> i32
    where (!path.is_null())
    {
        let status = status(directory, text(path))?;
        result.write(zeroed());
        encode_status(&status, &mut *result);
        Ok(())
    }

    fn statvfs(path: *const c_char, result: *mut libc::statvfs) -> i32 {
        let volume = status(AT_FDCWD, text(path))?.volume;
        let free_bytes = with(|kernel| kernel.volumes[volume].free_bytes());

        result.write(zeroed());
        let result = &mut *result;
        result.f_fsid = volume as u64;
        result.f_frsize = BLOCK_BYTES as u64;
        result.f_bavail = (free_bytes / BLOCK_BYTES) as u64;
        result.f_blocks = (VOLUME_CAPACITY_BYTES / BLOCK_BYTES) as u64;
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

    /// There are no symbolic links, so an existing path is returned as it is.
    fn realpath(path: *const c_char, buffer: *mut c_char) -> *mut c_char {
        status(AT_FDCWD, text(path))?;
        Ok(libc::strdup(path))
    }

    fn mkdir(path: *const c_char, mode: u32) -> i32 {
        let new = locate(AT_FDCWD, text(path))?;
        let is_directory = true;
        file_call(FileCall::Create, &new, |kernel| kernel.create(&new, is_directory).map(drop))
    }

    fn rename(from: *const c_char, to: *const c_char) -> i32 {
        let from = locate(AT_FDCWD, text(from))?;
        let to = locate(AT_FDCWD, text(to))?;
        file_call(FileCall::Rename, &to, |kernel| kernel.rename(&from, &to))
    }

    fn linkat(
        from_directory: Fd,
        from: *const c_char,
        to_directory: Fd,
        to: *const c_char,
        flags: i32,
    ) -> i32 {
        let from = locate(from_directory, text(from))?;
        let to = locate(to_directory, text(to))?;
        file_call(FileCall::Create, &to, |kernel| kernel.link(&from, &to))
    }

    fn unlink(path: *const c_char) -> i32 {
        remove(AT_FDCWD, text(path), 0)
    }

    fn rmdir(path: *const c_char) -> i32 {
        remove(AT_FDCWD, text(path), libc::AT_REMOVEDIR)
    }

    fn unlinkat(directory: Fd, path: *const c_char, flags: i32) -> i32 {
        remove(directory, text(path), flags)
    }

    fn opendir(path: *const c_char) -> *mut Listing {
        let fd = open(AT_FDCWD, text(path), libc::O_DIRECTORY)?;
        Ok(fdopendir(fd))
    }

    fn fdopendir(fd: Fd) -> *mut Listing {
        let remaining = with(|kernel| kernel.list(fd))?;
        let listing = Listing { fd, remaining, current: zeroed() };
        Ok(Box::into_raw(Box::new(listing)))
    }

    fn readdir64(listing: *mut Listing) -> *mut dirent64 {
        let Listing { remaining, current, .. } = &mut *listing;
        let Some((name, is_directory)) = remaining.pop() else {
            return Ok(std::ptr::null_mut());
        };

        current.d_type = if is_directory { libc::DT_DIR } else { libc::DT_REG };
        current.d_name.fill(0);
        for (target, byte) in current.d_name[..NAME_BYTES_MAX].iter_mut().zip(name.bytes()) {
            *target = byte as c_char;
        }
        Ok(&raw mut *current)
    }

    fn dirfd(listing: *mut Listing) -> Fd {
        Ok((*listing).fd)
    }

    fn closedir(listing: *mut Listing) -> i32 {
        with(|kernel| kernel.close(Box::from_raw(listing).fd))
    }
}

fn encode_status(status: &Status, result: &mut libc::statx) {
    let mode = if status.is_directory {
        libc::S_IFDIR | 0o755
    } else {
        libc::S_IFREG | 0o644
    };
    result.stx_mask = libc::STATX_BASIC_STATS | libc::STATX_BTIME;
    result.stx_mode = mode as u16;
    result.stx_dev_minor = status.volume as u32;
    result.stx_ino = status.inode;
    result.stx_nlink = status.links as u32;
    result.stx_size = status.len as u64;
    result.stx_blocks = status.written_bytes.div_ceil(BLOCK_BYTES) as u64;

    encode_time(status.modified, &mut result.stx_mtime);
    encode_time(status.modified, &mut result.stx_ctime);
    encode_time(status.created, &mut result.stx_btime);
}

fn encode_time(time: Duration, result: &mut statx_timestamp) {
    result.tv_sec = time.as_secs().cast_signed();
    result.tv_nsec = time.subsec_nanos();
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
    // The boot id never changes. A node still notices a power loss, because the mount ids of its
    // volumes change.
    if path == "/proc/sys/kernel/random/boot_id" {
        return with(|kernel| kernel.add_descriptor(Object::Text(b"simulated\n")));
    }

    let location = locate(directory, path)?;
    let may_change_disk = flags & (libc::O_CREAT | libc::O_TRUNC) != 0;
    if may_change_disk {
        file_call(FileCall::Create, &location, |kernel| {
            kernel.open(&location, flags)
        })
    } else {
        preempt();
        with(|kernel| kernel.open(&location, flags))
    }
}

/// Removes a file, or with `AT_REMOVEDIR` in `flags` a directory.
fn remove(directory: Fd, path: &str, flags: i32) -> Result<()> {
    let is_directory = flags & libc::AT_REMOVEDIR != 0;
    let location = locate(directory, path)?;
    file_call(FileCall::Remove, &location, |kernel| {
        kernel.remove(&location, is_directory)
    })
}
