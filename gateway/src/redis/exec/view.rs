//! What a transaction knows: entries and elements that it has read, and those that it changes. Commands run on this
//! alone. What they lack is read for them, and they run again; so they read first, and change only when nothing is
//! missing.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Mutation, ScanRange, Timestamp};
use nokv_spaces::{Damage, Database, Type, Value};

use super::database::Databases;
use super::elements::{Elements, Span};
use crate::redis::commands::cursors::Cursors;
use crate::redis::protocol::reply::Reply;

/// An entry of a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    pub(crate) database: Database,
    pub(crate) name: Bytes,
}

impl Key {
    /// Its key in the cluster.
    pub(crate) fn entry(&self) -> Bytes {
        self.database.entry(&self.name)
    }
}

/// What has to be read before a command can go on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Unread {
    Entry(Key),
    /// Elements, by their keys in the cluster.
    Elements(Vec<Bytes>),
    Span(Span),
    /// The number of elements of a range.
    Count(ScanRange),
}

/// Reason why a command has no reply yet, or never will have another than an error.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stop {
    /// The reply is this error.
    Error(Cow<'static, str>),
    /// This has to be read first.
    Unread(Unread),
    /// A collection is to be created, and the view has no generation for it.
    NoGeneration,
    /// The database with this number has to be opened first.
    Unopened(usize),
}

pub(crate) type Outcome<T = Reply> = Result<T, Stop>;

impl Stop {
    pub(crate) const SYNTAX: Self = Self::Error(Cow::Borrowed("ERR syntax error"));
    pub(crate) const NOT_AN_INTEGER: Self = Self::Error(Cow::Borrowed("ERR value is not an integer or out of range"));
    pub(crate) const WRONG_TYPE: Self =
        Self::Error(Cow::Borrowed("WRONGTYPE Operation against a key holding the wrong kind of value"));

    pub(crate) fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }
}

#[derive(Clone, Debug)]
struct Known {
    value: Result<Option<Value>, Damage>,
    is_changed: bool,
    /// When the value that was read expires, if it had not yet.
    expires_at_ms: Option<u64>,
}

impl Known {
    fn changed_bytes(&self) -> usize {
        match &self.value {
            Ok(Some(value)) if self.is_changed => value.payload.len(),
            _ => 0,
        }
    }
}

/// The entries and elements that a transaction has read or changed. Commands run on this view only.
#[derive(Debug)]
pub(crate) struct View {
    now: Timestamp,
    entries: BTreeMap<Key, Known>,
    /// Bytes of the values of changed entries.
    changed_bytes: usize,
    /// While there is a savepoint: what was known at that moment of the entries that have changed since.
    undo: Option<BTreeMap<Key, Option<Known>>>,
    pub(crate) elements: Elements,
    /// A timestamp that nobody else has drawn: the generation of collections that are created now. A key gets it once.
    generation: Option<u64>,
    created: BTreeMap<Key, u64>,
    /// What a command's random choices are made of, so that it makes the same ones when it runs again.
    pub(crate) seed: u64,
    /// Commands run only to see what they will lack, and change nothing.
    pub(crate) is_trial: bool,
}

