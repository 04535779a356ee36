//! go-redis resends a whole pipeline whose first reply is `TRYAGAIN` or `READONLY`. The protocol does not mark the end
//! of a pipeline, so its rest cannot be told from the next one, and runs. The first reply therefore keeps such a code
//! only if no command behind it can write, and otherwise begins with `NORESEND`. `READONLY` also makes go-redis connect
//! anew, and so find the new primary; it is kept wherever refusing the later writes makes that true.
//!
//! A single command must keep its code, and only time tells it from the first of a pipeline. Closing the connection
//! behind it would not be safe either: it may be the middle of a pipeline, which go-redis would then resend.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::input::Input;
use super::{Connection, Wire};
use crate::redis::commands::table::Command;
use crate::redis::exec::call::Call;
use crate::redis::exec::execute::not_executed;
use crate::redis::protocol::reply::{HISTORY_ENDED, Reply};

/// Less than a TCP segment or a client's buffer holds: so few bytes are not the first part of something longer.
const WHOLE_BYTES_MAX: usize = 512;
/// How long a longer command that has failed waits for another one to follow.
const FOLLOWER_WAIT: Duration = Duration::from_millis(20);
/// More than the buffers of a socket hold at both of its ends.
const REFUSED_BYTES_MAX: usize = 16 << 20;
/// How long writes are refused behind a `READONLY` that may be resent. A pipeline has arrived by then.
const READ_ONLY_TIME: Duration = Duration::from_secs(1);

/// The reply that all writes of a connection get for a moment, even if the cluster is promoted meanwhile.
pub(super) struct ReadOnly {
    error: String,
    began: Instant,
}

impl ReadOnly {
    pub(super) fn is_over(&self) -> bool {
        self.began.elapsed() >= READ_ONLY_TIME
    }
}

/// The commands since the connection was last idle.
#[derive(Default)]
pub(super) struct Pipeline {
    /// [`Input::received_bytes`] at its beginning.
    offset: usize,
    pub(super) commands: usize,
    /// Those that have run before the first reply, and have not written.
    harmless: usize,
    has_written: bool,
    /// All whole commands are decoded, so any other input is the beginning of something longer.
    pub(super) is_decoded: bool,
    has_reply: bool,
}

impl Pipeline {
    pub(super) fn after(input: &Input) -> Self {
        Self { offset: input.received_bytes(), ..Self::default() }
    }

    pub(super) fn note_outcomes(&mut self, calls: &[Call], replies: &[Reply]) {
        if !self.has_reply && replies.first().and_then(resent_error).is_some() {
            let outcomes = calls.iter().zip(replies);
            self.harmless = outcomes.filter(|(call, it)| !call.command.writes() || resent_error(it).is_some()).count();
            self.has_written = self.harmless < replies.len();
        }
    }

    /// Takes each reply in order. Returns its text if it would make a client resend the pipeline.
    pub(super) fn note_reply<'r>(&mut self, reply: &'r Reply) -> Option<&'r str> {
        if std::mem::replace(&mut self.has_reply, true) { None } else { resent_error(reply) }
    }
}

fn resent_error(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::HistoryEnded => Some(HISTORY_ENDED),
        Reply::Error(text) if text.starts_with("TRYAGAIN ") || text.starts_with("READONLY ") => Some(text),
        _ => None,
    }
}

impl Connection {
    /// A command was not served: all that has arrived is refused with it. Each part of a long pipeline would otherwise
    /// wait for a timeout of its own, until its client gives up and resends it.
    pub(super) fn fail_pipeline(&mut self, wire: &mut Wire) {
        if self.failed_until.is_none() {
            while wire.input.unread_bytes() < REFUSED_BYTES_MAX && wire.input.receive_arrived(&mut wire.socket) {}
            self.failed_until = Some(wire.input.received_bytes());
        }
    }

    /// Refuses a command that must not run behind an earlier one of its pipeline.
    pub(super) fn check_pipeline(&self, command: &Command) -> Result<(), Reply> {
        match &self.read_only {
            _ if self.failed_until.is_some() => Err(not_executed()),
            Some(refusal) if command.writes() => Err(Reply::error(refusal.error.clone())),
            _ => Ok(()),
        }
    }

    /// The first reply of a pipeline whose rest may write. `has_run_all` if no command is accepted and yet to run.
    pub(super) fn keep_from_repeating(&mut self, error: &str, has_run_all: bool) -> Reply {
        if !error.starts_with("READONLY ") || !has_run_all || self.pipeline.has_written {
            return Reply::error(format!("NORESEND {error}"));
        }
        self.read_only.get_or_insert_with(|| ReadOnly { error: error.to_owned(), began: Instant::now() });
        Reply::error(error.to_owned())
    }

    /// True if no command behind the one that got the `first` reply has written, or will.
    pub(super) async fn may_be_resent(&mut self, first: &Reply, wire: &mut Wire) -> bool {
        wire.input.receive_arrived(&mut wire.socket);
        let Pipeline { offset, commands, harmless, is_decoded, .. } = self.pipeline;
        let is_whole = wire.input.received_bytes().wrapping_sub(offset) <= WHOLE_BYTES_MAX;
        let has_more = wire.input.is_within() && !self.ends;
        if commands > 1 || has_more {
            let is_rest_refused = self.failed_until.is_some() && first.ends_pipeline() && !(has_more && is_decoded);
            return is_whole && (is_rest_refused || harmless == commands && !has_more);
        }
        // After an error of the socket, the connection ends at its next read.
        is_whole
            || self.ends
            || !matches!(timeout(FOLLOWER_WAIT, wire.input.receive(&mut wire.socket)).await, Ok(Ok(1..)))
    }
}
