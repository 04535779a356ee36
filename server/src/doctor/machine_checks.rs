//! Verdicts on the machine of one node.
//! They are the same for a running node and for the directory of a stopped one.

use std::time::Duration;

use nokv_proto::nokvpb::{MachineReport, MemoryReport, NodeReport, SyncReport};

use super::findings::{Findings, Verdict, failure, note, ok, skipped, warning};
use super::words::{duration, mib};
use crate::placement::FREE_SPACE;

/// Time after which the disk counts as stalled.
pub const DISK_WAIT_MAX: Duration = Duration::from_secs(4);
/// What a node under load needs besides its block cache: write buffers, responses, queues and the program.
const OTHER_BYTES: u64 = 768 << 20;
/// A median sync that is slower than any SSD's.
const SYNC_SLOW_US: u64 = 20_000;
/// Compaction needs this much of the disk, unless a lot is free.
const FREE_PERCENT_MIN: u64 = 20;
const FREE_BYTES_ENOUGH: u64 = 100 << 30;
const OPEN_FILES_MIN: u64 = 8_192;

/// `stalled_ms` is how long the node's Raft threads have not run.
pub fn check(report: &NodeReport, stalled_ms: u64, store: Option<u64>, findings: &mut Findings) {
    findings.add("disk-sync", store, disk_sync(report.sync.as_ref(), stalled_ms));
    let Some(machine) = &report.machine else {
        return findings.add("machine", store, skipped("the file system does not answer"));
    };
    findings.add("file-system", store, file_system(machine));
    findings.add("disk-space", store, disk_space(machine, report.disk_low));
    findings.add("open-files", store, open_files(machine));
    findings.add("memory", store, memory(machine.memory_bytes, &report.memory.unwrap_or_default()));
    findings.add("swap", store, swap(machine));
    findings.add("huge-pages", store, huge_pages(&machine.huge_pages));
    findings.add("encryption", store, encryption(machine));
}

fn disk_sync(sync: Option<&SyncReport>, stalled_ms: u64) -> Verdict {
    const STALLED: &str =
        "check the disk (dmesg, iostat -x); if it does not recover, stop the node and replace the store";
    let Some(SyncReport { median_us, error }) = sync else {
        return failure(
            format!("the disk is stalled: a sync has not ended within {} s", DISK_WAIT_MAX.as_secs()),
            STALLED,
        );
    };
    let took = format!("a sync takes {:.1} ms", *median_us as f64 / 1_000.0);
    if stalled_ms > 0 {
        failure(format!("the disk is stalled: the Raft log has not been written for {}", duration(stalled_ms)), STALLED)
    } else if !error.is_empty() {
        let remedy = "check the directory's permissions, its free space, and the disk (dmesg)";
        failure(format!("cannot write and sync a file in the data directory: {error}"), remedy)
    } else if *median_us >= SYNC_SLOW_US {
        warning(format!("{took}, and every write waits for one"), "use a local SSD that no other busy program shares")
    } else {
        ok(took)
    }
}

fn file_system(machine: &MachineReport) -> Verdict {
    const REMEDY: &str = "put the data directory on a local disk with ext4 or XFS";
    let name = machine.file_system.as_str();
    if let Some(option) = machine.mount_options.split(',').find(|option| ["nobarrier", "barrier=0"].contains(option)) {
        let message = format!("{name} is mounted with {option}, so a power failure can lose acknowledged writes");
        return warning(message, format!("mount it without {option}"));
    }
    match name {
        "" => skipped("the file system is unknown"),
        "ext4" | "xfs" => ok(name),
        "tmpfs" | "ramfs" => warning(format!("the data is on {name}, and is lost when the machine restarts"), REMEDY),
        "overlay" => warning("the data is inside a container, and is lost with it", "mount a volume at the directory"),
        _ if ["nfs", "cifs", "smb", "fuse", "9p", "ceph"].iter().any(|kind| name.starts_with(kind)) => {
            warning(format!("the data is on {name}, whose syncs and file locks may not be reliable"), REMEDY)
        }
        _ => note(format!("NoKV is not tested on {name}"), REMEDY),
    }
}

fn disk_space(machine: &MachineReport, is_low: bool) -> Verdict {
    let Some(percent) = machine.free_bytes.saturating_mul(100).checked_div(machine.disk_bytes) else {
        return skipped("the file system does not report its size");
    };
    let free = format!("{} are free ({percent}%)", mib(machine.free_bytes));
    if is_low {
        failure(format!("only {free}; writes that add data are rejected"), FREE_SPACE)
    } else if percent < FREE_PERCENT_MIN && machine.free_bytes < FREE_BYTES_ENOUGH {
        warning(format!("only {free}; keep {FREE_PERCENT_MIN}% free for compaction"), FREE_SPACE)
    } else {
        ok(free)
    }
}

fn open_files(machine: &MachineReport) -> Verdict {
    const REMEDY: &str = "raise the hard limit (LimitNOFILE=65536, ulimit -n), and restart the node";
    match (machine.open_files, machine.open_files_max) {
        (_, 0) => skipped("the limit is unknown"),
        (open, max) if open >= max / 10 * 9 => warning(format!("{open} of at most {max} files are open"), REMEDY),
        (_, max) if max < OPEN_FILES_MIN => warning(format!("the open file limit is only {max}"), REMEDY),
        (_, max) => ok(format!("the limit is {max}")),
    }
}

fn memory(available: u64, node: &MemoryReport) -> Verdict {
    const REMEDY: &str = "start the node with --memory-limit auto, or give it more memory";
    let (has, limit) = (format!("the machine or its cgroup has {}", mib(available)), mib(node.limit_bytes));
    let needed = node.block_cache_bytes.saturating_add(OTHER_BYTES);
    if node.short {
        let message = format!("the node is close to its memory limit of {limit}, and rejects writes and large reads");
        failure(message, "raise --memory-limit, or reduce the load")
    } else if available == 0 {
        skipped("the machine's memory is unknown")
    } else if node.limit_bytes > available {
        warning(format!("--memory-limit is {limit}, but {has}"), REMEDY)
    } else if node.limit_bytes == 0 && needed > available {
        warning(format!("without --memory-limit the node may need {}, but {has}", mib(needed)), REMEDY)
    } else {
        ok(has)
    }
}

fn swap(machine: &MachineReport) -> Verdict {
    const REMEDY: &str = "disable swap (swapoff -a), or set MemorySwapMax=0 for the node";
    if machine.swapped_bytes > 0 {
        warning(format!("{} of the node are swapped out, which delays requests", mib(machine.swapped_bytes)), REMEDY)
    } else if machine.swap_bytes > 0 {
        note("swap is enabled", REMEDY)
    } else {
        ok("there is no swap")
    }
}

fn huge_pages(mode: &str) -> Verdict {
    match mode {
        "" => skipped("the mode of transparent huge pages is unknown"),
        "always" => warning(
            "transparent huge pages are always on, which wastes memory and causes latency spikes",
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
        ),
        _ => ok(format!("transparent huge pages are set to {mode}")),
    }
}

fn encryption(machine: &MachineReport) -> Verdict {
    if machine.encrypted {
        return ok("the data is on a dm-crypt device");
    }
    note(
        "no disk encryption was detected, and NoKV does not encrypt its data files",
        "use LUKS, unless the hardware or the cloud provider encrypts the disk",
    )
}
