//! Information about other processes from `/proc`, for error messages.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

/// Code of the state LISTEN in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Returns id and name of a process, for example `process 4711 (java)`.
pub fn describe(pid: u32) -> String {
    match fs::read_to_string(format!("/proc/{pid}/comm")) {
        Ok(name) => format!("process {pid} ({})", name.trim()),
        Err(_) => format!("process {pid}"),
    }
}

/// Returns the process that listens on a TCP port. `None` if there is none, or if it belongs to
/// another user or container.
pub fn listening_on(port: u16) -> Option<u32> {
    let sockets: HashSet<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .filter_map(|table| fs::read_to_string(table).ok())
        .flat_map(|table| listening_sockets(&table, port))
        .collect();
    if sockets.is_empty() {
        return None;
    }

    for entry in fs::read_dir("/proc").ok()?.flatten() {
        // `/proc` also lists `self` and `thread-self`, before the process ids.
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok())
        else {
            continue;
        };
        if has_socket(&entry.path().join("fd"), &sockets) {
            return Some(pid);
        }
    }

    None
}

/// Returns the sockets that listen on `port`, in the form of the links in `/proc/PID/fd`.
fn listening_sockets(table: &str, port: u16) -> Vec<String> {
    let port_hex = format!("{port:04X}");
    table
        .lines()
        .filter_map(|line| listening_socket(line, &port_hex))
        .collect()
}

/// Returns the socket in a line of `/proc/net/tcp` if it listens on the port.
fn listening_socket(line: &str, port_hex: &str) -> Option<String> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [_, local_address, _, state, _, _, _, _, _, inode, ..] = columns.as_slice() else {
        return None;
    };
    let (_, local_port) = local_address.rsplit_once(':')?;

    let is_listening = *state == LISTEN && local_port == port_hex;
    is_listening.then(|| format!("socket:[{inode}]"))
}

/// Returns whether a directory `/proc/PID/fd` has a link to one of the sockets.
fn has_socket(fd_dir: &Path, sockets: &HashSet<String>) -> bool {
    let Ok(descriptors) = fs::read_dir(fd_dir) else {
        return false;
    };

    descriptors
        .flatten()
        .filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
        .any(|target| target.to_str().is_some_and(|name| sockets.contains(name)))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn finds_the_process_that_listens_on_a_port() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        assert_eq!(listening_on(port), Some(std::process::id()));
    }

    #[test]
    fn connected_sockets_are_ignored() {
        let table = concat!(
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt",
            "   uid  timeout inode\n",
            "0: 0100007F:2384 00000000:0000 0A 00000000:00000000 00:00000000 00000000",
            "     0        0 4242 1\n",
            "1: 0100007F:2384 0100007F:C350 01 00000000:00000000 00:00000000 00000000",
            "     0        0 4243 1\n",
        );

        assert_eq!(listening_sockets(table, 9092), ["socket:[4242]"]);
        assert!(listening_sockets(table, 9093).is_empty());
    }
}
