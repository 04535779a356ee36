//! A backup with those that it depends on, and which of their records make up its content.
//! Transactional keys come from the newest part that replaces their range and from all later backups; raw keys
//! from the newest part that has all of them.

use crate::raw::replaces_raw;
use crate::{Error, FileInfo, Manifest, Part, Record, Result, Storage, is_before_end, manifest_name, overlap};

/// A full backup and the incremental backups on top of it.
#[derive(Clone, Debug)]
pub struct Chain {
    /// The full backup first. Never empty.
    pub manifests: Vec<Manifest>,
}

/// Records of one file that belong to the content of a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The backup that has the file.
    pub backup: u64,
    /// The file.
    pub file: FileInfo,
    /// The start of the range.
    pub start: Vec<u8>,
    /// Its end; empty for none.
    pub end: Vec<u8>,
    /// True if the transactional records in the range belong to it.
    pub txn: bool,
    /// True if the raw records in the range do.
    pub raw: bool,
}

impl Piece {
    /// True if `record`, which is from its file, belongs to it.
    pub fn contains(&self, record: &Record) -> bool {
        let position = record.position();
        let is_wanted = if record.is_transactional() { self.txn } else { self.raw };
        is_wanted && self.start[..] <= position[..] && is_before_end(&position, &self.end)
    }
}

impl Chain {
    /// The backup that was asked for.
    pub fn newest(&self) -> &Manifest {
        self.manifests.last().expect("a chain has at least its full backup")
    }

    /// What a restore writes, oldest backup first. No record belongs to two pieces.
    pub fn pieces(&self) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let (mut open_txn, mut open_raw) = (Open::all(), Open::all());
        for manifest in self.manifests.iter().rev() {
            let mut here = Vec::new();
            for part in &manifest.parts {
                let Some(file) = &part.file else { continue };
                let has_only_raw = manifest.parent != 0 && file.records == file.raw.pairs;
                let txn = Vec::from_iter(open_txn.within(part).filter(|_| !has_only_raw));
                let raw = Vec::from_iter(open_raw.within(part).filter(|_| file.raw.pairs > 0));
                here.extend(txn.iter().chain(raw.iter().filter(|range| !txn.contains(range))).map(|range| Piece {
                    backup: manifest.timestamp,
                    file: file.clone(),
                    start: range.0.to_vec(),
                    end: range.1.to_vec(),
                    txn: txn.contains(range),
                    raw: raw.contains(range),
                }));
            }
            pieces.push(here);
            open_txn = open_txn.only_in(manifest.parts.iter().filter(|part| !part.replaces));
            open_raw = open_raw.only_in(manifest.parts.iter().filter(|part| !replaces_raw(part)));
        }
        pieces.into_iter().rev().flatten().collect()
    }
}

type Range<'a> = (&'a [u8], &'a [u8]);

/// The ranges that no later backup replaces, in order.
struct Open<'a>(Vec<Range<'a>>);

impl<'a> Open<'a> {
    fn all() -> Self {
        Self(vec![Range::default()])
    }

    fn within(&self, part: &'a Part) -> impl Iterator<Item = Range<'a>> {
        let first = self.0.partition_point(|(_, end)| !is_before_end(&part.start, end));
        self.0.iter().skip(first).map_while(move |&range| overlap(range, part.range()))
    }

    fn only_in(&self, parts: impl Iterator<Item = &'a Part>) -> Self {
        let mut open = Vec::<Range<'a>>::new();
        for range in parts.flat_map(|part| self.within(part)) {
            match open.last_mut() {
                Some((_, end)) if *end == range.0 => *end = range.1,
                _ => open.push(range),
            }
        }
        Self(open)
    }
}

impl Storage {
    /// The backup `id` with all that it depends on.
    pub async fn chain(&self, id: u64) -> Result<Chain> {
        let mut manifests = vec![self.manifest(id).await?];
        while let Some(child) = manifests.last().filter(|child| child.parent != 0) {
            let parent = self.manifest(child.parent).await?;
            if parent.cluster_id != child.cluster_id {
                return Err(Error::damaged(&manifest_name(parent.timestamp), "it is from another cluster"));
            }
            manifests.push(parent);
        }
        manifests.reverse();
        Ok(Chain { manifests })
    }
}
