//! Running a script on the present thread, until it ends or breaks a bound.
//! The thread may wait: for the replies to its commands, which come from elsewhere.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, Variadic, VmState};
use nokv_proto::text::escaped;
use slog::{Logger, debug, info, warn};
use tokio::sync::{mpsc, oneshot};

use super::memory::{self, BYTES_MAX, Counted, NO_MEMORY};
use super::{bits, json, json_decode, msgpack, structs, values, variadic};
use crate::limits::memory::{Held, Pool};
use crate::redis::commands::server_commands::REDIS_VERSION;
use crate::redis::protocol::reply::Reply;

/// Instructions between two looks at the clock.
const INSTRUCTIONS: u32 = 1_000;
/// Characters of a message that `redis.log` writes.
const LOGGED_CHARS_MAX: usize = 64 << 10;
const PRELUDE: &str = include_str!("prelude.lua");
/// As Redis has it in its messages.
const NAME: &str = "@user_script";

/// A script with what it is given.
pub(in super::super) struct Script {
    pub(in super::super) text: Bytes,
    /// Its digest, by which messages name it.
    pub(in super::super) sha1: String,
    pub(in super::super) keys: Vec<Bytes>,
    pub(in super::super) args: Vec<Bytes>,
    /// Time that it may take, with its commands.
    pub(in super::super) time_max: Duration,
    pub(in super::super) log: Logger,
}

/// A command that a script calls, and where its reply goes.
pub(in super::super) struct Asked {
    pub(in super::super) args: Vec<Bytes>,
    pub(in super::super) reply: oneshot::Sender<Reply>,
}

/// How a script has ended.
#[derive(Debug, PartialEq)]
pub(in super::super) enum Ended {
    /// By itself. As in Redis, what it wrote before an error stays.
    Done(Reply),
    /// It did not start: the text does not compile.
    Invalid(String),
    /// It broke a bound: nothing of it is to be written.
    Stopped(String),
    /// Other requests left it no memory. Its whole transaction must fail, so that the client can retry it.
    Starved,
}

/// Runs a script, whose commands go to `calls`. Its memory is counted in `held`.
pub(in super::super) fn run(script: &Script, calls: &mpsc::Sender<Asked>, held: Held) -> Ended {
    let _counted = Counted::begin(held);
    let ended = try_run(script, calls);
    if memory::is_starved() {
        return Ended::Starved;
    }
    if memory::is_exhausted() {
        return Ended::Stopped(format!("ERR {}", too_large()));
    }
    ended.unwrap_or_else(|error| match error {
        mlua::Error::MemoryError(_) => Ended::Stopped(format!("ERR {}", too_large())),
        error => Ended::Stopped(format!("ERR the script was stopped: {error}")),
    })
}

fn try_run(script: &Script, calls: &mpsc::Sender<Asked>) -> mlua::Result<Ended> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new().catch_rust_panics(false))?;
    let _limited = memory::limit(&lua)?;
    let api = api(&lua, script, calls)?;
    let is_over = Rc::new(Cell::new(false));
    let over = is_over.clone();
    api.set("is_over", lua.create_function(move |_, ()| Ok(over.get() || memory::is_exhausted()))?)?;
    let lacked_memory = Rc::new(Cell::new(false));
    let lacked = lacked_memory.clone();
    api.set("text", lua.create_function(move |_, failure: Value| Ok(text_of(&failure, &lacked)))?)?;
    let start: Function = lua.load(PRELUDE).set_name("=prelude").set_mode(ChunkMode::Text).call(api)?;
    let chunk = lua.load(&script.text[..]).set_name(NAME).set_mode(ChunkMode::Text);
    let chunk = match chunk.into_function() {
        Ok(chunk) => chunk,
        Err(mlua::Error::SyntaxError { message, .. }) => {
            return Ok(Ended::Invalid(no_script(&message)));
        }
        Err(error) => return Err(error),
    };
    stop_in_time(&lua, script.time_max, is_over.clone())?;
    let ended: mlua::Result<(bool, Value)> = start.call(chunk);
    lua.remove_hook();
    if is_over.get() {
        let time = script.time_max;
        return Ok(Ended::Stopped(format!("ERR the script ran for more than {time:?}; nothing was written")));
    }
    let (has_succeeded, value) = ended?;
    if has_succeeded {
        return Ok(Ended::Done(values::to_reply(&value)?));
    }
    let Value::Table(failure) = value else {
        // Without memory there is none for a table either.
        let text = value.as_string().map(|text| text.to_string_lossy()).unwrap_or_default();
        let text = if text.contains(NO_MEMORY) { too_large() } else { format!("{text}; nothing was written") };
        return Ok(Ended::Stopped(format!("ERR {text}")));
    };
    let text = String::from_utf8_lossy(&failure.raw_get::<mlua::LuaString>("err")?.as_bytes()).into_owned();
    // A script may raise an error with the same words.
    if lacked_memory.get() && text.contains(NO_MEMORY) {
        return Ok(Ended::Stopped(format!("ERR {}", too_large())));
    }
    let place = match failure.raw_get::<Option<usize>>("where")? {
        Some(line) => format!(", on {NAME}:{line}."),
        None => String::new(),
    };
    Ok(Ended::Done(Reply::error(format!("{text} script: {}{place}", script.sha1))))
}

