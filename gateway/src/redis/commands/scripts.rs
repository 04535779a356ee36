//! `EVAL` and its like: scripts by their text or digest, each a part of a transaction as other commands are.
//! Digests are remembered here; those that clients loaded on purpose are in the cluster too, for all gateways.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Error, ErrorCode, Result, ScanRange};
use nokv_spaces::{AccountId, Database, Scripts as Records};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::ranges::Range;
use super::server_commands::time_reply;
use super::table::{Action, BadCall, Command, look_up};
use crate::limits::budget::{Budget, no_memory};
use crate::redis::connection::serve::Shared;
use crate::redis::exec::attempt::Attempt;
use crate::redis::exec::call::Call;
use crate::redis::exec::database::{DATABASES, number_of_database};
use crate::redis::exec::view::Stop;
use crate::redis::protocol::decode::Request;
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;
use crate::redis::script::{Asked, Ended, Script, WAIT_MAX, compile, run, sha1};
use crate::threads;

/// Texts that are remembered. Beyond that all are forgotten, and clients send them again.
const TEXT_BYTES_MAX: usize = 32 << 20;
/// Time that a script may take, with its commands.
const TIME_MAX: Duration = Duration::from_secs(5);
/// Scripts at once; each may have some memory.
const RUNNING_MAX: usize = 32;
/// Time that a script has to notice that it is over. One that does not, within a search for a pattern perhaps, is left
/// behind.
const GRACE: Duration = Duration::from_secs(1);

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// How `EVAL` and its like differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Evaluation {
    /// The script is named by its digest.
    pub(crate) by_digest: bool,
    pub(crate) is_read_only: bool,
}

/// What is done with the scripts that are remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Memory {
    Load,
    Exists,
    Flush,
}

/// Scripts of a gateway.
pub(crate) struct Scripts {
    known: Mutex<Known>,
    running: Arc<Semaphore>,
    time_max: Duration,
}

#[derive(Default)]
struct Known {
    texts: HashMap<String, Bytes>,
    bytes: usize,
}

/// What the commands of one script share.
struct Run {
    database: Database,
    is_read_only: bool,
    /// The result of its first `TIME`.
    time_us: Option<u64>,
}

impl Default for Scripts {
    fn default() -> Self {
        Self::with_time_max(TIME_MAX)
    }
}

impl Scripts {
    pub(crate) fn with_time_max(time_max: Duration) -> Self {
        Self { known: Mutex::default(), running: Arc::new(Semaphore::new(RUNNING_MAX)), time_max }
    }

    fn add(&self, text: &Bytes) -> String {
        let digest = sha1(text);
        let mut known = self.known.lock();
        if known.bytes + text.len() > TEXT_BYTES_MAX {
            *known = Known::default();
        }
        if !known.texts.contains_key(&digest) {
            // A copy, because `text` keeps the whole buffer of its connection alive.
            known.texts.insert(digest.clone(), Bytes::copy_from_slice(text));
            known.bytes += text.len();
        }
        digest
    }
}

impl Shared {
    /// The script with this digest.
    async fn script(&self, account: AccountId, digest: &str) -> Result<Option<Bytes>> {
        if let Some(text) = self.scripts.known.lock().texts.get(digest) {
            return Ok(Some(text.clone()));
        }
        let record = self.gateway.client().get(Records::key(account, digest)).await?;
        let text = record.and_then(|record| Records::decode(&record).ok());
        text.iter().for_each(|text| drop(self.scripts.add(text)));
        Ok(text)
    }

