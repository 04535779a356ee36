//! Random keys and values survive `export` and `load`, and `scan --json` through jq; `count` and `delete --prefix`
//! agree with a map. Regions are split, entries expire, a second writer commits, and permissions are checked.

use std::collections::BTreeMap;
use std::process::Command;

use bytes::Bytes;
use nokv_client::{Client, Mutation, ScanRange, Timestamp};
use nokv_spaces::{Layout, Value};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::oneshot;

use super::Cluster;
use crate::harness::{finish, until};

/// What keys and values are made of, besides random bytes.
const PIECES: &str = "a|b|-| |\t|\n|\r\n|\0|\"|\\|hex:|61|€|🍎|\u{1b}[2J|\u{7f}|\u{9b}|\u{202e}|\u{feff}|\u{ffff}|null|\
                      89014103211118510721|{\"a\": 1.0}";

type Entries = BTreeMap<Bytes, Value>;

/// Planted bugs.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    Base64Dropped,
    ExpiryChanged,
    OtherSnapshot,
}

/// A space, or the plain keys with a prefix that `bob` may use.
#[derive(Clone)]
struct Place {
    name: String,
    layout: Option<Layout>,
}

impl Place {
    fn stored(&self, key: &[u8]) -> Bytes {
        self.layout.as_ref().map_or_else(|| [self.name.as_bytes(), key].concat().into(), |it| it.key(key).unwrap())
    }

    fn put(&self, key: &[u8], value: &Value) -> Mutation {
        Mutation::put(self.stored(key), if self.layout.is_some() { value.encode() } else { value.payload.clone() })
    }

    /// The flags that select its keys with a prefix.
    fn flags(&self, prefix: &[u8]) -> String {
        match self.layout {
            Some(_) if prefix.is_empty() => format!("--space {}", self.name),
            Some(_) => format!("--space {} --prefix hex:{:x}", self.name, Bytes::copy_from_slice(prefix)),
            None => format!("--prefix hex:{:x}", self.stored(prefix)),
        }
    }

    /// Its entries that have not expired, read without the commands.
    async fn read(&self, client: &Client) -> Entries {
        let Some(layout) = &self.layout else {
            let pairs = client.scan(ScanRange::prefix(&self.name), usize::MAX).await.unwrap().into_iter();
            return pairs.map(|(key, value)| (key.slice(self.name.len()..), Value::bytes(value, None))).collect();
        };
        let (start, end) = layout.space.prefix_range(&[]);
        let pairs = client.scan(ScanRange { start, end }, usize::MAX).await.unwrap().into_iter();
        let entries = pairs.map(|(key, value)| (layout.strip(&key).unwrap(), Value::decode(&value).unwrap()));
        entries.filter(|(_, value)| value.ends_at_ms != Some(1)).collect()
    }
}

struct Run<'c> {
    cluster: &'c Cluster,
    client: Client,
    random: StdRng,
    seed: u64,
    is_plain: bool,
    bug: Bug,
}