/// The error that running this text would begin with, if it is no script.
pub(in super::super) fn compile(text: &[u8]) -> Result<(), String> {
    // The caller's thread must not wait for shared memory.
    static UNSHARED: Pool = Pool::new(usize::MAX / 2);
    let (_counted, lua) = (Counted::begin(UNSHARED.open()), Lua::new());
    let chunk = memory::limit(&lua)
        .and_then(|_limited| lua.load(text).set_name(NAME).set_mode(ChunkMode::Text).into_function());
    chunk.map(drop).map_err(|error| match error {
        mlua::Error::SyntaxError { message, .. } => no_script(&message),
        error => format!("ERR {error}"),
    })
}

fn no_script(message: &str) -> String {
    format!("ERR Error compiling script (new function): {message}")
}

fn too_large() -> String {
    format!("the script needed more than {} MiB; nothing was written", BYTES_MAX >> 20)
}

/// Has a script fail once its time is over. The prelude sees to it that no script goes on by catching that.
fn stop_in_time(lua: &Lua, time_max: Duration, is_over: Rc<Cell<bool>>) -> mlua::Result<()> {
    let began = Instant::now();
    lua.set_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS), move |_, _| {
        if began.elapsed() < time_max && !memory::is_exhausted() {
            return Ok(VmState::Continue);
        }
        is_over.set(true);
        Err(mlua::Error::runtime("script timed out"))
    })
}

/// What the prelude is given.
fn api(lua: &Lua, script: &Script, calls: &mpsc::Sender<Asked>) -> mlua::Result<Table> {
    let is_third = Rc::new(Cell::new(false));
    let api = lua.create_table()?;
    api.set("keys", strings(lua, &script.keys)?)?;
    api.set("args", strings(lua, &script.args)?)?;
    let (calls, third) = (calls.clone(), is_third.clone());
    let (calls_too, third_too) = (calls.clone(), third.clone());
    api.set(
        "call",
        variadic::function(lua, move |lua, args| match call(&args, &calls)? {
            Reply::Error(text) => Err(mlua::Error::RuntimeError(text)),
            reply => values::to_lua(lua, reply, third.get()),
        })?,
    )?;
    api.set(
        "pcall",
        variadic::function(lua, move |lua, args| values::to_lua(lua, call(&args, &calls_too)?, third_too.get()))?,
    )?;
    let third = is_third.clone();
    api.set(
        "setresp",
        variadic::function(lua, move |lua, args: Variadic<Value>| match args[..] {
            [Value::Integer(version @ (2 | 3))] => {
                third.set(version == 3);
                Ok((true, Value::Nil))
            }
            [_] => Ok((false, values::error(lua, "ERR RESP version must be 2 or 3.")?)),
            _ => Ok((false, values::error(lua, "ERR redis.setresp() requires one argument.")?)),
        })?,
    )?;
    let log = script.log.clone();
    api.set("log", variadic::function(lua, move |lua, args| write_log(lua, &args, &log))?)?;
    api.set("sha1hex", variadic::function(lua, sha1hex)?)?;
    api.set(
        "error_text",
        lua.create_function(|lua, text: mlua::LuaString| lua.create_string(error_text(&text.as_bytes())))?,
    )?;
    api.set("where", lua.create_function(|lua, ()| Ok(line_of(lua)))?)?;
    let began = Instant::now();
    api.set("clock", lua.create_function(move |_, ()| Ok(began.elapsed().as_secs_f64()))?)?;
    let random = Rc::new(RefCell::new(fastrand::Rng::new()));
    let seeded = random.clone();
    api.set("random", lua.create_function(move |_, ()| Ok(random.borrow_mut().f64()))?)?;
    api.set(
        "seed",
        lua.create_function(move |_, seed: f64| {
            seeded.borrow_mut().seed(seed.to_bits());
            Ok(())
        })?,
    )?;
    api.set("version", REDIS_VERSION)?;
    let parts = REDIS_VERSION.split('.').map(|part| part.parse::<u32>().unwrap_or_default());
    api.set("version_number", parts.fold(0, |number, part| number << 8 | part))?;
    api.set("null", Value::NULL)?;
    api.set("encode", lua.create_function(json::encode)?)?;
    api.set("decode", lua.create_function(json_decode::decode)?)?;
    api.set("bit", bits::library(lua)?)?;
    api.set("msgpack", msgpack::library(lua)?)?;
    api.set("struct", structs::library(lua)?)?;
    Ok(api)
}

