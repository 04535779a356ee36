//! The standard output of `nokv changes`, and how far its reader has come.
//! What is still in a pipe is lost with the reader, so it does not count as delivered.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::time::Duration;

use nix::libc;
use nokv_client::Timestamp;

const POLL: Duration = Duration::from_millis(10);

pub(super) struct FeedOutput {
    is_pipe: bool,
    written_bytes: u64,
    /// Resolved timestamps that are not delivered yet, each after the bytes that precede it.
    resolved: VecDeque<(u64, Timestamp)>,
    delivered: Timestamp,
}

impl FeedOutput {
    pub(super) fn new(from: Timestamp) -> Self {
        let is_pipe = nix::sys::stat::fstat(io::stdout()).is_ok_and(|it| it.st_mode & libc::S_IFMT == libc::S_IFIFO);
        Self { is_pipe, written_bytes: 0, resolved: VecDeque::new(), delivered: from }
    }

    /// Writes whole lines.
    pub(super) fn write(&mut self, lines: &str) -> io::Result<()> {
        io::stdout().write_all(lines.as_bytes())?;
        self.written_bytes += lines.len() as u64;
        Ok(())
    }

    pub(super) fn resolve(&mut self, resolved: Timestamp) {
        if self.resolved.back().is_some_and(|(bytes, _)| *bytes == self.written_bytes) {
            self.resolved.pop_back();
        }
        self.resolved.push_back((self.written_bytes, resolved));
    }

    /// The last resolved timestamp whose changes the reader has taken.
    pub(super) fn delivered(&mut self) -> Timestamp {
        let read_bytes = self.written_bytes.saturating_sub(self.backlog().0);
        let count = self.resolved.partition_point(|(bytes, _)| *bytes <= read_bytes);
        self.delivered = self.resolved.drain(..count).next_back().map_or(self.delivered, |(_, resolved)| resolved);
        self.delivered
    }

    /// Waits until the reader has taken everything; false if it has gone.
    pub(super) async fn drain(&self) -> bool {
        loop {
            match self.backlog() {
                (unread @ 1.., true) if unread != u64::MAX => tokio::time::sleep(POLL).await,
                (unread, _) => return unread == 0,
            }
        }
    }

    /// The bytes in the pipe, and whether it has a reader.
    fn backlog(&self) -> (u64, bool) {
        if !self.is_pipe {
            return (0, true);
        }
        let mut pipe = libc::pollfd { fd: libc::STDOUT_FILENO, events: 0, revents: 0 };
        // It stays negative after an error, and everything counts as unread.
        let mut unread: libc::c_int = -1;
        // SAFETY: each call writes only to the one local variable that it is given, which has the type that it expects.
        #[allow(unsafe_code)]
        unsafe {
            libc::poll(&raw mut pipe, 1, 0);
            libc::ioctl(pipe.fd, libc::FIONREAD, &raw mut unread);
        }
        (u64::try_from(unread).unwrap_or(u64::MAX), pipe.revents == 0)
    }
}
