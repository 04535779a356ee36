//! `nokv db`: a directory without a server. One that a program uses by itself (`nokv-embedded`) is read and written;
//! one of a node that was stopped is read only, and nothing in it changes.

use std::fs::DirEntry;
use std::io::{self, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use nokv_client::ScanRange;
use nokv_embedded::{Db, Error};
use nokv_percolator::Timestamp;
use nokv_server::doctor::words::counted;
use nokv_topology::{KeyText, ValueText};
use serde_json::{Value, json};

use super::export_file::ExportFile;
use super::load_command::open_rewindable;
use super::read_command::{SCAN_LIMIT_MAX, row_json, row_text, value_answer};
use super::record_file::{FileArgs, Records, as_export, invalid_input, open};
use super::write_command::definite;
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::exit::{Answer, Failure};
use crate::cli::json::with_strings;
use crate::node::consistency::Parts;
use crate::stopped_node::{Seen, StoppedNode};

/// Rows of a node's directory that are read at a time.
const ROWS_PER_STEP: usize = 10_000;

#[derive(Clone, Debug, Args)]
pub(crate) struct DbArgs {
    #[command(subcommand)]
    command: DbCommand,
    /// Data directory of an embedded database (read-write) or of a stopped node (read-only)
    #[arg(long = "workdir", visible_alias = "dir", value_name = "DIR", global = true)]
    dir: Option<PathBuf>,
    /// Read the directory of a crashed node that cannot start; writes that are only in its Raft log are missing
    #[arg(long, global = true)]
    allow_incomplete: bool,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum DbCommand {
    /// Get the value of a key; exit code 1 if it is not found
    Get {
        /// Key, as plain text or as hex:6b6579
        key: KeyText,
    },
    /// List the keys and values in a range
    Scan {
        /// Start of the range (inclusive); - for no lower bound
        #[arg(default_value = "-")]
        start: KeyText,
        /// End of the range (exclusive); - for no upper bound
        #[arg(default_value = "-")]
        end: KeyText,
        /// Maximum number of rows (1 to 100000)
        #[arg(long, default_value_t = 100, value_name = "ROWS",
              value_parser = clap::value_parser!(u32).range(1..=i64::from(SCAN_LIMIT_MAX)))]
        limit: u32,
    },
    /// Set the value of a key; creates the directory if it is missing
    Put {
        /// Key, as plain text or as hex:6b6579
        key: KeyText,
        /// Value, as plain text or as hex:76616c7565
        value: ValueText,
    },
    /// Delete a key; succeeds even if the key does not exist
    Delete {
        /// Key, as plain text or as hex:6b6579
        key: KeyText,
    },
    /// Show the type of the directory and statistics on its contents
    Stats,
    /// Verify every file and count the keys; exit code 1 if anything is damaged
    Check,
    /// Copy an embedded database to a new directory
    Checkpoint {
        /// Destination directory; must not exist
        to: PathBuf,
    },
    /// Copy what can still be read from a damaged embedded database or single node to a new directory, and report what
    /// is missing. The damaged directory is not changed
    Salvage {
        /// Destination directory; must not exist
        to: PathBuf,
    },
    /// Export the plain keys to a file, without spaces; for a node, the transactional keys of its regions
    Export {
        /// Output file; - for standard output
        file: PathBuf,
    },
    /// Import an export, NDJSON, a JSON array or CSV, overwriting existing keys; an invalid file writes nothing
    Import {
        /// Input file; - for standard input
        file: PathBuf,
        #[command(flatten)]
        options: Box<FileArgs>,
        #[command(flatten)]
        consent: ConsentArgs,
    },
}

/// An open directory.
enum Opened {
    Program(Db),
    Node(StoppedNode),
}

pub(crate) fn run(args: &DbArgs) -> Result<Answer, Failure> {
    let dir = args.dir.as_deref().ok_or_else(|| Failure::usage("no data directory given; use --workdir DIR"))?;
    let to_read = || Opened::to_read(dir)?.complete(dir, args.allow_incomplete);
    match &args.command {
        DbCommand::Get { key } => get(&to_read()?, key, args.json),
        DbCommand::Scan { start, end, limit } => scan(&to_read()?, (start, end), *limit as usize, args.json),
        DbCommand::Put { key, value } => {
            let key = definite(key)?;
            write(to_fill(dir, "writing")?, args.json, |db| db.put(&key, value.clone().into_bytes()))
        }
        DbCommand::Delete { key } => {
            let key = definite(key)?;
            write(to_write(dir, "writing")?, args.json, |db| db.delete(&key))
        }
        DbCommand::Stats => stats(&to_read()?, args.json),
        DbCommand::Check => check(&Opened::to_read(dir)?, dir, args),
        DbCommand::Checkpoint { to } => {
            // What is in the log only can be copied by those alone who may write.
            let db = to_write(dir, "checkpoint")?;
            db.checkpoint(to)?;
            db.close()?;
            Ok(done(
                args.json,
                &json!({ "copied_to": to.display().to_string() }),
                format!("copied to {}", to.display()),
            ))
        }
        DbCommand::Salvage { to } => super::salvage_command::run(dir, to, args.json),
        DbCommand::Export { file } => export(&to_read()?, file, args.json),
        DbCommand::Import { file, options, consent } => import(dir, file, options, *consent, args.json),
    }
}

