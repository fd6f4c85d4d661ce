//! Memory of an idle node. Most pages that it uses are code that has only run at startup.

use std::env::current_exe;
use std::fs::read_to_string;

use nix::libc::{MADV_DONTNEED, madvise};

/// Releases the pages with the code of this program. Functions that run again are mapped from the page cache.
///
/// This would also remove breakpoints, so nothing happens if a debugger is attached. Uprobes have to be attached after the
/// startup.
pub(super) fn release_pages() {
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    let has_debugger = !status.lines().any(|line| line == "TracerPid:\t0");
    let (Ok(program), Ok(maps)) = (current_exe(), read_to_string("/proc/self/maps")) else {
        return;
    };
    if has_debugger {
        return;
    }
    let program = program.to_string_lossy();
    let own = maps.lines().filter(|line| line.ends_with(&*program));
    own.filter_map(code_range)
        .for_each(|(start, end)| release(start, end));
}

/// Returns the addresses of a mapping with code. A line is like `55a0c000-55a2c000 r-xp 00002000 08:02 135522 /bin/x`.
fn code_range(line: &str) -> Option<(usize, usize)> {
    let mut fields = line.split(' ');
    let (start, end) = fields.next()?.split_once('-')?;
    let address = |text| usize::from_str_radix(text, 16).ok();
    (fields.next()? == "r-xp").then_some((address(start)?, address(end)?))
}

#[allow(unsafe_code)]
fn release(start: usize, end: usize) {
    // SAFETY: without a debugger, the pages have the same content as the file. If this fails, the node uses some megabytes
    // more.
    unsafe { madvise(start as *mut _, end - start, MADV_DONTNEED) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_is_released() {
        let line = |access| format!("55a0c000-55a2c000 {access} 00002000 08:02 135522    /usr/bin/ottla");
        assert_eq!(code_range(&line("r-xp")), Some((0x55a0_c000, 0x55a2_c000)));
        // Constants are partly relocated at startup, which the file does not contain.
        assert_eq!(code_range(&line("r--p")), None);
        assert_eq!(code_range(""), None);
        release_pages();
    }
}