    /// `SCRIPT` and what follows.
    pub(crate) async fn remember(&self, what: Memory, call: &Call) -> Result<Reply> {
        let account = call.database.space().account;
        let [_, _, rest @ ..] = &call.args[..] else { return Ok(Reply::error("ERR syntax error")) };
        let client = self.gateway.client();
        match (what, rest) {
            (Memory::Load, [text]) => {
                if let Err(refused) = without_flags(text).and_then(|(text, _)| compile(&text)) {
                    return Ok(Reply::error(refused));
                }
                let digest = self.scripts.add(text);
                match client.put(Records::key(account, &digest), Records::record(text)).await {
                    // On a standby only this gateway knows it, as on a replica of Redis.
                    Err(error) if error.code() != ErrorCode::ReadOnly => Err(error),
                    _ => Ok(Reply::text(digest)),
                }
            }
            (Memory::Exists, digests) => {
                let mut found = Vec::with_capacity(digests.len());
                for digest in digests {
                    let is_there = match digest_of(digest) {
                        Some(digest) => self.script(account, &digest).await?.is_some(),
                        None => false,
                    };
                    found.push(Reply::Integer(i64::from(is_there)));
                }
                Ok(Reply::Array(found))
            }
            (Memory::Flush, [] | [_])
                if rest
                    .iter()
                    .all(|word| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async")) =>
            {
                *self.scripts.known.lock() = Known::default();
                let (start, end) = Records::all(account);
                client.delete_range(ScanRange { start, end }).await?;
                Ok(Reply::OK)
            }
            (Memory::Flush, _) => Ok(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            (Memory::Load, _) => Ok(Reply::error("ERR wrong number of arguments for 'script|load' command")),
        }
    }
}

/// A digest in small letters; `None` if it is none.
fn digest_of(text: &[u8]) -> Option<String> {
    let is_one = text.len() == 40 && text.iter().all(u8::is_ascii_hexdigit);
    is_one.then(|| String::from_utf8_lossy(text).to_ascii_lowercase())
}

/// A script without its first line, if that is about how to run it, and whether it may only read.
fn without_flags(text: &Bytes) -> Result<(Bytes, bool), String> {
    if !text.starts_with(b"#!") {
        return Ok((text.clone(), false));
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid script shebang")?;
    let line = String::from_utf8_lossy(text.get(2..end).unwrap_or_default()).into_owned();
    let mut words = line.split_whitespace();
    match words.next() {
        Some("lua") => {}
        other => return Err(format!("ERR Unexpected engine in script shebang: {}", other.unwrap_or_default())),
    }
    let mut is_read_only = false;
    for word in words {
        let flags = word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for flag in flags.split(',') {
            match flag {
                "no-writes" => is_read_only = true,
                // What they allow is no question here.
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" | "" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    // The line's end stays, so that errors name the right lines.
    Ok((text.slice(end..), is_read_only))
}

impl Attempt<'_> {
    /// Runs a script on what the commands before it have left.
    pub(crate) async fn evaluate(&mut self, how: Evaluation, call: &Call) -> Result<Reply> {
        let [_, named, count, rest @ ..] = &call.args[..] else { return Ok(Reply::error("ERR syntax error")) };
        if how.by_digest && named.len() != 40 {
            return Ok(Reply::error(NO_SCRIPT));
        }
        let Some(count) = integer(count) else {
            return Ok(Reply::error("ERR value is not an integer or out of range"));
        };
        let Ok(count) = usize::try_from(count) else { return Ok(Reply::error("ERR Number of keys can't be negative")) };
        let Some((keys, args)) = rest.split_at_checked(count) else {
            return Ok(Reply::error("ERR Number of keys can't be greater than number of args"));
        };
        let (text, digest) = if how.by_digest {
            let digest = digest_of(named).unwrap_or_default();
            let found = if digest.is_empty() {
                None
            } else {
                self.shared.script(call.database.space().account, &digest).await?
            };
            let Some(text) = found else { return Ok(Reply::error(NO_SCRIPT)) };
            (text, digest)
        } else {
            (named.clone(), sha1(named))
        };
        let (script, is_read_only) = match without_flags(&text) {
            Ok(script) => script,
            Err(refused) => return Ok(Reply::error(refused)),
        };
        let log = self.shared.gateway.log().clone();
        let (keys, args) = (keys.to_vec(), args.to_vec());
        let script = Script { text: script, sha1: digest, keys, args, time_max: self.shared.scripts.time_max, log };
        self.view.set_savepoint();
        let ended = self.run_script(script, call.database, is_read_only || how.is_read_only).await?;
        self.view.release_savepoint();
        if !how.by_digest && !matches!(ended, Ended::Invalid(_)) {
            self.shared.scripts.add(&text);
        }
        match ended {
            Ended::Done(reply) => Ok(reply),
            Ended::Stopped(reason) if self.is_block => {
                self.stopped_script = Some(reason.clone());
                Ok(Reply::error(reason))
            }
            Ended::Invalid(text) | Ended::Stopped(text) => Ok(Reply::error(text)),
            Ended::Starved => Err(no_memory(WAIT_MAX)),
        }
    }

    async fn run_script(&mut self, script: Script, database: Database, is_read_only: bool) -> Result<Ended> {
        let place = timeout(self.shared.deadline(), self.shared.scripts.running.clone().acquire_owned());
        let Ok(Ok(place)) = place.await else {
            // Not a reply: the other commands of the transaction must not be committed without the script.
            let last = "too many scripts are running; nothing was written".to_owned();
            return Err(Error::Unavailable { operation: "starting a script", waited: self.shared.deadline(), last });
        };
        let (calls, mut asked) = mpsc::channel::<Asked>(1);
        let held = Budget::held();
        let running = threads::spawn(move || {
            let _place = place;
            run(&script, &calls, held)
        });
        let mut state = Run { database, is_read_only, time_us: None };
        let stopped = loop {
            match timeout(self.shared.scripts.time_max + GRACE, threads::wait(asked.recv())).await {
                Ok(Some(Asked { args, reply })) => {
                    let outcome = self.run_called(args, &mut state).await?;
                    // A script that is gone needs no reply.
                    let _ = reply.send(outcome);
                }
                Ok(None) => match threads::wait(running).await {
                    Ok(Ended::Stopped(text)) => break text,
                    Ok(ended) => return Ok(ended),
                    Err(_) => break "ERR the script was stopped; nothing was written".to_owned(),
                },
                Err(_) => break "ERR the script did not respond and was abandoned; nothing was written".to_owned(),
            }
        };
        self.view.roll_back();
        Ok(Ended::Stopped(stopped))
    }

    /// Runs a command that a script calls.
    async fn run_called(&mut self, args: Request, state: &mut Run) -> Result<Reply> {
        let command = match look_up(&args) {
            Ok(command) => command,
            Err(BadCall::Arity(_)) => {
                return Ok(Reply::error("ERR Wrong number of args calling Redis command from script"));
            }
            Err(BadCall::Unknown(_)) => return Ok(Reply::error("ERR Unknown Redis command called from script")),
        };
        if command.writes() && state.is_read_only {
            return Ok(Reply::error("ERR Write commands are not allowed from read-only scripts."));
        }
        match command.action {
            Action::Entries(_) => {}
            // Redis 7.0 allows these two of the blocking commands. They do not block in a script.
            Action::Waits(_) if matches!(command.name, "blmpop" | "bzmpop") => {}
            Action::Session(_)
            | Action::BarrierCommand(_)
            | Action::Waits(_)
            | Action::Script(_)
            | Action::Range(Range::Scripts(_)) => {
                return self.run_simple(command, &args, state).await;
            }
            Action::Range(_) => {}
        }
        match Call::new(command, args, state.database, self.shared.limits.key_bytes) {
            // It is never a script again.
            Ok(call) => Box::pin(self.run_one(&call, &[])).await,
            Err(refused) => Ok(refused),
        }
    }

    /// The few commands without keys that make sense in a script.
    async fn run_simple(&mut self, command: &Command, args: &[Bytes], state: &mut Run) -> Result<Reply> {
        match (command.name, args) {
            ("ping", [_]) => Ok(Reply::Simple("PONG")),
            ("ping" | "echo", [_, text]) => Ok(Reply::Bulk(text.clone())),
            ("ping", _) => Ok(Reply::error("ERR wrong number of arguments for 'ping' command")),
            ("time", _) => {
                // Not the transaction's time, which the scripts of several clients may share.
                let now_us = match state.time_us {
                    Some(now_us) => now_us,
                    None => self.shared.clock.unique_us(self.shared.gateway.client()).await?,
                };
                state.time_us = Some(now_us);
                Ok(time_reply(now_us))
            }
            ("select", [_, number]) => match number_of_database(number) {
                Ok(number)
                    if (state.is_read_only || self.is_rehearsal) && self.shared.databases.known(number).is_none() =>
                {
                    let databases = &self.shared.databases;
                    let existing = databases.decode(self.read_range(databases.records(), DATABASES).await?)?;
                    state.database = existing.iter().find(|it| it.0 == number).map_or(databases.absent(), |it| it.1);
                    Ok(Reply::OK)
                }
                Ok(number) => {
                    state.database = self.shared.databases.open(self.shared.gateway.client(), number).await?;
                    Ok(Reply::OK)
                }
                Err(Stop::Error(text)) => Ok(Reply::error(text)),
                Err(_) => Ok(Reply::error("ERR DB index is out of range")),
            },
            _ => Ok(Reply::error("ERR This Redis command is not allowed from script")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_says_how_to_run_a_script() {
        let split = |text: &str| without_flags(&Bytes::copy_from_slice(text.as_bytes()));
        assert_eq!(split("return 1"), Ok(("return 1".into(), false)));
        assert_eq!(split("#!lua\nreturn 1"), Ok(("\nreturn 1".into(), false)));
        assert_eq!(split("#!lua flags=no-writes,allow-stale\nreturn 1"), Ok(("\nreturn 1".into(), true)));
        for (text, refused) in [
            ("#!lua", "ERR Invalid script shebang"),
            ("#!js\n1", "ERR Unexpected engine in script shebang: js"),
            ("#!lua flags=x\n1", "ERR Unexpected flag in script shebang: x"),
            ("#!lua name=x\n1", "ERR Unknown lua shebang option: name=x"),
        ] {
            assert_eq!(split(text).unwrap_err(), refused);
        }
    }

    #[test]
    fn texts_are_remembered_up_to_a_bound() {
        let scripts = Scripts::default();
        let digest = scripts.add(&"return 1".into());
        assert_eq!(digest, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert!(scripts.known.lock().texts.contains_key(&digest));
        let large = Bytes::from(vec![b' '; TEXT_BYTES_MAX - 4]);
        scripts.add(&large);
        assert!(!scripts.known.lock().texts.contains_key(&digest));
    }

    #[tokio::test(start_paused = true)]
    async fn a_script_that_cannot_start_fails_its_whole_transaction() {
        let client = nokv_client::Client::connect_to_cluster([], nokv_client::Options::default());
        let shared = Shared::new(crate::Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
        let _running = shared.scripts.running.acquire_many(RUNNING_MAX.try_into().unwrap()).await.unwrap();
        shared.clock.note(nokv_client::Timestamp(1));
        let args: Request = ["EVAL", "return 1", "0"].map(Bytes::from).into();
        let Ok(command) = look_up(&args) else { panic!("EVAL is a command") };
        let call = Call::new(command, args, Database::new(nokv_spaces::SpaceId(1)), 100).unwrap();
        let outcome = Attempt::of_newest(&shared).await.unwrap().run(&[call]).await;
        assert!(matches!(outcome, Err(Error::Unavailable { operation: "starting a script", .. })), "{outcome:?}");
    }
}
