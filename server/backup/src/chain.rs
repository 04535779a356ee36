//! A backup with those that it depends on, and which of their records make up its content.
//! Transactional keys come from the newest part that replaces their range and from all later backups.

use crate::{Error, FileInfo, Manifest, Record, Result, Storage, is_before_end, manifest_name, overlap};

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
        // The ranges that no later backup replaces, in order.
        let mut open = vec![(Vec::new(), Vec::new())];
        for manifest in self.manifests.iter().rev() {
            let (mut still_open, mut here) = (Vec::<(Vec<u8>, Vec<u8>)>::new(), Vec::new());
            for part in &manifest.parts {
                let piece = |(start, end): (&[u8], &[u8]), txn, raw| {
                    let (backup, file) = (manifest.timestamp, part.file.clone()?);
                    Some(Piece { backup, file, start: start.to_vec(), end: end.to_vec(), txn, raw })
                };
                let mut has_raw = part.file.as_ref().is_some_and(|file| file.raw.pairs > 0);
                let first = open.partition_point(|(_, end)| !is_before_end(&part.start, end));
                for range in open.iter().skip(first).map_while(|(start, end)| overlap((start, end), part.range())) {
                    here.extend(piece(range, true, range == part.range() && std::mem::take(&mut has_raw)));
                    match still_open.last_mut() {
                        _ if part.replaces => {}
                        Some((_, end)) if end == range.0 => *end = range.1.to_vec(),
                        _ => still_open.push((range.0.to_vec(), range.1.to_vec())),
                    }
                }
                here.extend(piece(part.range(), false, true).filter(|_| has_raw));
            }
            pieces.push(here);
            open = still_open;
        }
        pieces.into_iter().rev().flatten().collect()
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