fn import(dir: &Path, path: &Path, options: &FileArgs, consent: ConsentArgs, json: bool) -> Result<Answer, Failure> {
    let options = options.parse(false)?;
    let shows_preview = consent.shows_preview() && (consent.dry_run || is_used(dir));
    let mut file = if shows_preview { open_rewindable(path) } else { open(path) }?;
    if shows_preview {
        let opened = is_used(dir).then(|| Opened::to_read(dir)).transpose()?;
        let db = opened.as_ref().map(|opened| opened.program("import")).transpose()?;
        let (start, mut pairs, mut replaced) = (file.stream_position().map_err(invalid_input)?, 0_u64, 0_u64);
        for record in Records::new(&file, options.clone()) {
            let record = record.map_err(invalid_input)?.record;
            let stored = db.map(|db| db.get(&record.key)).transpose()?.flatten();
            pairs += 1;
            replaced += u64::from(stored.is_some_and(|stored| stored != record.value));
        }
        file.seek(io::SeekFrom::Start(start)).map_err(invalid_input)?;
        let preview = Preview::new(format!("import {} into {}", path.display(), dir.display()));
        let preview = preview.item("pairs", pairs).item("values to replace", replaced).harmless_if(replaced == 0);
        if let Some(answer) = consent.confirm(&preview, json)? {
            return Ok(answer);
        }
    }
    let db = to_fill(dir, "import")?;
    let mut records = Records::counting_repeats(file, options);
    let pairs = db.import(as_export(&mut records)).map_err(|error| match error {
        Error::Stream(cause) => invalid_input(cause),
        error => error.into(),
    })?;
    db.close()?;
    Ok(records.report(pairs, 0, json))
}

impl Opened {
    fn to_read(dir: &Path) -> Result<Self, Failure> {
        match Db::open_read_only(dir) {
            Ok(db) => Ok(Self::Program(db)),
            Err(Error::BelongsToCluster { .. }) => match StoppedNode::open(dir) {
                Ok(Some(node)) => Ok(Self::Node(node)),
                Ok(None) => Err(Failure::error(format!("{} has not been initialized", dir.display()))),
                Err(error) => Err(Failure::error(error.to_string())),
            },
            Err(error) => Err(error.into()),
        }
    }

    /// Refuses the directory of a node that crashed, unless `allows_incomplete`.
    fn complete(self, dir: &Path, allows_incomplete: bool) -> Result<Self, Failure> {
        match &self {
            Self::Node(node) if !node.is_complete && !allows_incomplete => Err(Failure::error(format!(
                "cannot use the workdir {}: the node did not shut down gracefully, and some of its data is only in the \
                 Raft log; start it, then stop it with SIGTERM (Ctrl+C). If it does not start, use --allow-incomplete \
                 to read the rest",
                dir.display()
            ))),
            // A node whose identity was in a lost log looks like an embedded store with few keys, or none.
            Self::Program(_) if !allows_incomplete && Parts::read(dir, None).is_err() => Err(Failure::error(format!(
                "{} has a Raft log or placement data, but its database has lost the store identity and all later \
                 writes; keep the directory, and run `nokv db salvage`, or use --allow-incomplete to read what is left",
                dir.display()
            ))),
            _ => Ok(self),
        }
    }

    fn program(&self, what: &str) -> Result<&Db, Failure> {
        match self {
            Self::Program(db) => Ok(db),
            Self::Node(node) => Err(Failure::error(format!(
                "{what} requires an embedded database, but this directory belongs to store {}; start the node and use \
                 the cluster",
                node.ident.store
            ))),
        }
    }

