//! The cases of the damage suite: every kind of file that a real directory has, damaged in every way, after every kind
//! of ending. Kinds come from listing the directory, so a new kind of file is tested without being named here.
//!
//! | variable | effect |
//! | --- | --- |
//! | `NOKV_DAMAGE` | `all`: every file of every kind. Any other text: the cases whose name contains it |
//! | `NOKV_DAMAGE_SEED` | chooses the files, the bits, and the cases of a short run |

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use super::files::{Contents, Files, kind_of};

/// How the last process ended.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub enum Ending {
    Shutdown,
    Kill,
    /// As `Kill`, but the latest updates of the watermarks, which are not synced, are lost.
    PowerCut,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub enum Damage {
    Missing,
    Empty,
    Shortened,
    BitFlipped,
    /// Replaced by a copy from earlier in the last run.
    Older,
    /// Replaced by a copy from the run before.
    Oldest,
}

const ENDINGS: [Ending; 3] = [Ending::Shutdown, Ending::Kill, Ending::PowerCut];
const DAMAGES: [Damage; 6] =
    [Damage::Missing, Damage::Empty, Damage::Shortened, Damage::BitFlipped, Damage::Older, Damage::Oldest];

/// One directory at five moments.
pub struct History {
    /// After the shutdown of the run before the last.
    pub oldest: Files,
    /// In the last run, before its latest writes.
    pub older: Files,
    /// When the watermarks were last written back to the disk.
    pub written_back: Files,
    /// After the latest writes.
    pub killed: Files,
    /// After the shutdown that followed.
    pub stopped: Files,
}

/// One damaged directory.
pub struct Case {
    pub ending: Ending,
    pub damage: Damage,
    pub file: String,
    pub intact: Files,
    pub damaged: Files,
}

impl Case {
    /// For instance `Kill raft-log/*.raft BitFlipped`.
    pub fn name(&self) -> String {
        format!("{:?} {} {:?}", self.ending, kind_of(&self.file), self.damage)
    }
}

/// A number that depends on `what` and on the seed.
pub fn draw(what: impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    (std::env::var("NOKV_DAMAGE_SEED").unwrap_or_default(), what).hash(&mut hasher);
    hasher.finish() as usize
}

impl History {
    /// The cases that the environment asks for; without it, what `shorten` leaves of those with one file of each kind.
    pub fn cases(&self, shorten: impl FnOnce(Vec<Case>) -> Vec<Case>) -> Vec<Case> {
        let wanted = std::env::var("NOKV_DAMAGE").ok();
        let mut cases = Vec::new();
        for ending in ENDINGS {
            let intact = self.after(ending);
            let kinds: BTreeSet<String> = intact.0.keys().map(|name| kind_of(name)).collect();
            for (kind, damage) in kinds.iter().flat_map(|kind| DAMAGES.map(|damage| (kind, damage))) {
                let case = |file: &str| {
                    let damaged = self.damage(&intact, file, damage).filter(|damaged| *damaged != intact)?;
                    Some(Case { ending, damage, file: file.to_owned(), intact: intact.clone(), damaged })
                };
                let mut of_kind: Vec<Case> = intact.of_kind(kind).filter_map(case).collect();
                if wanted.as_deref() != Some("all") {
                    of_kind.sort_by_key(|case| (intact.0[&case.file].used.is_empty(), draw((&case.file, damage))));
                    of_kind.truncate(1);
                }
                cases.extend(of_kind);
            }
        }
        match wanted {
            None => shorten(cases),
            Some(wanted) => cases.into_iter().filter(|case| wanted == "all" || case.name().contains(&wanted)).collect(),
        }
    }

    fn after(&self, ending: Ending) -> Files {
        let mut files = if ending == Ending::Shutdown { self.stopped.clone() } else { self.killed.clone() };
        if ending == Ending::PowerCut {
            files.0.extend(self.written_back.0.clone().into_iter().filter(|(name, _)| name.contains("SYNCED")));
        }
        files
    }

    /// `None` if that cannot be done to this file.
    fn damage(&self, intact: &Files, file: &str, damage: Damage) -> Option<Files> {
        let earlier = if damage == Damage::Oldest { &self.oldest } else { &self.older };
        let mut files = intact.clone();
        if file.ends_with('/') {
            files.0.retain(|name, _| !name.starts_with(file) || (name == file && damage != Damage::Missing));
            match damage {
                Damage::Missing | Damage::Empty => {}
                Damage::Shortened | Damage::BitFlipped => return None,
                _ => files.0.extend(earlier.0.clone().into_iter().filter(|(name, _)| name.starts_with(file))),
            }
            return Some(files);
        }
        let Contents { mut used, size } = files.0.remove(file)?;
        let contents = match damage {
            Damage::Missing => return Some(files),
            Damage::Empty => Contents::default(),
            Damage::Shortened => {
                let size = used.len() / 2;
                Contents { used: used[..used[..size].iter().rposition(|byte| *byte != 0)? + 1].to_vec(), size }
            }
            Damage::BitFlipped => {
                let bit = draw(file).checked_rem(used.len() * 8)?;
                used[bit / 8] ^= 1 << (bit % 8);
                used.truncate(used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
                Contents { used, size }
            }
            // A file that never changes, or had another name then, is replaced by an earlier one of its kind.
            Damage::Older | Damage::Oldest => {
                let kind = kind_of(file);
                let mut copies = [file].into_iter().chain(earlier.of_kind(&kind).rev());
                copies.find_map(|name| earlier.0.get(name).filter(|copy| copy.used != used))?.clone()
            }
        };
        files.0.insert(file.to_owned(), contents);
        Some(files)
    }
}
