//! Replacements for the Linux system calls of `linux.rs` that need only POSIX, for macOS. Hints and
//! optimizations that POSIX lacks do nothing here.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use nix::sys::socket::MsgFlags;
use socket2::{Domain, Protocol, Socket, Type};

pub const IS_PORTABLE: bool = true;
/// Rust programs ignore SIGPIPE, so `MSG_NOSIGNAL` is not required.
pub const SEND_FLAGS: MsgFlags = MsgFlags::empty();
/// POSIX has no flag that delays a partial packet until more data follows.
pub const SEND_MORE: MsgFlags = MsgFlags::empty();
/// POSIX has no flag of `open` that bypasses the page cache.
pub const OPEN_DIRECT: i32 = 0;

/// Limits the bytes that [`send_file`] reads again if the socket is full.
const COPY_BYTES_MAX: usize = 128 << 10;

/// POSIX cannot report the core of a thread, so all threads share the per-core state of core 0.
pub fn current_core() -> usize {
    0
}

pub fn tcp_socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Replaces `sendfile` by a copy through a buffer. Returns the number of bytes written, which is 0
/// at the end of the file.
pub fn send_file(target: impl AsFd, file: &File, position: u64, len: usize) -> io::Result<usize> {
    let mut buffer = vec![0; len.min(COPY_BYTES_MAX)];
    match file.read_at(&mut buffer, position)? {
        0 => Ok(0),
        read => Ok(nix::unistd::write(target, &buffer[..read])?),
    }
}

/// Reads at `position`. Unlike on Linux, it blocks if the data is not in the page cache.
pub fn read_now(file: &File, buffer: &mut [u8], position: u64) -> io::Result<usize> {
    file.read_at(buffer, position)
}

pub fn read_now_uninit(
    file: &File,
    buffer: &mut [MaybeUninit<u8>],
    position: u64,
) -> io::Result<usize> {
    let initialized = buffer.write_copy_of_slice(&vec![0; buffer.len()]);
    read_now(file, initialized, position)
}

/// Extends a file to at least `len` bytes that occupy disk space, by appending zeros.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    let end = file.metadata()?.len();
    let missing = usize::try_from(len.saturating_sub(end)).map_err(io::Error::other)?;
    file.write_all_at(&vec![0; missing], end)
}

pub fn preallocate(_file: &File, _len: u64) {}

/// Syncs all file systems. POSIX allows `sync` to return before the data is written, and it reports
/// no errors.
pub fn sync_file_system(dir: &File) -> io::Result<()> {
    nix::unistd::sync();
    // On macOS, this is `F_FULLFSYNC`, which also flushes the cache of the disk.
    dir.sync_all()
}

/// On Linux, an unchanged id shows that writes without a sync have survived. There is no id here,
/// because POSIX cannot show that a file system has stayed mounted.
pub fn page_cache_id(_file: &File) -> Option<String> {
    None
}

pub fn advise_no_reuse(_file: &File) {}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::MetadataExt;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn file_with(content: &[u8]) -> File {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(content, 0).unwrap();
        file
    }

    #[test]
    fn send_file_counts_only_the_bytes_that_the_socket_accepts() {
        let content: Vec<u8> = (0..=250).cycle().take(2 << 20).collect();
        let file = file_with(&content);
        let (socket, mut peer) = UnixStream::pair().unwrap();
        socket2::SockRef::from(&socket)
            .set_send_buffer_size(10_000)
            .unwrap();
        socket.set_nonblocking(true).unwrap();

        assert_eq!(send_file(&socket, &file, 7, 3).unwrap(), 3);
        let mut position = 10;
        let full = loop {
            match send_file(&socket, &file, position as u64, usize::MAX) {
                Ok(0) => panic!("the socket accepted the whole file"),
                Ok(sent) => position += sent,
                Err(error) => break error,
            }
        };
        assert_eq!(full.kind(), io::ErrorKind::WouldBlock);

        assert_eq!(
            send_file(socket, &file, content.len() as u64, 1).unwrap(),
            0
        );

        let mut received = Vec::new();
        peer.read_to_end(&mut received).unwrap();
        assert!(received == content[7..position]);
    }

    #[test]
    fn allocate_keeps_the_content_and_never_shortens_a_file() {
        let file = file_with(b"kept");

        for len in [100_000, 2] {
            allocate(&file, len).unwrap();
            file.sync_all().unwrap();
            let metadata = file.metadata().unwrap();
            assert!(metadata.len() == 100_000 && metadata.blocks() * 512 >= 100_000);
        }

        let mut start = [1; 5];
        assert_eq!(read_now(&file, &mut start, 0).unwrap(), 5);
        assert_eq!(&start, b"kept\0");
    }
}
