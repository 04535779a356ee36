//! The search for a seed that finds a planted bug or hits a coverage mark.
//!
//! `sim/last_seeds.txt` has the seed at which each search last ended, and that seed runs first. An outdated line only
//! costs time. With `UPDATE_GOLDENFILES=1`, a search ignores its line and rewrites it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::Path;

const LAST_SEEDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/last_seeds.txt");

/// Calls `attempt` with `seeds` until it returns a result. `name` identifies the search in `last_seeds.txt`.
///
/// # Panics
/// If the seed is to be recorded, and the file cannot be written.
pub fn search<T>(
    name: &str,
    seeds: impl IntoIterator<Item = u64>,
    mut attempt: impl FnMut(u64) -> Option<T>,
) -> Option<(u64, T)> {
    let (file, updates) = (Path::new(LAST_SEEDS), std::env::var("UPDATE_GOLDENFILES").is_ok_and(|it| it == "1"));
    let last = last_seed(file, name).filter(|_| !updates);
    let (seed, found) = in_order(seeds, last).into_iter().find_map(|seed| Some((seed, attempt(seed)?)))?;
    if updates {
        record(file, name, seed).expect("the repository is writable when its files are updated");
    }
    Some((seed, found))
}

/// Moves `last` to the front. A seed that is not among `seeds` is not run, so the search keeps its limit.
fn in_order(seeds: impl IntoIterator<Item = u64>, last: Option<u64>) -> Vec<u64> {
    let mut seeds = Vec::from_iter(seeds);
    seeds.sort_by_key(|seed| Some(*seed) != last);
    seeds
}

fn last_seed(file: &Path, name: &str) -> Option<u64> {
    parse(&std::fs::read_to_string(file).ok()?).get(name).copied()
}

fn parse(text: &str) -> BTreeMap<&str, u64> {
    let lines = text.lines().filter_map(|line| line.rsplit_once(": "));
    lines.filter_map(|(name, seed)| Some((name, seed.parse().ok()?))).collect()
}

/// Tests record from several processes, so the file is locked.
fn record(file: &Path, name: &str, seed: u64) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).create(true).truncate(false).open(file)?;
    file.lock()?;
    let text = io::read_to_string(&file)?;
    let mut seeds = parse(&text);
    seeds.insert(name, seed);
    file.rewind()?;
    file.set_len(0)?;
    seeds.iter().try_for_each(|(name, seed)| writeln!(file, "{name}: {seed}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_seed_runs_first_and_every_seed_runs_once() {
        assert_eq!(in_order(0..4, Some(2)), [2, 0, 1, 3]);
        assert_eq!(in_order(0..4, None), [0, 1, 2, 3]);
        assert_eq!(in_order(0..4, Some(4)), [0, 1, 2, 3], "the limit of the search holds");
    }

    #[test]
    fn a_recorded_seed_replaces_only_its_own_line() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("seeds");
        assert_eq!(last_seed(&file, "a"), None);
        for (name, seed) in [("b (server: feed)", 1_000), ("a", 2), ("b (server: feed)", 3)] {
            record(&file, name, seed)?;
        }
        assert_eq!(std::fs::read_to_string(&file)?, "a: 2\nb (server: feed): 3\n");
        assert_eq!(last_seed(&file, "b (server: feed)"), Some(3));
        Ok(())
    }
}
