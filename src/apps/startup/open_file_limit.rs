//! Raises the limit on open files as far as the operating system allows.
//!
//! Every open segment and every connection needs a file descriptor. The usual soft limit of 1024
//! exists only for old programs that use `select`, so Ottla raises it to the hard limit, which the
//! administrator can set.

use ottla_base::platform::raise_open_file_limit;
use tracing::{debug, warn};

/// With a lower limit, a broker with a few thousand partitions runs out of file descriptors.
const OPEN_FILES_WANTED: u64 = 16_384;

/// Raises the soft limit to the hard limit, and warns if that is low for a broker.
pub fn raise_open_files() {
    let hard = match raise_open_file_limit() {
        Ok(hard) => hard,
        Err(error) => return warn!(%error, "failed to raise the open file limit"),
    };

    if hard < OPEN_FILES_WANTED {
        warn!(
            hard,
            "open file limit is low for a broker; raise it with ulimit -Hn or LimitNOFILE"
        )
    } else {
        debug!(hard, "open file limit")
    }
}
