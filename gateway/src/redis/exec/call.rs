//! A command that is ready to run, and its keys.
//! It can be run as often as need be.

use bytes::Bytes;
use nokv_percolator::failpoint;
use nokv_spaces::Database;

use super::view::Key;
use crate::redis::commands::table::{Access, Action, Command};
use crate::redis::protocol::decode::Request;
use crate::redis::protocol::reply::Reply;
use crate::testing::failpoints::LINDEX_WITHOUT_SNAPSHOT;

/// A command that is ready to run, and its keys.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) command: &'static Command,
    pub(crate) args: Request,
    /// The number of the database that its connection had selected.
    pub(crate) selected: usize,
    /// The database that it runs on. A connection looks it up before each run.
    pub(crate) database: Database,
}

impl Call {
    /// A command on a database, unless one of its keys has more bytes in the cluster than any may have.
    pub(crate) fn new(
        command: &'static Command,
        args: Request,
        database: Database,
        bytes_max: usize,
    ) -> Result<Self, Reply> {
        let is_too_long = |name: &Bytes| name.len() > bytes_max / 2 && database.entry(name).len() > bytes_max;
        if command.keys_of(&args).any(is_too_long) {
            let bytes_max = bytes_max.saturating_sub(database.entry(&[]).len());
            return Err(Reply::error(format!(
                "ERR a key is longer than {bytes_max} bytes (each zero byte counts as two)"
            )));
        }
        Ok(Self { command, args, selected: 0, database })
    }

    /// The entries that it names.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        let names = self.command.keys_of(&self.args);
        names.map(|name| Key { database: self.database, name: name.clone() })
    }

    /// The entry that it names, if it names no other.
    pub(crate) fn only_key(&self) -> Option<Key> {
        let mut keys = self.keys();
        let first = keys.next()?;
        keys.all(|key| key == first).then_some(first)
    }

    /// True if it uses one entry. A script may use any, and `COPY` may name another database.
    pub(crate) fn uses_one_key(&self) -> bool {
        matches!(self.command.action, Action::Entries(_) | Action::Waits(_))
            && self.command.name != "copy"
            && self.only_key().is_some()
    }

    /// True if it needs to know what its entries are, as far as that can be seen from outside.
    pub(crate) fn reads(&self) -> bool {
        match self.command.access {
            Access::None => false,
            Access::Reads | Access::ReadsMany | Access::Changes => true,
            Access::Sets => self.command.name == "set" && self.args.iter().skip(3).any(is_about_old),
        }
    }

    /// True if it reads several rows of a key, which must be of one moment.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.command.access == Access::ReadsMany
            && !(failpoint::is_on(LINDEX_WITHOUT_SNAPSHOT) && self.command.name == "lindex")
    }

    /// True if it reads many elements, and its reply depends on nothing but its arguments and the snapshot.
    pub(crate) fn shares_reply(&self) -> bool {
        let name = self.command.name;
        self.needs_snapshot()
            && matches!(self.command.action, Action::Entries(_))
            // Each client makes its own random choice, and has its own cursor.
            && !matches!(name, "hrandfield" | "srandmember" | "zrandmember" | "hscan" | "sscan" | "zscan")
    }

    /// Bytes of its arguments.
    pub(crate) fn bytes(&self) -> usize {
        self.args.iter().map(Bytes::len).sum()
    }
}

/// True for the options of `SET` that ask what is there.
fn is_about_old(option: &Bytes) -> bool {
    [&b"nx"[..], b"xx", b"get", b"keepttl"].iter().any(|known| option.eq_ignore_ascii_case(known))
}
