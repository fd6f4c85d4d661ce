//! Metrics of the process, from Linux. Values that cannot be read are left out.

use std::fs;

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeValLike;
use ottla_api::Node;

use super::Page;
use super::families::*;

pub(super) fn write(page: &mut Page<'_>, node: &Node) {
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let cpu_time = usage.user_time() + usage.system_time();
        page.one(&PROCESS_CPU, cpu_time.num_microseconds() as f64 / 1e6);
    }

    let memory = fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (family, field) in [(&PROCESS_RESIDENT, "VmRSS"), (&PROCESS_VIRTUAL, "VmSize")] {
        if let Some(kib) = number(&memory, field) {
            page.one(family, kib * 1024);
        }
    }

    let io = fs::read_to_string("/proc/self/io").unwrap_or_default();
    for (family, field) in [
        (&DISK_READ, "read_bytes"),
        (&DISK_WRITTEN, "write_bytes"),
        (&DISK_CANCELLED, "cancelled_write_bytes"),
        (&DISK_RCHAR, "rchar"),
        (&DISK_WCHAR, "wchar"),
        (&DISK_SYSCR, "syscr"),
        (&DISK_SYSCW, "syscw"),
    ] {
        if let Some(value) = number(&io, field) {
            page.one(family, value);
        }
    }

    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // The file descriptor that is open to read this directory is not counted.
        page.one(&PROCESS_FDS, open.count().saturating_sub(1));
    }
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
        page.one(&PROCESS_FDS_MAX, limit);
    }

    page.one(&PROCESS_START, node.started_ms as f64 / 1000.0);
}

/// Returns the number that follows `field:` at the start of a line.
fn number(text: &str, field: &str) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn fields_are_found_by_their_whole_name() {
        let text = "VmRSSx: 1\nVmRSS:\t  534544 kB\ncancelled_write_bytes: 5\nwrite_bytes: 7\n";
        assert_eq!(number(text, "VmRSS"), Some(534_544));
        assert_eq!(number(text, "write_bytes"), Some(7));
        assert_eq!(number(text, "VmSize"), None);
    }
}