    /// The keys that are there, in order; without a value where only other stores know what they have.
    fn rows(&self, (start, end): (&[u8], &[u8]), limit: usize) -> Result<Vec<(Bytes, Option<Bytes>)>, Failure> {
        match self {
            Self::Program(db) => {
                let snapshot = db.snapshot();
                let range = if end.is_empty() { snapshot.range(start..) } else { snapshot.range(start..end) };
                let rows = range.take(limit).map(|pair| pair.map(|(key, value)| (key, Some(value))));
                Ok(rows.collect::<Result<_, _>>()?)
            }
            Self::Node(node) => {
                let found = node.scan((start, end), limit, Timestamp::MAX);
                let found = found.map_err(|error| Failure::error(error.to_string()))?;
                let value = |seen| if let Seen::Decided(value) = seen { value } else { None };
                Ok(found.into_iter().map(|(key, seen)| (key, value(seen))).collect())
            }
        }
    }
}

fn get(opened: &Opened, key: &KeyText, json: bool) -> Result<Answer, Failure> {
    let bytes = definite(key)?;
    let found = match opened {
        Opened::Program(db) => db.get(&bytes)?,
        Opened::Node(node) => {
            match node.get(&bytes, Timestamp::MAX).map_err(|error| Failure::error(error.to_string()))? {
                Some(Seen::Decided(found)) => found,
                Some(Seen::Pending { start_ts, before }) => return Err(pending(key, start_ts, before.as_deref())),
                None => return Err(Failure::error(format!("{key} is not in any region of this store"))),
            }
        }
    };
    Ok(value_answer(key, found, false, json))
}

fn pending(key: &KeyText, start_ts: Timestamp, before: Option<&[u8]>) -> Failure {
    let before = before.map_or("nothing".to_owned(), |value| ValueText::from_bytes(value).to_string());
    Failure::error(format!(
        "{key} is locked by transaction {start_ts}, whose outcome is recorded on another store; previous value: \
         {before}"
    ))
}

fn scan(opened: &Opened, (start, end): (&KeyText, &KeyText), limit: usize, json: bool) -> Result<Answer, Failure> {
    // One more than asked for shows whether there are more.
    let mut found = Vec::new();
    for part in ScanRange::new(start.as_bytes(), end.as_bytes()).without_reserved() {
        found.extend(opened.rows((&part.start, &part.end), limit + 1 - found.len())?);
    }
    let next = found.get(limit).map(|(key, _)| KeyText::from_bytes(key.as_ref()));
    found.truncate(limit);
    let pending = found.iter().filter(|(_, value)| value.is_none()).count();
    let rows: Vec<_> = found.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    if json {
        let rows: Vec<_> = rows.iter().map(row_json).collect();
        return Ok(Answer::json(&json!({ "pairs": rows, "next": next, "pending": pending })));
    }
    let answer = Answer::ok(rows.iter().map(row_text).collect::<String>());
    let more = next.map(|next| format!("more rows are available; continue from {next}, or raise --limit"));
    let open = (pending > 0)
        .then(|| format!("{pending} keys were skipped: the outcome of their transactions is recorded on other stores"));
    Ok(answer.with_notes(more).with_notes(open))
}

fn is_used(dir: &Path) -> bool {
    let counts = |file: io::Result<DirEntry>| !file.is_ok_and(|file| file.file_name() == "lost+found");
    dir.read_dir().is_ok_and(|mut files| files.any(counts))
}

/// Opens a program's directory to write. It is only read until it is known to be one.
fn to_write(dir: &Path, what: &str) -> Result<Db, Failure> {
    Opened::to_read(dir)?.program(what)?;
    open_program(dir)
}

/// The same, but a missing or empty directory becomes a new database.
fn to_fill(dir: &Path, what: &str) -> Result<Db, Failure> {
    if is_used(dir) { to_write(dir, what) } else { open_program(dir) }
}

fn open_program(dir: &Path) -> Result<Db, Failure> {
    // Only the program knows how much history it keeps, so garbage collection is left to it.
    Ok(Db::builder(dir).history(Duration::MAX).open()?)
}

fn write(db: Db, json: bool, change: impl FnOnce(&Db) -> Result<Timestamp, Error>) -> Result<Answer, Failure> {
    let commit_ts = change(&db)?;
    db.close()?;
    Ok(done(json, &json!({ "commit_ts": commit_ts.0 }), format!("committed at {commit_ts}")))
}

