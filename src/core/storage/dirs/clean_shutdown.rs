//! `.kafka_cleanshutdown`: marks a log directory as cleanly closed.
//!
//! ```text
//! {"version":0,"brokerEpoch":362}
//! ```
//! The existence of the file is sufficient. Its content may be empty (before Kafka 3.7) or invalid;
//! the broker epoch is then unknown. It is removed before the first log is opened, and written last
//! during a clean shutdown.

use std::path::Path;

use crate::disk::Disk;
use crate::error::Result;
use crate::reads::read_if_exists;

pub const FILE_NAME: &str = ".kafka_cleanshutdown";
/// The broker epoch of a file that has no valid one.
pub(super) const UNKNOWN_BROKER_EPOCH: i64 = -1;

/// Returns whether the directory was closed cleanly, and no broker has opened it since.
pub fn was_closed_cleanly(dir: &Path) -> bool {
    dir.join(FILE_NAME).exists()
}

/// Returns the broker epoch, which is −1 if it is unknown, or `None` if there is no file.
pub(super) fn read(dir: &Path) -> Result<Option<i64>> {
    let Some(bytes) = read_if_exists(&dir.join(FILE_NAME))? else {
        return Ok(None);
    };
    let broker_epoch = parse(&String::from_utf8_lossy(&bytes));
    Ok(Some(broker_epoch.unwrap_or(UNKNOWN_BROKER_EPOCH)))
}

pub(super) fn write(disk: &Disk, broker_epoch: i64) -> Result<()> {
    let text = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
    disk.replace(&disk.root().join(FILE_NAME), text.as_bytes())
}

/// Removes the file durably, so that a power failure cannot restore it after the logs have changed.
pub(super) fn remove(disk: &Disk) -> Result<()> {
    disk.remove(&disk.root().join(FILE_NAME))?;
    disk.sync_dir(disk.root())
}

/// Extracts the broker epoch from the JSON text.
fn parse(text: &str) -> Option<i64> {
    let (_, rest) = text.split_once("\"brokerEpoch\"")?;
    let value = rest.trim_start().strip_prefix(':')?.trim_start();
    let end = value
        .find(|c: char| c != '-' && !c.is_ascii_digit())
        .unwrap_or(value.len());
    value.get(..end)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_is_read_from_kafkas_file() {
        assert_eq!(parse("{\"version\":0,\"brokerEpoch\":362}"), Some(362));
        assert_eq!(parse("{ \"brokerEpoch\" : -1 }"), Some(-1));
        assert_eq!(parse("garbage"), None);
    }

    #[test]
    fn an_empty_file_is_a_promise_too() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), None);

        std::fs::write(dir.path().join(FILE_NAME), "").unwrap();
        assert_eq!(read(dir.path()).unwrap(), Some(-1));

        write(&Disk::new(dir.path()), 7).unwrap();
        assert_eq!(read(dir.path()).unwrap(), Some(7));
    }
}
