//! System calls that differ between Linux and macOS (decision 49).
//!
//! `linux` and `portable` have the same items. macOS uses `portable`, and so does Linux with the
//! feature of that name.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code))]
mod portable;

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
use nix::libc;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::statvfs::statvfs;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;
use socket2::{Domain, Socket};

/// `OPEN_MAX` of macOS, the number of open files that it guarantees.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Size and free space of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// Some network and FUSE file systems report 0.
    pub total_bytes: u64,
    /// Free space, without the blocks that are reserved for root.
    pub usable_bytes: u64,
    pub has_free_inodes: bool,
}

/// Returns the space of the file system that contains `path`. Blocks.
#[allow(
    clippy::useless_conversion,
    reason = "block counts have 32 bits on macOS"
)]
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let volume = statvfs(path)?;
    Ok(DiskSpace {
        total_bytes: u64::from(volume.blocks()).saturating_mul(volume.fragment_size()),
        usable_bytes: u64::from(volume.blocks_available()).saturating_mul(volume.fragment_size()),
        // File systems without a fixed number of inodes report a total of 0.
        has_free_inodes: volume.files() == 0 || volume.files_available() > 0,
    })
}

/// A free port of the loopback interface, for a node whose address must be known before it starts.
/// While the value exists, Linux selects the port for no other socket.
pub struct ReservedPort {
    /// Bound but not listening, so connections are refused unless the node listens. `None` on
    /// macOS, where two sockets cannot have the same address.
    _socket: Option<Socket>,
    pub address: SocketAddr,
}

impl ReservedPort {
    pub fn new() -> io::Result<Self> {
        let socket = tcp_socket(Domain::IPV4)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;

        // SO_REUSEADDR lets the node bind the same port. It is set after `bind`, because otherwise
        // two reservations could get the same port.
        socket.set_reuse_address(true)?;

        let local_address = socket.local_addr()?;
        let address = local_address
            .as_socket()
            .ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(Self {
            address,
            _socket: (!IS_PORTABLE).then_some(socket),
        })
    }
}

/// Raises the soft limit on open files as far as the system allows. Returns the hard limit.
pub fn raise_open_file_limit() -> io::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;

    // macOS reports no hard limit, but guarantees only OPEN_MAX. The hard limit of Linux is always
    // finite.
    let highest = if hard == libc::RLIM_INFINITY {
        MACOS_OPEN_MAX
    } else {
        hard
    };

    if soft < highest {
        setrlimit(Resource::RLIMIT_NOFILE, highest, hard)?;
    }
    Ok(hard)
}

/// Returns the effective user id of this process.
pub fn user_id() -> u32 {
    nix::unistd::geteuid().as_raw()
}

/// Returns whether this process ignores SIGHUP, as it does under `nohup`.
#[allow(unsafe_code)]
pub fn ignores_hangup() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only writes the current one. All zeros are a valid
    // `sigaction`.
    unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}

/// Syncs a file and removes it from the page cache, if the system supports that. For tests of cold
/// reads.
pub fn evict(file: &File) -> io::Result<()> {
    file.sync_all()?;
    #[cfg(target_os = "linux")]
    nix::fcntl::posix_fadvise(
        file,
        0,
        0,
        nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED,
    )?;
    Ok(())
}