impl Run<'_> {
    fn bytes(&mut self, least: usize) -> Bytes {
        let (pieces, count) = (Vec::from_iter(PIECES.split('|')), self.random.random_range(least..4));
        let piece = |_| match pieces.get(self.random.random_range(..pieces.len() + 4)) {
            Some(piece) => piece.as_bytes().to_vec(),
            None => vec![self.random.random()],
        };
        (0..count).flat_map(piece).collect()
    }

    fn does(&self, command: &str) -> String {
        self.cluster.does(if self.is_plain { "bob" } else { "ann" }, &format!("{command} --timeout 120"))
    }

    async fn place(&self, number: u64) -> Place {
        let name = format!("a{}-{number}-", self.seed);
        if !self.is_plain {
            let sharding = if (self.seed + number).is_multiple_of(2) { "hash --shards 3" } else { "range" };
            self.does(&format!("space create {name} --shard-by {sharding}"));
        }
        Place { layout: self.client.existing_space(&name).await.unwrap().map(|it| it.layout().clone()), name }
    }

    async fn fill(&mut self, place: &Place) -> Entries {
        let (mut entries, later) = (Entries::new(), self.client.timestamp().await.unwrap().physical_ms() + 86_400_000);
        for number in 0..600 {
            let mut value = Value::bytes(self.bytes(0).repeat(if number % 100 == 0 { 20_000 } else { 1 }).into(), None);
            if !self.is_plain {
                value.ends_at_ms = [None, Some(1), Some(later + number)][self.random.random_range(..3_usize)];
                value.media_type = self.random.random_bool(0.5).then(|| "text/plain".to_owned());
            }
            entries.insert(self.bytes(1), value);
        }
        self.client.write_together(entries.iter().map(|(key, value)| place.put(key, value)).collect()).await.unwrap();
        entries.retain(|_, value| value.ends_at_ms != Some(1));
        entries
    }

    fn split(&self, key: &Bytes) {
        until("the region is split", || {
            let found = self.cluster.does("ann", &format!("locate hex:{key:x} --json --timeout 120"));
            let region = &serde_json::from_str::<serde_json::Value>(&found).unwrap()[0]["region_id"];
            self.cluster.ask("ann", &format!("region split {region} hex:{key:x} --timeout 120")).0 == 0
        });
    }

    /// Exports during a split, while a writer sets two distant keys together. Adds what the snapshot has of those.
    async fn export(&self, source: &Place, file: &str, entries: &mut Entries) -> Timestamp {
        let ends = [Bytes::from_static(b"\0writer"), Bytes::from_static(b"\xffwriter")];
        let before = self.client.timestamp().await.unwrap();
        let (client, place, keys) = (self.client.clone(), source.clone(), ends.clone());
        let ((stop, mut stopped), (commits, mut history)) =
            (oneshot::channel(), tokio::sync::mpsc::unbounded_channel());
        let writer = tokio::spawn(async move {
            for number in (0_u64..).take_while(move |_| stopped.try_recv().is_err()) {
                let value = Value::bytes(number.to_string().into(), None);
                match client.write_together(keys.iter().map(|key| place.put(key, &value)).collect()).await {
                    Ok(commit_ts) => commits.send((commit_ts, value)).unwrap(),
                    Err(error) => assert!(error.is_retryable(), "{error}"),
                }
            }
        });
        let (_, mut visible) = history.recv().await.unwrap();
        let at = if self.bug == Bug::OtherSnapshot { format!(" --at {before}") } else { String::new() };
        let said = std::thread::scope(|scope| {
            scope.spawn(|| self.split(&source.stored(b"b")));
            self.does(&format!("export {file} {} --json{at}", source.flags(b"")))
        });
        let at = Timestamp(serde_json::from_str::<serde_json::Value>(&said).unwrap()["timestamp"].as_u64().unwrap());
        stop.send(()).unwrap();
        writer.await.unwrap();
        while let Some((_, value)) = history.recv().await.filter(|(commit_ts, _)| *commit_ts <= at) {
            visible = value;
        }
        entries.extend(ends.map(|key| (key, visible.clone())));
        at
    }

    /// Loads a file with the keys of `source` into a new place.
    async fn load(&self, number: u64, source: &Place, file: &str) -> Place {
        let (place, ttl) = (self.place(number).await, if self.bug == Bug::ExpiryChanged { " --ttl 9999" } else { "" });
        self.does(&format!("load {file} {}{ttl}", place.flags(b"")));
        if self.is_plain { Place { name: place.name + &source.name, layout: None } } else { place }
    }

    async fn compare(&self, step: &str, place: &Place, expected: &Entries) -> Result<(), String> {
        let found = place.read(&self.client).await;
        let differing = found.keys().chain(expected.keys()).find(|key| found.get(*key) != expected.get(*key));
        differing.map_or(Ok(()), |key| Err(format!("{step}: seed {}, key {key:?}", self.seed)))
    }

    async fn check(mut self) -> Result<(), String> {
        let (source, dir) = (self.place(0).await, tempfile::tempdir().unwrap());
        let (mut entries, file) = (self.fill(&source).await, format!("{}/file", dir.path().display()));
        let at = self.export(&source, &file, &mut entries).await;
        let copy = self.load(1, &source, &file).await;
        self.compare("export", &copy, &entries).await?;
        assert_eq!(self.does(&format!("count {}", source.flags(b""))), format!("{}\n", entries.len()));

        let scanned = self.does(&format!("scan {} --at {at} --limit 1000 --json", source.flags(b"")));
        assert!(!scanned.trim_end().contains(char::is_control));
        std::fs::write(&file, scanned).unwrap();
        let filter = if self.bug == Bug::Base64Dropped { ".pairs[] | {key, value}" } else { ".pairs" };
        let (code, pairs, error) = finish(Command::new("jq").args([filter, &file]));
        assert_eq!(code, 0, "{error}");
        std::fs::write(&file, pairs).unwrap();
        let pairs = entries.iter().map(|(key, value)| (key.clone(), Value::bytes(value.payload.clone(), None)));
        self.compare("jq", &self.load(2, &source, &file).await, &pairs.collect()).await?;

        let count = entries.len();
        let prefix = entries.keys().nth(self.random.random_range(..count)).unwrap().slice(..1);
        entries.retain(|key, _| !key.starts_with(&prefix));
        let said = self.does(&format!("delete {}", copy.flags(&prefix)));
        assert_eq!(
            said,
            format!("{} deleted\n", nokv_server::doctor::words::counted((count - entries.len()) as u64, "key"))
        );
        self.compare("delete", &copy, &entries).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn any_keys_and_values_come_back_and_planted_bugs_are_found() {
    let cluster = Cluster::start();
    cluster.add_users();
    cluster.does("ann", "role grant app read --prefix r");
    cluster.enable();
    let check = |seed: u64, bug| {
        let (client, random) = (cluster.client("ann"), StdRng::seed_from_u64(seed));
        Run { cluster: &cluster, client, random, seed, is_plain: seed.is_multiple_of(3), bug }.check()
    };
    for seed in 0..6 {
        check(seed, Bug::None).await.unwrap();
    }
    let bugs = [(6, Bug::Base64Dropped, "jq"), (7, Bug::ExpiryChanged, "export"), (9, Bug::OtherSnapshot, "export")];
    for (seed, bug, step) in bugs {
        assert!(check(seed, bug).await.is_err_and(|found| found.starts_with(step)), "{bug:?}");
    }

    cluster.does("ann", "put r1 1");
    let dir = tempfile::tempdir().unwrap();
    let export = format!("export {}/file", dir.path().display());
    for command in [&export, "count", "count --space a1-0-", "delete --prefix r", "delete --prefix r --dry-run"] {
        assert!(cluster.refuses("bob", command).contains("permission"), "{command}");
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    assert_eq!(cluster.does("bob", "count --prefix r"), "1\n");
}
