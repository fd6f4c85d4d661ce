//! Memory and open file limits of this process. The defaults of some broker limits are derived from
//! them.

use std::fs::read_to_string;
use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};

/// Memory of the machine or, if that is less, of the control group (version 1 or 2) that the
/// process runs in. `None` if neither can be read.
pub fn memory_bytes() -> Option<usize> {
    memory_bytes_under(Path::new("/"))
}

/// The soft limit on open files.
pub(super) fn open_files_max() -> usize {
    let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(soft).unwrap_or(usize::MAX)
}

/// Like [`memory_bytes`], with `/proc` and `/sys` below `root`.
fn memory_bytes_under(root: &Path) -> Option<usize> {
    let machine_bytes = total_memory_bytes(root);

    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let group_limits = groups.lines().filter_map(|line| group_limit(root, line));

    group_limits.chain(machine_bytes).min()
}

/// Returns the physical memory of the machine.
fn total_memory_bytes(root: &Path) -> Option<usize> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total_kib: usize = total.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(total_kib.saturating_mul(1024))
}

/// Returns the lowest memory limit of a control group and its ancestors. `line` is
/// `<number>:<controllers>:<path>`; in version 2, `<controllers>` is empty.
fn group_limit(root: &Path, line: &str) -> Option<usize> {
    let (_number, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|name| name == "memory") => {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return None,
    };

    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    // The value "max" means unlimited. It does not parse as a number and yields `None`.
    let limit = |group: &Path| {
        let text = read_to_string(root.join(mount).join(group).join(file)).ok()?;
        text.trim().parse().ok()
    };
    groups.filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use super::*;

    #[test]
    fn the_lowest_limit_applies() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = root.path().join(path);
            create_dir_all(path.parent().unwrap()).unwrap();
            write(path, text).unwrap();
        };
        let memory = || memory_bytes_under(root.path());

        assert_eq!(memory(), None);

        put(
            "proc/meminfo",
            "MemTotal:        2000 kB\nMemFree:         1000 kB\n",
        );
        assert_eq!(memory(), Some(2_048_000));

        put("proc/self/cgroup", "0::/system.slice/ottla.service\n");
        put(
            "sys/fs/cgroup/system.slice/ottla.service/memory.max",
            "max\n",
        );
        assert_eq!(memory(), Some(2_048_000));

        put("sys/fs/cgroup/system.slice/memory.max", "1000000\n");
        assert_eq!(memory(), Some(1_000_000));

        put(
            "proc/self/cgroup",
            "5:cpu,memory:/docker/1\n4:pids:/docker/1\n",
        );
        put("sys/fs/cgroup/memory/memory.limit_in_bytes", "500000\n");
        assert_eq!(memory(), Some(500_000));
    }
}
