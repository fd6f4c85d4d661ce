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
    let processes = fs::read_dir("/proc").ok().filter(|_| !sockets.is_empty())?;
    processes
        .flatten()
        // `/proc` also lists `self` and `thread-self`, before the process ids.
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
        .find(|(_, process)| has_file(&process.join("fd"), &sockets))
        .map(|(pid, _)| pid)
}

/// Returns the sockets that listen on `port`, in the form of the links in `/proc/PID/fd`.
fn listening_sockets(table: &str, port: u16) -> Vec<String> {
    let port = format!("{port:04X}");
    let socket = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, _, _, inode, ..] = columns.as_slice() else {
            return None;
        };
        let is_listening =
            *state == LISTEN && local.rsplit_once(':').is_some_and(|(_, at)| at == port);
        is_listening.then(|| format!("socket:[{inode}]"))
    };
    table.lines().filter_map(socket).collect()
}

fn has_file(descriptors: &Path, sockets: &HashSet<String>) -> bool {
    let Ok(descriptors) = fs::read_dir(descriptors) else {
        return false;
    };
    descriptors.flatten().any(|descriptor| {
        let target = fs::read_link(descriptor.path());
        target.is_ok_and(|target| {
            target
                .to_str()
                .is_some_and(|target| sockets.contains(target))
        })
    })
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
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
             timeout inode\n0: 0100007F:2384 00000000:0000 0A 00000000:00000000 00:00000000 \
             00000000     0        0 4242 1\n1: 0100007F:2384 0100007F:C350 01 00000000:00000000 \
             00:00000000 00000000     0        0 4243 1\n";
        assert_eq!(listening_sockets(table, 9092), ["socket:[4242]"]);
        assert!(listening_sockets(table, 9093).is_empty());
    }
}
