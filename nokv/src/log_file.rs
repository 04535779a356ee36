//! The log in a file: rotated by size, and reopened on SIGHUP for logrotate.
//! A file that cannot be rotated or reopened stays in use; nothing here ever stops a server.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use slog::{Logger, info, warn};
use tokio::signal::unix::{SignalKind, signal};

/// The flags that send the log to a file.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LogFileArgs {
    /// Write the log to this file instead of standard error; SIGHUP reopens it
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
    /// Size in MiB at which --log-file is rotated; 0 = never
    #[arg(long, value_name = "MIB", default_value_t = 300, requires = "log_file")]
    log_max_mib: u32,
    /// Number of rotated files to keep, from FILE.1 (the newest) to FILE.N
    #[arg(long, value_name = "N", default_value_t = 10, requires = "log_file",
          value_parser = clap::value_parser!(u16).range(0..=1_000))]
    log_keep: u16,
}

impl LogFileArgs {
    pub(crate) fn path(&self) -> Option<&Path> {
        self.log_file.as_deref()
    }

    /// The file, if one is asked for.
    pub(crate) fn open(&self) -> Result<Option<LogFile>, String> {
        let open = |path: &PathBuf| {
            LogFile::open(path, u64::from(self.log_max_mib) << 20, self.log_keep).map_err(|error| {
                format!("cannot open --log-file {}: {error}; its directory must exist and be writable", path.display())
            })
        };
        self.log_file.as_ref().map(open).transpose()
    }
}

/// A log file. Clones write to the same one.
#[derive(Clone, Debug)]
pub(crate) struct LogFile {
    path: Arc<Path>,
    /// 0: no limit.
    bytes_max: u64,
    keep: u16,
    current: Arc<Mutex<Current>>,
}

#[derive(Debug)]
struct Current {
    file: File,
    /// Its size, or what was written since a rotation has failed.
    bytes: u64,
    is_within_line: bool,
}

impl Current {
    fn open(path: &Path) -> io::Result<Self> {
        let file = append_to(path)?;
        Ok(Self { bytes: file.metadata()?.len(), file, is_within_line: false })
    }
}

/// Opens a log file for appending. Logs may hold keys, so a new one is not readable by everybody.
pub(crate) fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

/// Reopens `file` on every SIGHUP from now on. The signal no longer ends the process, also without a file. To be called
/// within a runtime.
pub(crate) fn reopen_on_hangup(file: Option<LogFile>, log: Logger) -> io::Result<()> {
    // tokio keeps its handler for the life of the process.
    let mut hangups = signal(SignalKind::hangup())?;
    let Some(file) = file else { return Ok(()) };
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            let file = file.clone();
            match tokio::task::spawn_blocking(move || file.reopen()).await {
                Ok(Ok(())) => info!(log, "reopened the log file"),
                Ok(Err(error)) => warn!(log, "failed to reopen the log file; keeping the old one"; "why" => %error),
                Err(_) => return,
            }
        }
    });
    Ok(())
}

impl LogFile {
    fn open(path: &Path, bytes_max: u64, keep: u16) -> io::Result<Self> {
        Ok(Self { path: path.into(), bytes_max, keep, current: Arc::new(Mutex::new(Current::open(path)?)) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn reopen(&self) -> io::Result<()> {
        let mut current = self.current.lock();
        *current = Current::open(&self.path)?;
        Ok(())
    }

    fn is_full(&self, bytes: u64, more: usize) -> bool {
        self.bytes_max > 0 && bytes > 0 && bytes + more as u64 > self.bytes_max
    }

    /// Makes room for `more` bytes, and opens what is at the path then.
    fn rotate(&self, more: usize) -> io::Result<Current> {
        // Somebody else may have truncated or moved the file. A device or a link is never renamed.
        if fs::symlink_metadata(&self.path).is_ok_and(|found| found.is_file() && self.is_full(found.len(), more)) {
            // Only the files before the first gap move, so that a rotation that keeps failing loses nothing.
            let last = (1..self.keep).find(|number| !self.numbered(*number).exists()).unwrap_or(self.keep);
            (0..last).rev().try_for_each(|number| fs::rename(self.numbered(number), self.numbered(number + 1)))?;
            if self.keep == 0 {
                fs::remove_file(&self.path)?;
            }
        }
        let current = Current::open(&self.path)?;
        Ok(if self.is_full(current.bytes, more) { Current { bytes: 0, ..current } } else { current })
    }

    /// The path of a rotated file; 0 is the current one.
    fn numbered(&self, number: u16) -> PathBuf {
        if number == 0 { self.path.to_path_buf() } else { self.path.with_added_extension(number.to_string()) }
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut current = self.current.lock();
        if !current.is_within_line && self.is_full(current.bytes, bytes.len()) {
            match self.rotate(bytes.len()) {
                Ok(next) => *current = next,
                Err(error) => {
                    current.bytes = 0;
                    let _ = writeln!(io::stderr(), "failed to rotate {}: {error}", self.path.display());
                }
            }
        }
        current.file.write_all(bytes)?;
        current.bytes += bytes.len() as u64;
        current.is_within_line = bytes.last().map_or(current.is_within_line, |last| *last != b'\n');
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tempfile::TempDir;

    use super::*;

    fn read(path: impl AsRef<Path>) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn the_files_hold_the_newest_lines_whole_and_in_order_across_restarts() {
        for seed in 0..20 {
            let (mut random, folder) = (StdRng::seed_from_u64(seed), TempDir::new().unwrap());
            let (path, keep) = (folder.path().join("node.log"), random.random_range(0..4));
            let mut file = LogFile::open(&path, 100, keep).unwrap();
            // The content of each file, newest first.
            let mut model = vec![String::new()];
            for number in 0..100 {
                if random.random_ratio(1, 10) {
                    file = LogFile::open(&path, 100, keep).unwrap();
                }
                let line = format!("{number} {}\n", "x".repeat(random.random_range(0..110)));
                let (first, rest) = line.split_at(random.random_range(1..=line.len()));
                [first, rest].iter().for_each(|part| file.write_all(part.as_bytes()).unwrap());
                if !model[0].is_empty() && model[0].len() + first.len() > 100 {
                    model.insert(0, String::new());
                    model.truncate(usize::from(keep) + 1);
                }
                model[0] += &line;
            }
            let found: Vec<String> = (0..=keep).map(|number| read(file.numbered(number))).collect();
            assert_eq!(found, model, "seed {seed}");
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), model.len());
        }
    }

    #[test]
    fn a_rotation_that_fails_loses_no_line() {
        let folder = TempDir::new().unwrap();
        fs::create_dir_all(folder.path().join("log.1/in the way")).unwrap();
        let mut file = LogFile::open(&folder.path().join("log"), 4, 1).unwrap();
        (0..3).for_each(|_| file.write_all(b"one\n").unwrap());
        assert_eq!(read(file.path()), "one\none\none\n");
    }

    #[test]
    fn a_link_is_not_renamed_and_a_truncated_file_is_not_rotated() {
        let folder = TempDir::new().unwrap();
        let [target, link] = ["target", "link"].map(|name| folder.path().join(name));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let mut file = LogFile::open(&link, 4, 1).unwrap();
        (0..3).for_each(|_| file.write_all(b"one\n").unwrap());
        assert_eq!(read(&target), "one\none\none\n");
        let mut file = LogFile::open(&target, 4, 1).unwrap();
        fs::write(&target, "").unwrap();
        file.write_all(b"two\n").unwrap();
        assert_eq!((read(&target).as_str(), fs::read_dir(folder.path()).unwrap().count()), ("two\n", 2));
    }
}