impl View {
    /// The view of a transaction that reads at `now`, as far as times to live are concerned.
    pub(crate) fn new(now: Timestamp) -> Self {
        let (entries, created) = (BTreeMap::new(), BTreeMap::new());
        Self {
            now,
            entries,
            changed_bytes: 0,
            undo: None,
            elements: Elements::default(),
            generation: None,
            created,
            seed: fastrand::u64(..),
            is_trial: false,
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.now
    }

    /// Sets the moment that it reads at, which is a timestamp that nobody else has drawn.
    pub(crate) fn set_now(&mut self, now: Timestamp) {
        self.now = now;
        self.generation = Some(now.0);
    }

    /// Replaces the estimate of the present. Unlike [`Self::set_now`], it gives no generation.
    pub(crate) fn correct_now(&mut self, now: Timestamp) {
        self.now = now;
    }

    /// Gives it another timestamp that nobody else has drawn.
    pub(crate) fn set_generation(&mut self, drawn: Timestamp) {
        self.generation = Some(drawn.0);
    }

    /// The generation of a collection that is created at `key` now.
    pub(crate) fn generation_for(&self, key: &Key) -> Outcome<u64> {
        let fresh = self.generation.filter(|generation| self.created.get(key) != Some(generation));
        fresh.ok_or(Stop::NoGeneration)
    }

    pub(crate) fn note_created(&mut self, key: Key, generation: u64) {
        self.created.insert(key, generation);
    }

    pub(crate) fn knows(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// The value of an entry as far as it is known, whether or not it has expired.
    pub(crate) fn value_of(&self, key: &Key) -> Option<&Value> {
        self.entries.get(key).and_then(|known| known.value.as_ref().ok()?.as_ref())
    }

    /// Adds what was read of an entry, unless it is known already.
    pub(crate) fn learn(&mut self, key: Key, bytes: Option<&Bytes>) {
        let value = bytes.map(Value::decode).transpose();
        let live = value.as_ref().ok().and_then(Option::as_ref).filter(|value| !value.has_expired(self.now));
        let expires_at_ms = live.and_then(|value| value.ends_at_ms);
        self.entries.entry(key).or_insert(Known { value, is_changed: false, expires_at_ms });
    }

    /// The entries that it has read or changed.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.keys()
    }

    /// The collections that it has read and not changed.
    pub(crate) fn unchanged_collections(&self) -> impl Iterator<Item = &Key> {
        let is_collection = |known: &Known| matches!(&known.value, Ok(Some(value)) if value.type_ != Type::Bytes);
        self.entries.iter().filter(move |(_, known)| !known.is_changed && is_collection(known)).map(|(key, _)| key)
    }

    /// The first entry to expire among those that it has read. With `extended_only`, among those that it makes live
    /// longer: a command on any other single key can take effect just before that key expires.
    pub(crate) fn first_expiry(&self, extended_only: bool) -> Option<(u64, &Key)> {
        let expiring = self.entries.iter().filter_map(|(key, known)| {
            let at_ms = known.expires_at_ms?;
            let is_extended = matches!(&known.value, Ok(Some(value)) if value.ends_at_ms.is_none_or(|new| new > at_ms));
            (is_extended || !extended_only).then_some((at_ms, key))
        });
        expiring.min()
    }

    /// Its changes to the entries of `database` in `range`.
    pub(crate) fn changes_in(&self, database: Database, range: &ScanRange) -> impl Iterator<Item = Mutation> {
        // Up to its first zero byte, a key in the cluster is spelled like its name.
        let start = database.space().strip(&range.start).unwrap_or_default();
        let name = start.slice(..start.iter().position(|byte| *byte == 0).unwrap_or(start.len()));
        let entries = self.entries.range(Key { database, name }..);
        let entries = entries.take_while(move |(key, _)| key.database == database && key.entry() < range.end);
        entries.filter_map(mutation).filter(|mutation| mutation.key >= range.start)
    }

    /// Replaces the string of an entry that was read by an empty one.
    pub(crate) fn drop_string(&mut self, key: &Key) {
        if let Some(Known { value: Ok(Some(value)), is_changed: false, .. }) = self.entries.get_mut(key) {
            // The head of a collection is copied, because it keeps its whole response alive.
            let is_string = value.type_ == Type::Bytes;
            value.payload = if is_string { Bytes::new() } else { Bytes::copy_from_slice(&value.payload) };
            value.media_type = None;
        }
    }

    /// A lower bound of the bytes that it is to write.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes + self.elements.changed_bytes()
    }

    /// Begins to record changes, so that [`View::roll_back`] can undo them. Savepoints do not nest.
    pub(crate) fn set_savepoint(&mut self) {
        self.undo = Some(BTreeMap::new());
        self.elements.set_savepoint();
    }

    /// Keeps the changes since the savepoint.
    pub(crate) fn release_savepoint(&mut self) {
        self.undo = None;
        self.elements.release_savepoint();
    }

