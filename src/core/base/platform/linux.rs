//! System calls that exist only on Linux.

use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::libc;
use nix::sys::sendfile::sendfile64;
use nix::sys::socket::MsgFlags;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, FsType, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, fstatfs};
use socket2::{Domain, Protocol, Socket, Type};

/// Whether the portable replacements of this module are selected.
pub const IS_PORTABLE: bool = false;
/// Flags for every `send` to a non-blocking socket.
pub const SEND_FLAGS: MsgFlags = MsgFlags::MSG_NOSIGNAL.union(MsgFlags::MSG_DONTWAIT);
/// Flag of `send` that delays a partial packet, because more data follows.
pub const SEND_MORE: MsgFlags = MsgFlags::from_bits_retain(libc::MSG_MORE);
/// Flag of `open` for reads that bypass the page cache.
pub const OPEN_DIRECT: i32 = libc::O_DIRECT;

/// nix does not define this type for musl.
const XFS_SUPER_MAGIC: FsType = FsType(0x5846_5342);
/// File systems that cannot return to a snapshot while they are mounted. ZFS and Btrfs can, and
/// keep their mount id and inodes.
const WITHOUT_ROLLBACK: [FsType; 4] = [
    EXT4_SUPER_MAGIC,
    XFS_SUPER_MAGIC,
    TMPFS_MAGIC,
    OVERLAYFS_SUPER_MAGIC,
];

/// Returns the number of the core on which this thread runs. It needs no system call.
#[inline]
#[allow(unsafe_code)]
pub fn current_core() -> usize {
    // SAFETY: the function has no arguments and no preconditions.
    usize::try_from(unsafe { libc::sched_getcpu() }).unwrap_or(0)
}

/// Creates a non-blocking TCP socket.
pub fn tcp_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM.nonblocking(), Some(Protocol::TCP))
}

/// Writes up to `len` bytes of `file` to `target`, and returns their number. It is 0 at the end of
/// the file.
#[inline]
pub fn send_file(target: impl AsFd, file: &File, position: u64, len: usize) -> io::Result<usize> {
    let mut position = offset(position)?;
    Ok(sendfile64(target, file, Some(&mut position), len)?)
}

/// Reads the data at `position` that is already in the page cache. Returns `WouldBlock` if none of
/// it is cached.
pub fn read_now(file: &File, buffer: &mut [u8], position: u64) -> io::Result<usize> {
    preadv2(file, buffer, position)
}

/// Like [`read_now`], for uninitialized memory. The returned number of bytes is initialized.
pub fn read_now_uninit(
    file: &File,
    buffer: &mut [MaybeUninit<u8>],
    position: u64,
) -> io::Result<usize> {
    preadv2(file, buffer, position)
}

/// A type of one byte for which every value is valid.
trait Byte {}

impl Byte for u8 {}
impl Byte for MaybeUninit<u8> {}

/// Reads with `RWF_NOWAIT`, which fails instead of waiting for the disk.
#[allow(unsafe_code)]
fn preadv2(file: &File, buffer: &mut [impl Byte], position: u64) -> io::Result<usize> {
    let vector = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: size_of_val(buffer),
    };

    // SAFETY: `vector` describes `buffer`, which is borrowed mutably and may hold any bytes. The
    // file stays open until this function returns.
    let read = unsafe {
        libc::preadv2(
            file.as_raw_fd(),
            &raw const vector,
            1,
            offset(position)?,
            libc::RWF_NOWAIT,
        )
    };
    let read = usize::try_from(read).map_err(|_| io::Error::last_os_error())?;

    // Linux 5.9 and 5.10 can return 0 before the end of the file, in place of EAGAIN (readv(2)).
    if read == 0 && !buffer.is_empty() && position < file.metadata()?.len() {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    Ok(read)
}

/// Extends a file to at least `len` bytes that occupy disk space.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    // Allocate from the start of the file, so that a concurrent truncation leaves no hole.
    Ok(fallocate(file, FallocateFlags::empty(), 0, offset(len)?)?)
}

/// Preallocates disk space without changing the length of the file. Failures are ignored.
pub fn preallocate(file: &File, len: u64) {
    if let Ok(len) = offset(len) {
        let _ = fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, len);
    }
}

/// Syncs the file system that contains `dir`.
pub fn sync_file_system(dir: &File) -> io::Result<()> {
    Ok(nix::unistd::syncfs(dir)?)
}

/// Returns an id for the current page cache of the file system that contains `file`. Blocks.
///
/// Writes that were not synced can be lost when the machine reboots or the file system is mounted
/// again. The id changes in both cases, so an unchanged id shows that such writes have survived.
/// Returns `None` if the kernel or the type of file system cannot give this guarantee.
pub fn page_cache_id(file: &File) -> Option<String> {
    let file_system = fstatfs(file).ok()?.filesystem_type();
    if !WITHOUT_ROLLBACK.contains(&file_system) {
        return None;
    }

    let device = file.metadata().ok()?.dev();
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let mount = match superblock_id(device) {
        Some(id) => format!("superblock-{id}"),
        None => format!("mount-{}", unique_mount_id(file)?),
    };
    Some(format!("{}/{device}/{mount}", boot_id.trim()))
}

/// Returns a number that changes each time the ext4 or XFS file system on `device` is mounted.
///
/// Both drivers create a directory in sysfs when they mount a device, and the inode numbers of
/// sysfs increase until the next boot. The result is the inode number of that directory. Unlike a
/// mount id, it is the same in every container.
fn superblock_id(device: u64) -> Option<u64> {
    let link = format!(
        "/sys/dev/block/{}:{}",
        libc::major(device),
        libc::minor(device)
    );
    let device_dir = fs::canonicalize(link).ok()?;
    let name = device_dir.file_name()?;

    let dirs = ["/sys/fs/ext4", "/sys/fs/xfs"].map(|driver| Path::new(driver).join(name));
    dirs.iter().find_map(|dir| Some(dir.metadata().ok()?.ino()))
}

/// Returns the mount id of Linux 6.8 and later. Earlier kernels reuse their ids.
#[allow(unsafe_code)]
fn unique_mount_id(file: &File) -> Option<u64> {
    let mut status = MaybeUninit::<libc::statx>::zeroed();
    let fd = libc::c_long::from(file.as_raw_fd());
    let flags = libc::c_long::from(libc::AT_EMPTY_PATH);
    let mask = libc::c_ulong::from(libc::STATX_MNT_ID_UNIQUE);

    // SAFETY: the path is a C string, and the call writes at most one `statx`, for which all zeros
    // are valid. glibc 2.26 has no function for this call. If it fails, the mask stays empty.
    let status = unsafe {
        libc::syscall(
            libc::SYS_statx,
            fd,
            c"".as_ptr(),
            flags,
            mask,
            status.as_mut_ptr(),
        );
        status.assume_init()
    };

    let has_unique_id = status.stx_mask & libc::STATX_MNT_ID_UNIQUE != 0;
    has_unique_id.then_some(status.stx_mnt_id)
}

/// Advises the kernel that the data read through this descriptor is not needed again. Failures are
/// ignored.
pub fn advise_no_reuse(file: &File) {
    // `POSIX_FADV_DONTNEED` would also evict the pages that other readers use.
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_NOREUSE);
}

/// Converts a position or a length to the signed file offset of system calls.
#[inline]
fn offset(bytes: u64) -> io::Result<i64> {
    i64::try_from(bytes).map_err(io::Error::other)
}
