//! A directory tree in memory: read from disk, damaged, written out again and compared.
//! The zeros at the end of a file are not stored, since the raft log's files are mostly zeros.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The contents of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Up to the last byte that is not zero.
    pub used: Vec<u8>,
    pub size: usize,
}

/// Files by relative path. The path of a directory ends with a slash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files(pub BTreeMap<String, Contents>);

impl Files {
    /// Reads a directory. If it is in use, this is what a process would leave that is killed at a quiet moment.
    pub fn at_rest(directory: &Path) -> Self {
        let mut last = Self::read(directory);
        loop {
            let next = Self::read(directory);
            if next == last {
                return next;
            }
            last = next;
        }
    }

    pub fn read(directory: &Path) -> Self {
        let mut files = Self::default();
        files.add(directory, "");
        files
    }

    fn add(&mut self, directory: &Path, prefix: &str) {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let name = format!("{prefix}{}", entry.file_name().to_str().unwrap());
            if entry.path().is_dir() {
                self.0.insert(format!("{name}/"), Contents::default());
                self.add(&entry.path(), &format!("{name}/"));
            } else if let Ok(bytes) = fs::read(entry.path()) {
                let pages = bytes.chunks(4_096).rposition(|page| *page != [0; 4_096][..page.len()]);
                let pages = &bytes[..pages.map_or(0, |last| bytes.len().min((last + 1) * 4_096))];
                let used = &pages[..pages.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
                self.0.insert(name, Contents { used: used.to_vec(), size: bytes.len() });
            }
        }
    }

    /// Writes all files into `directory`.
    pub fn write(&self, directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        self.0.keys().for_each(|name| self.write_one(directory, name));
    }

    pub fn write_one(&self, directory: &Path, name: &str) {
        let (path, contents) = (directory.join(name), &self.0[name]);
        if name.ends_with('/') {
            return fs::create_dir_all(path).unwrap();
        }
        fs::write(&path, &contents.used).unwrap();
        fs::File::options().write(true).open(path).unwrap().set_len(contents.size as u64).unwrap();
    }

    /// The names under which `other` has something else.
    pub fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let added = other.0.keys().filter(|name| !self.0.contains_key(*name));
        self.0.keys().filter(|name| self.0.get(*name) != other.0.get(*name)).chain(added).map(String::as_str).collect()
    }

    /// The names of one kind, in order.
    pub fn of_kind<'a>(&'a self, kind: &'a str) -> impl DoubleEndedIterator<Item = &'a str> {
        self.0.keys().map(String::as_str).filter(move |name| kind_of(name) == kind)
    }
}

/// A path with `*` in the place of each number.
pub fn kind_of(name: &str) -> String {
    let mut kind = String::new();
    for character in name.chars() {
        if !character.is_ascii_digit() {
            kind.push(character);
        } else if !kind.ends_with('*') {
            kind.push('*');
        }
    }
    kind
}