    /// Undoes the changes since the savepoint, and releases it.
    pub(crate) fn roll_back(&mut self) {
        for (key, known) in self.undo.take().unwrap_or_default() {
            self.replace(key, known);
        }
        self.elements.roll_back();
    }

    fn replace(&mut self, key: Key, known: Option<Known>) {
        if let Some(undo) = &mut self.undo {
            undo.entry(key.clone()).or_insert_with(|| self.entries.get(&key).cloned());
        }
        self.changed_bytes += known.as_ref().map_or(0, Known::changed_bytes);
        let before = match known {
            Some(known) => self.entries.insert(key, known),
            None => self.entries.remove(&key),
        };
        self.changed_bytes -= before.map_or(0, |before| before.changed_bytes());
    }

    /// What there is to write.
    pub(crate) fn changes(&self) -> Vec<Mutation> {
        self.entries.iter().filter_map(mutation).chain(self.elements.changes()).collect()
    }
}

fn mutation((key, known): (&Key, &Known)) -> Option<Mutation> {
    known.is_changed.then(|| match &known.value {
        Ok(Some(value)) => Mutation::put(key.entry(), value.encode()),
        _ => Mutation::delete(key.entry()),
    })
}

/// A command's access to the view.
pub(crate) struct Scope<'v> {
    pub(crate) view: &'v mut View,
    pub(crate) database: Database,
    pub(crate) databases: &'v Databases,
    pub(crate) cursors: &'v Cursors,
    pub(crate) limits: Limits,
}

/// What fits the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Longest string of an entry or an element.
    pub(crate) string_bytes: usize,
    /// Longest key in the cluster.
    pub(crate) key_bytes: usize,
    /// Most keys that one transaction writes.
    pub(crate) transaction_keys: usize,
}

impl Scope<'_> {
    /// The present, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> i64 {
        i64::try_from(self.view.now.physical_ms()).unwrap_or(i64::MAX)
    }

    /// The same view of another database.
    pub(crate) fn on(&mut self, database: Database) -> Scope<'_> {
        Scope { view: self.view, database, databases: self.databases, cursors: self.cursors, limits: self.limits }
    }

    pub(crate) fn key(&self, name: &Bytes) -> Key {
        Key { database: self.database, name: name.clone() }
    }

    /// The value of an entry, unless it is not there or has expired.
    pub(crate) fn find(&self, name: &Bytes) -> Outcome<Option<&Value>> {
        let key = self.key(name);
        match self.view.entries.get(&key).map(|known| &known.value) {
            None => Err(Stop::Unread(Unread::Entry(key))),
            Some(Ok(value)) => Ok(value.as_ref().filter(|value| !value.has_expired(self.view.now))),
            Some(Err(damage)) => Err(Stop::error(format!("ERR {damage}"))),
        }
    }

    /// The same for a string.
    pub(crate) fn string(&self, name: &Bytes) -> Outcome<Option<&Value>> {
        match self.find(name)? {
            Some(value) if value.type_ != Type::Bytes => Err(Stop::WRONG_TYPE),
            found => Ok(found),
        }
    }

    /// Refuses strings that are too long for an entry. To be asked before anything is changed.
    pub(crate) fn fits(&self, bytes: usize) -> Outcome<()> {
        if bytes > self.limits.string_bytes {
            let most = self.limits.string_bytes;
            let text = format!("ERR string exceeds maximum allowed size (proto-max-bulk-len) of {most} bytes");
            return Err(Stop::error(text));
        }
        Ok(())
    }

    /// Changes an entry, or with `None` removes it.
    pub(crate) fn change(&mut self, name: &Bytes, value: Option<Value>) {
        if self.view.is_trial {
            return;
        }
        let key = self.key(name);
        self.drop_elements(&key, value.as_ref());
        let before = self.view.entries.get(&key);
        // What is not there need not be removed; one that has expired may go as well.
        let is_changed =
            value.is_some() || before.is_none_or(|known| known.is_changed || !matches!(known.value, Ok(None)));
        let known = Known { value: Ok(value), is_changed, expires_at_ms: before.and_then(|known| known.expires_at_ms) };
        self.view.replace(key, Some(known));
    }
}
