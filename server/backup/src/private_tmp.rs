//! Directories under systemd's `PrivateTmp`. Backups in them would be erased when the service stops.
//! They are recognised by the source of their mount.

use std::path::Path;

use crate::{Error, Location, Result};

impl Location {
    /// Refuses a directory that does not outlive this process.
    #[doc(hidden)]
    pub fn check_durable(&self) -> Result<()> {
        let url = self.to_string();
        let path = Path::new(url.strip_prefix("file://").unwrap_or_default());
        let is_temporary = path.starts_with("/tmp") || path.starts_with("/var/tmp");
        // A system without this file has no systemd.
        if is_temporary && std::fs::read("/proc/self/mountinfo").is_ok_and(|mounts| is_private(path, &mounts)) {
            return Err(Error::Refused(format!(
                "backup location {self} is erased when the service stops (PrivateTmp); choose a directory outside \
                 /tmp and /var/tmp"
            )));
        }
        Ok(())
    }
}

fn is_private(path: &Path, mountinfo: &[u8]) -> bool {
    let mountinfo = String::from_utf8_lossy(mountinfo);
    let mounts = mountinfo.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        Some((fields.next()?, fields.next()?))
    });
    let innermost = mounts.filter(|(_, point)| path.starts_with(point)).max_by_key(|(_, point)| point.len());
    innermost.is_some_and(|(source, _)| source.contains("/systemd-private-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_innermost_mount_counts() {
        let mounts = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
            2 1 0:3 / /tmp rw - tmpfs tmpfs rw\n\
            3 2 0:3 /systemd-private-0a-nokv.service-x/tmp /tmp rw - tmpfs tmpfs rw\n\
            4 3 0:4 / /tmp/nfs rw - nfs4 host:/backups rw\n";
        let paths = ["/tmp/backups", "/tmp/nfs2", "/tmp/nfs/a", "/var/tmp/a"];
        assert_eq!(paths.map(|path| is_private(Path::new(path), mounts)), [true, true, false, false]);
    }
}