/// Filled one string at a time, because mlua can hold only some thousand references at once.
fn strings(lua: &Lua, texts: &[Bytes]) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(texts.len(), 0)?;
    for (place, text) in texts.iter().enumerate() {
        table.raw_set(place + 1, lua.create_string(text)?)?;
    }
    Ok(table)
}

/// The text of an error that came from here. Sets `lacked_memory` if the memory limit caused it.
fn text_of(failure: &Value, lacked_memory: &Cell<bool>) -> String {
    let Value::Error(error) = failure else { return format!("ERR {}", failure.type_name()) };
    let mut error = &**error;
    while let mlua::Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    match error {
        mlua::Error::RuntimeError(text) => text.clone(),
        mlua::Error::MemoryError(text) => {
            lacked_memory.set(true);
            text.clone()
        }
        error => format!("ERR {error}"),
    }
}

/// The reply to a command.
fn call(args: &Variadic<Value>, calls: &mpsc::Sender<Asked>) -> mlua::Result<Reply> {
    if args.is_empty() {
        return Ok(Reply::error("ERR Please specify at least one argument for this redis lib call"));
    }
    check_size(args)?;
    let Some(args) = args.iter().map(values::argument).collect() else {
        return Ok(Reply::error("ERR Lua redis lib command arguments must be strings or integers"));
    };
    let (reply, replied) = oneshot::channel();
    let gone = || mlua::Error::runtime("the gateway has abandoned the script");
    calls.blocking_send(Asked { args, reply }).map_err(|_| gone())?;
    replied.blocking_recv().map_err(|_| gone())
}

/// Refuses arguments whose copies would exceed the memory limit.
fn check_size(args: &[Value]) -> mlua::Result<()> {
    memory::check(args.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len()).sum())
}

fn sha1hex(lua: &Lua, args: Variadic<Value>) -> mlua::Result<(bool, Value)> {
    match &args[..] {
        [value] => {
            let text = values::argument(value).unwrap_or_default();
            Ok((true, Value::String(lua.create_string(values::sha1(&text))?)))
        }
        _ => Ok((false, values::error(lua, "ERR wrong number of arguments")?)),
    }
}

/// An error has a code before its text.
fn error_text(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    if text.contains(&b' ') { text.to_vec() } else { [b"ERR ", text].concat() }
}

fn write_log(lua: &Lua, args: &Variadic<Value>, log: &Logger) -> mlua::Result<(bool, Value)> {
    let refused = |text| Ok((false, values::error(lua, text)?));
    let [level, texts @ ..] = &args[..] else { return refused("ERR redis.log() requires two arguments or more.") };
    if texts.is_empty() {
        return refused("ERR redis.log() requires two arguments or more.");
    }
    let Some(level) = level.as_i64() else { return refused("ERR First argument must be a number (log level).") };
    check_size(texts)?;
    let texts: Vec<_> = texts.iter().filter_map(values::argument).collect();
    // Line breaks would forge log records, and control characters would reach the reader's terminal.
    let text: String = String::from_utf8_lossy(&texts.join(&b' ')).chars().take(LOGGED_CHARS_MAX).collect();
    let text: String = escaped(&text).chars().take(LOGGED_CHARS_MAX).collect();
    match level {
        0 | 1 => debug!(log, "script log message"; "text" => text),
        2 => info!(log, "script log message"; "text" => text),
        3 => warn!(log, "script log message"; "text" => text),
        _ => return refused("ERR Invalid debug level."),
    }
    Ok((true, Value::Nil))
}

/// The line of the script that is being run.
fn line_of(lua: &Lua) -> Option<usize> {
    let mut level = 0;
    loop {
        let (is_script, line) = lua.inspect_stack(level, |place| {
            (place.source().source.is_some_and(|source| source == NAME), place.current_line())
        })?;
        if is_script {
            return line;
        }
        level += 1;
    }
}
