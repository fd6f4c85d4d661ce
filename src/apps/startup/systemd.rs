//! Notifications to systemd for services of `Type=notify`: starting, ready and stopping.
//! `systemctl restart` returns when the node serves clients again, so that a rolling restart can
//! continue with the next node.

use std::ffi::OsStr;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tracing::warn;

pub(super) const STARTING: &str =
    "STATUS=starting: waiting for a majority of the controllers, or loading the logs";
pub(super) const READY: &str = "READY=1\nSTATUS=ready";
pub(super) const STOPPING: &str = "STOPPING=1\nSTATUS=shutting down";

/// Sends a state to systemd. Does nothing if `NOTIFY_SOCKET` is not set.
pub(super) fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    if let Err(error) = send(&socket, state) {
        warn!(?socket, ?state, %error, "failed to notify systemd");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    // A leading `@` marks an abstract socket.
    let address = match socket.as_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };

    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_is_notified_at_path_and_abstract_sockets() {
        // The path of a socket is limited to about 100 bytes, which $TMPDIR may exceed.
        let folder = tempfile::tempdir_in("/tmp").expect("a folder");
        let path = folder.path().join("notify");
        let name = format!("ottla-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("an address");

        for (address, written) in [
            (
                SocketAddr::from_pathname(&path).expect("an address"),
                path.as_os_str().to_owned(),
            ),
            (abstract_name, format!("@{name}").into()),
        ] {
            let systemd = UnixDatagram::bind_addr(&address).expect("a socket");
            send(&written, READY).expect("sent");

            let mut message = [0; 100];
            let len = systemd.recv(&mut message).expect("received");
            assert_eq!(&message[..len], READY.as_bytes());
        }

        assert!(send(OsStr::new("/nowhere/notify"), READY).is_err());
    }
}
