//! Facts about the machine under a data directory, from `/proc` and `/sys`, and a measurement of its syncs.
//! Nothing in the directory changes: the file that is synced has no name.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit};
use nokv_proto::nokvpb::{MachineReport, SyncReport};
use nokv_server::disk_space::disk_space;
use nokv_server::doctor::machine_checks::DISK_WAIT_MAX;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use crate::node::memory::available::{Mount, available_bytes, field_bytes};

/// The measurement ends after so many syncs, or after this time.
const SYNCS_MAX: usize = 21;
const SYNCS_TIME_MAX: Duration = Duration::from_millis(300);
/// Layers of block devices that are searched for encryption, as in LVM on LUKS on RAID.
const DEVICE_LAYERS_MAX: usize = 4;

/// Runs jobs that may hang for ever, one at a time, so that repeated calls do not pile up threads.
#[derive(Debug, Default)]
pub(crate) struct DiskThread(Arc<Mutex<()>>);

impl DiskThread {
    /// `None` if the job has not ended within [`DISK_WAIT_MAX`].
    pub(super) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let done = async {
            let (turn, (sender, receiver)) = (self.0.clone().lock_owned().await, oneshot::channel());
            // Not one of the runtime's threads, for which a shutdown would wait.
            let thread = std::thread::Builder::new().name("diagnostics".to_owned());
            thread.spawn(move || drop((sender.send(job()), turn))).ok()?;
            receiver.await.ok()
        };
        timeout(DISK_WAIT_MAX, done).await.ok().flatten()
    }
}

/// Each report is `None` if the disk did not answer in time.
pub(crate) async fn examine(
    directory: &Path,
    for_machine: &DiskThread,
    for_syncs: &DiskThread,
) -> (Option<MachineReport>, Option<SyncReport>) {
    let (described, synced) = (directory.to_owned(), directory.to_owned());
    let machine = for_machine.run(move || describe(Path::new("/"), &described));
    let sync = for_syncs.run(move || match median_sync(&synced) {
        Ok(median) => SyncReport { median_us: median.as_micros().try_into().unwrap_or(u64::MAX), error: String::new() },
        Err(error) => SyncReport { median_us: 0, error: error.to_string() },
    });
    tokio::join!(machine, sync)
}

fn median_sync(directory: &Path) -> io::Result<Duration> {
    let (mut file, began, mut times) = (tempfile::tempfile_in(directory)?, Instant::now(), Vec::new());
    while times.is_empty() || (times.len() < SYNCS_MAX && began.elapsed() < SYNCS_TIME_MAX) {
        let start = Instant::now();
        file.write_all(&[0x5a; 4 << 10])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times.get(times.len() / 2).copied().unwrap_or_default())
}

fn describe(root: &Path, directory: &Path) -> MachineReport {
    let read = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let mounts = read("proc/self/mountinfo");
    let around = mounts.lines().filter_map(Mount::parse).filter(|mount| directory.starts_with(&mount.point));
    // Of mounts on the same point, the last one is visible.
    let mount = around.max_by_key(|mount| mount.point.len());
    let (disk_bytes, free_bytes) = disk_space(&directory);
    let huge_pages = read("sys/kernel/mm/transparent_hugepage/enabled");
    MachineReport {
        boot_id: read("proc/sys/kernel/random/boot_id").trim().to_owned(),
        file_system: mount.as_ref().map_or("", |mount| mount.file_system).to_owned(),
        mount_options: mount.as_ref().map_or("", |mount| mount.options).to_owned(),
        encrypted: mount.is_some_and(|mount| is_encrypted(&root.join("sys/dev/block").join(mount.device), 0)),
        disk_bytes,
        free_bytes,
        open_files: fs::read_dir(root.join("proc/self/fd")).map_or(0, |files| files.count() as u64),
        // A node raises its soft limit to this one.
        open_files_max: getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(_, hard)| hard),
        swap_bytes: field_bytes(&read("proc/meminfo"), "SwapTotal").unwrap_or_default(),
        swapped_bytes: field_bytes(&read("proc/self/status"), "VmSwap").unwrap_or_default(),
        huge_pages: huge_pages.split(['[', ']']).nth(1).unwrap_or_default().to_owned(),
        memory_bytes: available_bytes(root).unwrap_or_default(),
    }
}

/// Whether a block device is dm-crypt, or all devices under it are.
fn is_encrypted(device: &Path, layer: usize) -> bool {
    if fs::read_to_string(device.join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with("CRYPT-")) {
        return true;
    }
    let below: Vec<_> = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    layer < DEVICE_LAYERS_MAX && !below.is_empty() && below.iter().all(|it| is_encrypted(&it.path(), layer + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::memory::available::tests::machine;

    #[test]
    fn the_innermost_mount_and_the_devices_under_it_are_described() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                      2 1 253:1 / /srv/my\\040data rw shared:1 - xfs /dev/mapper/data rw,nobarrier\n\
                      3 1 0:9 / /srv/my rw - tmpfs tmpfs rw\n";
        let root = machine(&[
            ("proc/self/mountinfo", mounts),
            ("proc/meminfo", "MemTotal: 4 kB\nSwapTotal: 2 kB\n"),
            ("proc/self/status", "VmSwap:\t 1 kB\n"),
            ("sys/kernel/mm/transparent_hugepage/enabled", "always [madvise] never\n"),
            ("sys/dev/block/253:1/dm/uuid", "LVM-abc\n"),
            ("sys/dev/block/253:1/slaves/dm-0/dm/uuid", "CRYPT-LUKS2-abc\n"),
        ]);
        let data = describe(root.path(), Path::new("/srv/my data/nokv"));
        assert_eq!((&*data.file_system, &*data.mount_options, data.encrypted), ("xfs", "rw,nobarrier", true));
        assert_eq!((data.memory_bytes, data.swap_bytes, data.swapped_bytes), (4_096, 2_048, 1_024));
        assert_eq!(data.huge_pages, "madvise");
        let other = describe(root.path(), Path::new("/srv/mystery"));
        assert_eq!((&*other.file_system, other.encrypted), ("ext4", false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_hangs_is_given_up_and_keeps_others_from_starting() {
        let (thread, (release, hung)) = (DiskThread::default(), std::sync::mpsc::channel::<()>());
        assert!(thread.run(move || hung.recv()).await.is_none());
        assert_eq!(thread.run(|| 1).await, None);
        drop(release);
        drop(thread.0.lock().await);
    }
}
