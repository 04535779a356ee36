//! `nokv get` and `nokv scan`: committed values, now or as of a timestamp; raw ones with `--raw`.
//!
//! A key that is not there is distinguished from an empty value by the exit code and a note, never by an empty line
//! alone.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use nokv_client::{Client, Pair, ScanRange};
use nokv_gateway::ScanMode;
use nokv_topology::{KeyText, ValueText};
use serde_json::json;

use super::key_set_args::KeySetArgs;
use super::write_command::definite;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::Moment;

/// The most rows that one scan prints: all of them are held in memory.
pub(crate) const SCAN_LIMIT_MAX: u32 = 100_000;

#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    /// Key, as plain text or as hex:6b6579
    key: KeyText,
    #[command(flatten)]
    how: ReadArgs,
    /// Print the value as raw bytes, without a trailing newline
    #[arg(long, conflicts_with = "json")]
    bytes: bool,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ScanArgs {
    /// Start of the range (inclusive); - for no lower bound
    #[arg(default_value = "-")]
    start: KeyText,
    /// End of the range (exclusive); - for no upper bound
    end: Option<KeyText>,
    /// Return only keys with this prefix; with END, it requires --reverse
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<KeyText>,
    /// Maximum number of rows (1 to 100000)
    #[arg(long, default_value_t = 100, value_name = "ROWS",
          value_parser = clap::value_parser!(u32).range(1..=i64::from(SCAN_LIMIT_MAX)))]
    pub(crate) limit: u32,
    /// Print only the keys
    #[arg(long)]
    keys_only: bool,
    /// List the range in descending order, from END down to START
    #[arg(long, conflicts_with = "raw")]
    pub(crate) reverse: bool,
    #[command(flatten)]
    how: ReadArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
struct ReadArgs {
    /// Read raw keys, which are separate from transactional keys
    #[arg(long, conflicts_with_all = ["space", "bucket"])]
    raw: bool,
    #[command(flatten)]
    keys: KeySetArgs,
    /// Point in time to read at: a timestamp, an age (10m), a date (2026-01-31T12:00Z) or a snapshot name
    #[arg(long, value_name = "MOMENT", conflicts_with = "raw")]
    at: Option<Moment>,
}

impl ReadArgs {
    /// Whether a timestamp must be drawn, by this client's rules: a scan is a snapshot, a get is not.
    fn timestamps(&self, snapshot: bool) -> Timestamps {
        match &self.at {
            _ if !self.keys.is_plain() => Timestamps::Needed,
            Some(moment) => moment.timestamps(),
            None if snapshot && !self.raw => Timestamps::Needed,
            None => Timestamps::NotNeeded,
        }
    }
}

pub(crate) fn get(args: &GetArgs) -> Result<Answer, Failure> {
    let key = definite(&args.key)?;
    args.connect.with_client(args.how.timestamps(false), async |client: Client| {
        let found = match &args.how {
            ReadArgs { keys, at, .. } if !keys.is_plain() => {
                let (keys, at) = keys.open_at(&client, at.as_ref(), &args.connect).await?;
                keys.get(key.into(), at).await?
            }
            ReadArgs { raw: true, .. } => client.raw_get(key).await?,
            ReadArgs { at: Some(at), .. } => client.get_at(key, at.version(&client, &args.connect).await?).await?,
            ReadArgs { .. } => client.get(key).await?,
        };
        Ok(value_answer(&args.key, found, args.bytes, args.connect.output.json))
    })
}

/// What is printed of a key that was read; `as_bytes`: of its value, nothing but that.
pub(crate) fn value_answer(key: &KeyText, found: Option<Bytes>, as_bytes: bool, json: bool) -> Answer {
    let exit = if found.is_some() { Exit::Ok } else { Exit::Error };
    let value = found.as_ref().map(|bytes| ValueText::from_bytes(bytes.as_ref()));
    if json {
        let pair = with_base64(json!({ "key": key, "found": value.is_some(), "value": value }));
        return Answer::json(&pair).with_exit(exit);
    }
    match (found, value) {
        (Some(bytes), _) if as_bytes => Answer::ok(bytes),
        (Some(ref bytes), _) if let Some(text) = as_lines(bytes) => Answer::ok(format!("{text}\n")),
        (Some(_), Some(value)) => Answer::ok(format!("{value}\n")),
        _ => Answer::ok("").with_exit(exit).with_note(format!("{key}: no such key")),
    }
}