fn stats(opened: &Opened, json: bool) -> Result<Answer, Failure> {
    match opened {
        Opened::Program(db) => {
            let stats = db.stats()?;
            let (newest, oldest) = (stats.newest, stats.safe_point);
            let value = json!({ "kind": "embedded", "bytes": stats.bytes, "newest_commit": newest.0,
                                "safe_point": oldest.0 });
            let text = format!(
                "embedded database\nbytes on disk   {}\nnewest commit   {newest}\nreadable from   {oldest}",
                stats.bytes
            );
            Ok(done(json, &value, text))
        }
        Opened::Node(node) => {
            let regions: Vec<Value> = node.regions.iter().map(region_json).collect();
            let (store, cluster) = (node.ident.store, node.ident.cluster);
            let text = format!("data directory of store {store} of cluster {cluster}\nregions   {}", regions.len());
            let value = json!({ "kind": "store", "store": store.0, "cluster": cluster, "regions": regions });
            Ok(done(json, &with_strings(&["store", "cluster"], value), text))
        }
    }
}

fn region_json(region: &nokv_proto::metapb::Region) -> Value {
    let bound = |key: &Bytes| nokv_percolator::Key::decode_encoded(key).map_or_else(|_| key.to_vec(), Into::into);
    json!({
        "id": region.id,
        "start": KeyText::from_bytes(bound(&region.start_key)),
        "end": KeyText::from_bytes(bound(&region.end_key)),
    })
}

fn check(opened: &Opened, dir: &Path, args: &DbArgs) -> Result<Answer, Failure> {
    match opened {
        Opened::Program(db) => {
            // It may be a node's that has lost its identity.
            Parts::read(dir, None)?;
            db.verify()?;
        }
        Opened::Node(node) => node.verify(dir)?,
    }
    if matches!(opened, Opened::Node(node) if !node.is_complete && !args.allow_incomplete) {
        let text = "no file is damaged; keys are not counted, because the node did not shut down gracefully";
        return Ok(done(args.json, &json!({ "keys": null, "bytes": null, "pending": null }), text.to_owned()));
    }
    count(opened, args.json)
}

fn count(opened: &Opened, json: bool) -> Result<Answer, Failure> {
    let (mut keys, mut bytes, mut pending, mut start) = (0, 0, 0, Vec::new());
    loop {
        let rows = opened.rows((&start, b""), ROWS_PER_STEP)?;
        for (key, value) in &rows {
            match value {
                Some(value) => (keys, bytes) = (keys + 1, bytes + key.len() + value.len()),
                None => pending += 1,
            }
        }
        let Some((last, _)) = rows.last().filter(|_| rows.len() == ROWS_PER_STEP) else { break };
        start = [&last[..], &[0]].concat();
    }
    if let Opened::Program(db) = opened {
        // A node's rows have them already.
        for name in db.spaces()? {
            for pair in db.space(&name)?.iter() {
                let (key, value) = pair?;
                (keys, bytes) = (keys + 1, bytes + key.len() + value.len());
            }
        }
    }
    let text = format!("{keys} keys verified, {bytes} bytes; {pending} depend on transactions on other stores");
    Ok(done(json, &json!({ "keys": keys, "bytes": bytes, "pending": pending }), text))
}

fn export(opened: &Opened, file: &Path, json: bool) -> Result<Answer, Failure> {
    let out = ExportFile::create(file)?;
    let (pairs, note) = export_to(opened, &*out.file)?;
    let text = format!("{} written to {}", counted(pairs, "pair"), file.display());
    let answer = if out.is_new_file() { done(json, &json!({ "pairs": pairs }), text) } else { Answer::ok("") };
    out.finish()?;
    Ok(answer.with_notes(note))
}

/// Returns the number of pairs, and what the export lacks.
fn export_to(opened: &Opened, out: impl Write) -> Result<(u64, Option<String>), Failure> {
    let node = match opened {
        Opened::Program(db) => {
            // A damaged list of spaces must not prevent the export of plain keys.
            let has_spaces = !db.spaces().is_ok_and(|names| names.is_empty());
            let note = "the spaces of this database are not exported; use `nokv db checkpoint` for a complete copy";
            return Ok((db.snapshot().iter().export(out)?, has_spaces.then(|| note.to_owned())));
        }
        Opened::Node(node) => node,
    };
    let (pairs, pending) = node.export(out).map_err(Failure::error)?;
    let notes = [
        Some("raw keys, spaces, users and old versions are not exported".to_owned()),
        (!node.has_all_keys()).then(|| "some regions have no replica on this store".to_owned()),
        node.missing_writes(),
        (pending > 0).then(|| format!("{pending} locked keys are exported as they were before their transactions")),
    ];
    Ok((pairs, Some(notes.into_iter().flatten().collect::<Vec<_>>().join("; "))))
}

fn done(json: bool, value: &Value, text: String) -> Answer {
    if json { Answer::json(value) } else { Answer::ok(format!("{text}\n")) }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidInput(_) => Failure::usage(error.to_string()),
            _ => Failure::error(error.to_string()),
        }
    }
}
