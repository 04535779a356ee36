//! The memory that this process may use and does use, according to Linux.
//! Paths are relative to a `root`, so that tests can describe any machine.

use std::fs;
use std::path::Path;

/// The smallest of the physical memory and the limits of all enclosing cgroups, v1 or v2.
pub(crate) fn available_bytes(root: &Path) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let (groups, mounts) = (read("proc/self/cgroup"), read("proc/self/mountinfo"));
    let limits = mounts.lines().filter_map(Mount::parse).filter_map(|mount| cgroup_limit(root, &mount, &groups));
    limits.chain(field_bytes(&read("proc/meminfo"), "MemTotal")).min()
}

/// The resident memory of this process.
pub(crate) fn resident_bytes(root: &Path) -> Option<u64> {
    field_bytes(&fs::read_to_string(root.join("proc/self/status")).ok()?, "VmRSS")
}

/// The value of a line such as `MemTotal:  16384 kB`.
pub(crate) fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1 << 10)
}

/// A line of `/proc/self/mountinfo`.
pub(crate) struct Mount<'a> {
    /// MAJOR:MINOR.
    pub(crate) device: &'a str,
    /// The directory of the file system that is mounted.
    source_root: &'a str,
    pub(crate) point: String,
    pub(crate) file_system: &'a str,
    pub(crate) options: &'a str,
}

impl<'a> Mount<'a> {
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        let (before, after) = line.split_once(" - ")?;
        let (mut before, mut after) = (before.split(' ').skip(2), after.split(' '));
        let (device, source_root, point) = (before.next()?, before.next()?, before.next()?.replace("\\040", " "));
        Some(Self { device, source_root, point, file_system: after.next()?, options: after.nth(1)? })
    }
}

/// The smallest limit from this process's cgroup up to `mount`, if that has the memory controller.
fn cgroup_limit(root: &Path, mount: &Mount<'_>, groups: &str) -> Option<u64> {
    let has = |list: &str, controller: &str| list.split(',').any(|name| name == controller);
    let (controller, files) = match mount.file_system {
        // Above `memory.high` the process is throttled.
        "cgroup2" => ("", ["memory.max", "memory.high"].as_slice()),
        "cgroup" if has(mount.options, "memory") => ("memory", ["memory.limit_in_bytes"].as_slice()),
        _ => return None,
    };
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, group) = groups.find(|(controllers, _)| has(controllers, controller))?;
    // A container may see its own cgroup as the root of the mount.
    let group = Path::new(group).strip_prefix(mount.source_root).unwrap_or(Path::new(""));
    let top = root.join(mount.point.trim_start_matches('/'));
    let paths = group.ancestors().flat_map(|group| files.iter().map(move |file| group.join(file)));
    paths.filter_map(|path| fs::read_to_string(top.join(path)).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
pub(crate) mod tests {
    use tempfile::TempDir;

    use super::*;

    /// A machine that has only these files.
    pub(crate) fn machine(files: &[(&str, &str)]) -> TempDir {
        let root = TempDir::new().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    fn available(files: &[(&str, &str)]) -> Option<u64> {
        available_bytes(machine(&[files, &[("proc/meminfo", "MemTotal:    8 kB\n")]].concat()).path())
    }

    #[test]
    fn the_smallest_limit_of_all_enclosing_cgroups_counts() {
        let v2 = |slice, service| {
            available(&[
                ("proc/self/cgroup", "0::/system.slice/nokv.service\n"),
                ("proc/self/mountinfo", "30 24 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n"),
                ("sys/fs/cgroup/system.slice/memory.max", slice),
                ("sys/fs/cgroup/system.slice/nokv.service/memory.max", service),
                ("sys/fs/cgroup/user.slice/memory.max", "1\n"),
            ])
        };
        assert_eq!(v2("max\n", "max\n"), Some(8_192));
        assert_eq!(v2("4000\n", "max\n"), Some(4_000));
        assert_eq!(v2("4000\n", "3000\n"), Some(3_000));
        assert_eq!(v2("9000\n", "9999\n"), Some(8_192));
    }

    #[test]
    fn the_threshold_of_throttling_is_a_limit() {
        for (high, expected) in [("2000\n", 2_000), ("5000\n", 4_000), ("max\n", 4_000)] {
            let limit = available(&[
                ("proc/self/cgroup", "0::/nokv.service\n"),
                ("proc/self/mountinfo", "30 24 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"),
                ("sys/fs/cgroup/nokv.service/memory.max", "4000\n"),
                ("sys/fs/cgroup/nokv.service/memory.high", high),
            ]);
            assert_eq!(limit, Some(expected));
        }
    }

    #[test]
    fn a_container_under_cgroup_v1_sees_its_limit_at_the_top() {
        let mounts = "1 0 0:1 /docker/c1 /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                      2 0 0:2 /docker/c1 /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
        let limit = available(&[
            ("proc/self/cgroup", "4:memory:/docker/c1\n1:cpu:/docker/c1\n0::/\n"),
            ("proc/self/mountinfo", mounts),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "5000\n"),
        ]);
        assert_eq!(limit, Some(5_000));
    }

    #[test]
    fn without_proc_nothing_is_known() {
        let root = machine(&[]);
        assert_eq!((available_bytes(root.path()), resident_bytes(root.path())), (None, None));
    }
}