pub(crate) fn scan(args: &ScanArgs) -> Result<Answer, Failure> {
    // One more than asked for shows whether there are more.
    let (range, limit) = (args.range()?, args.limit as usize + 1);
    args.connect.with_client(args.how.timestamps(true), async |client: Client| {
        let pairs = if args.how.raw {
            client.raw_scan(range, limit).await?
        } else {
            let (keys, at) = args.how.keys.open_at(&client, args.how.at.as_ref(), &args.connect).await?;
            keys.scan(range, limit, ScanMode::new(args.reverse, args.keys_only), at).await?
        };
        Ok(args.answer(pairs))
    })
}

impl ScanArgs {
    /// A prefix may be combined with the bound from which the scan continues.
    pub(crate) fn range(&self) -> Result<ScanRange, Failure> {
        let range = ScanRange::new(self.start.as_bytes(), self.end.as_ref().map(KeyText::as_bytes).unwrap_or_default());
        let Some(prefix) = &self.prefix else { return Ok(range) };
        if self.end.is_some() && !self.reverse {
            return Err(Failure::usage("--prefix cannot be used with END, except to continue a scan with --reverse"));
        }
        let within = ScanRange::prefix(prefix.as_bytes());
        let end = [range.end, within.end].into_iter().filter(|end| !end.is_empty()).min().unwrap_or_default();
        Ok(ScanRange { start: range.start.max(within.start), end })
    }

    /// The output for `pairs`, which has one pair more than the limit if the scan is incomplete.
    pub(crate) fn answer(&self, mut pairs: Vec<Pair>) -> Answer {
        let limit = self.limit as usize;
        // END is exclusive, so a reverse scan continues with the last key that it has printed.
        let next = pairs.get(limit).and(pairs.get(limit - usize::from(self.reverse)));
        let next = next.map(|(key, _)| KeyText::from_bytes(key.as_ref()));
        pairs.truncate(limit);
        let key = |(key, _): &Pair| KeyText::from_bytes(key.as_ref());
        if self.connect.output.json {
            let row = |pair| if self.keys_only { with_base64(json!({ "key": key(pair) })) } else { row_json(pair) };
            return Answer::json(&json!({ "pairs": Vec::from_iter(pairs.iter().map(row)), "next": next }));
        }
        let row = |pair| if self.keys_only { format!("{}\n", key(pair)) } else { row_text(pair) };
        let how = if self.reverse { format!("with the arguments {}", self.start) } else { "from".to_owned() };
        let note = next.map(|next| format!("more rows are available; continue {how} {next}, or raise --limit"));
        Answer::ok(pairs.iter().map(row).collect::<String>()).with_notes(note)
    }
}

/// A value as text where it need not fit one line: with line breaks, tabs, and blanks at its ends. `None` if it has
/// anything else that a terminal would act on or hide, or if it would be taken for hexadecimal.
fn as_lines(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok().filter(|text| !text.starts_with("hex:"))?;
    let line = format!("[{}]", text.replace("\r\n", " ").replace(['\n', '\t'], " "));
    (ValueText::from_bytes(line.as_bytes()).to_string() == line).then_some(text)
}

/// A tab between key and value: neither ever shows one, for control characters are printed as hex.
pub(crate) fn row_text((key, value): &Pair) -> String {
    format!("{}\t{}\n", KeyText::from_bytes(key.as_ref()), ValueText::from_bytes(value.as_ref()))
}

pub(crate) fn row_json((key, value): &Pair) -> serde_json::Value {
    with_base64(json!({ "key": KeyText::from_bytes(key.as_ref()), "value": ValueText::from_bytes(value.as_ref()) }))
}

/// Adds `key_base64` and `value_base64` where `key` and `value` are printed as `hex:…`, which `nokv load` would
/// otherwise take for text. A value of several lines becomes text again; a key stays fit for a command line.
pub(super) fn with_base64(mut pair: serde_json::Value) -> serde_json::Value {
    for name in ["key", "value"] {
        let hex = pair.get(name).and_then(|field| field.as_str()).filter(|text| text.starts_with("hex:"));
        if let (Some(Ok(bytes)), Some(fields)) = (hex.map(str::parse::<ValueText>), pair.as_object_mut()) {
            let bytes = bytes.into_bytes();
            match as_lines(&bytes).filter(|_| name == "value") {
                Some(text) => fields.insert(name.to_owned(), text.into()),
                None => fields.insert(format!("{name}_base64"), STANDARD.encode(&bytes).into()),
            };
        }
    }
    pair
}
