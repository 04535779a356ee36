//! `--dry-run`, `--yes` and the question of the commands that discard data.
//!
//! A command runs all its checks, calls [`ConsentArgs::confirm`], and only then changes anything. Only a command that
//! was typed on a terminal asks, so that scripts need no flag if they name their cluster.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{Pid, tcgetpgrp};
use serde_json::{Map, Value, json};

use super::exit::{Answer, Exit, Failure, note};
use crate::node::DEFAULT_LISTEN;

/// Commands that remove something for good, or open a cluster to everybody, and do not ask.
const UNASKED: [&str; 7] = [
    "store remove",
    "region remove-peer",
    "region replace-peer",
    "user drop",
    "role drop",
    "token revoke",
    "auth disable",
];

/// Whether the command names no cluster. Such a command asks on a terminal even in a script.
static USES_DEFAULT_ADDRESS: AtomicBool = AtomicBool::new(false);

/// Whether [`check_address`] has found that the command names no cluster.
pub(super) fn uses_default_address() -> bool {
    USES_DEFAULT_ADDRESS.load(Ordering::Relaxed)
}

/// Whether the user can be asked. A shell makes a typed command the leader of the terminal's foreground process group.
/// A command in a script has the same terminal, but is not that leader.
fn is_interactive() -> bool {
    let is_typed = || tcgetpgrp(io::stdin()) == Ok(Pid::this());
    io::stdin().is_terminal() && io::stderr().is_terminal() && (uses_default_address() || is_typed())
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct ConsentArgs {
    /// Run all checks and show what would be discarded, but change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    pub(super) yes: bool,
}

/// What a command is about to do, and where.
#[derive(Clone, Debug)]
pub(super) struct Preview {
    action: String,
    lines: Vec<String>,
    fields: Map<String, Value>,
    is_harmless: bool,
}

impl Preview {
    /// `action` completes the sentence "This will ...", such as "drop space carts".
    pub(super) fn new(action: impl Into<String>) -> Self {
        Preview { action: action.into(), lines: Vec::new(), fields: Map::new(), is_harmless: false }
    }

    /// Names the cluster that loses the data.
    pub(super) fn cluster(self, id: u64, address: impl Display) -> Self {
        self.line(format!("cluster: {id} at {address}")).field("cluster_id", id).field("address", address.to_string())
    }

    /// Adds the line `label: value`, and a JSON field whose name is the label with underscores.
    pub(super) fn item(self, label: &str, value: impl Display + Into<Value>) -> Self {
        self.line(format!("{label}: {value}")).field(&label.replace(' ', "_"), value)
    }

    /// Adds a line to the text only.
    pub(super) fn line(mut self, line: impl Into<String>) -> Self {
        self.lines.push(line.into());
        self
    }

    /// Adds a field to the JSON only.
    pub(super) fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.to_owned(), value.into());
        self
    }

    /// Omits the question if nothing would be discarded.
    pub(super) fn harmless_if(self, is_harmless: bool) -> Self {
        Preview { is_harmless, ..self }
    }

    fn text(&self, verb: &str) -> String {
        self.lines.iter().fold(format!("This {verb} {}.\n", self.action), |text, line| text + "  " + line + "\n")
    }
}

impl ConsentArgs {
    /// Whether a preview would be shown. If not, the command need not count anything.
    pub(super) fn shows_preview(self) -> bool {
        self.dry_run || (!self.yes && is_interactive())
    }

    /// Returns the answer of a dry run, or `None` if the command is to go on.
    ///
    /// Blocks the thread while it asks. Call it before installing signal handlers, and start deadlines after it.
    pub(super) fn confirm(self, preview: &Preview, json: bool) -> Result<Option<Answer>, Failure> {
        if self.dry_run && json {
            let preview = preview.clone().field("dry_run", true).field("action", preview.action.as_str());
            return Ok(Some(Answer::json(&json!(preview.fields))));
        }
        if self.dry_run {
            return Ok(Some(Answer::ok(preview.text("would") + "Dry run: nothing was changed.\n")));
        }
        if preview.is_harmless || !self.shows_preview() {
            return Ok(None);
        }
        let mut reply = String::new();
        write!(io::stderr(), "{}Continue? [y/N] ", preview.text("will"))
            .and_then(|()| read_reply(&mut reply))
            .map_err(|error| Failure::error(format!("failed to ask for confirmation: {error}")))?;
        match reply.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(None),
            _ => Err(Failure::error("cancelled; nothing was changed")),
        }
    }
}

/// Leaves `reply` empty after Ctrl+C in `nokv shell`, which handles that signal. A read alone would be restarted.
fn read_reply(reply: &mut String) -> io::Result<()> {
    let stdin = io::stdin();
    match poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE) {
        Err(Errno::EINTR) => Ok(()),
        _ => stdin.read_line(reply).map(drop),
    }
}

/// Keeps a script that forgot `--addr` from destroying something in whichever cluster runs on its machine.
pub(super) fn check_address(mut matches: &ArgMatches) -> Result<(), Failure> {
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        path.push(name);
        matches = inner;
    }
    let source = |id: &str| matches.ids().find(|it| it.as_str() == id).and_then(|_| matches.value_source(id));
    let is_given = |id: &str| source(id) == Some(ValueSource::CommandLine);
    if source("addr") != Some(ValueSource::DefaultValue)
        || is_given("config")
        || std::env::var_os("NOKV_ADDR").is_some()
    {
        return Ok(());
    }
    USES_DEFAULT_ADDRESS.store(true, Ordering::Relaxed);
    let (name, asks) = (path.join(" "), source("yes").is_some());
    let is_harmless = (name == "delete" && is_given("key"))
        || (name == "restore" && is_given("status"))
        || (name == "replication verify" && !is_given("repair"));
    let is_confirmed = is_given("yes") || is_given("dry_run") || is_interactive();
    if (asks && !is_harmless && !is_confirmed) || (!asks && UNASKED.contains(&name.as_str())) {
        let or_yes = if asks { ", or confirm with --yes" } else { "" };
        let failure = Failure::usage(format!("`nokv {name}` is destructive, and no cluster was specified"));
        return Err(failure.with_advice(format!("add --addr {DEFAULT_LISTEN} or set NOKV_ADDR{or_yes}")));
    }
    Ok(())
}

/// An empty backup location, as an unset variable leaves it, means the nodes' first one. A restore refuses it. The
/// backup commands only say so, because a job that worked with release 0.3 must go on making backups.
pub(super) fn check_location(mut matches: &ArgMatches) -> Result<(), Failure> {
    let is_restore = matches.subcommand_name() == Some("restore");
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let is_empty = matches.try_get_one::<String>("location").ok().flatten().is_some_and(String::is_empty);
    if !is_empty || matches.value_source("location") != Some(ValueSource::CommandLine) {
        return Ok(());
    }
    if is_restore {
        let advice = "specify a URL, or omit it for the nodes' first --backup-location";
        return Err(Failure::usage("the backup location is empty").with_advice(advice));
    }
    note("--location is empty, so the nodes' first --backup-location is used");
    Ok(())
}

impl Failure {
    /// The same failure after a command's first change: exit code 3, with `remedy` as the advice.
    pub(super) fn after_change(self, remedy: impl Into<String>) -> Self {
        Failure { exit: Exit::Undetermined, ..self }.with_advice(remedy)
    }
}
