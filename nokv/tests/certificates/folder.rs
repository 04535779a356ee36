//! A directory with certificates, made by the program's own commands, and the CA's keys beside it.
//! Copies of it are what a node or a user gets.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::run;

pub struct Folder {
    root: TempDir,
}

impl Folder {
    /// Has nothing yet.
    pub fn empty() -> Folder {
        Folder { root: TempDir::new().unwrap() }
    }

    /// Has a CA whose key is `ca.key`, a node `db1.example.com` and `10.0.0.1`, and the user `alice`.
    pub fn with_all() -> Folder {
        let folder = Folder::empty();
        folder.done(&["create-ca", "--ca-key", "ca.key"]);
        folder.done(&["create-node", "DB1.example.com", "10.0.0.1", "--ca-key", "ca.key"]);
        folder.done(&["create-client", "alice", "--ca-key", "ca.key"]);
        folder
    }

    /// The directory that commands work on.
    pub fn certs(&self) -> PathBuf {
        self.root.path().join("certs")
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Runs `nokv cert`; names of CA keys are meant beside the directory.
    pub fn cert(&self, words: &[&str]) -> (i32, String, String) {
        let is_key = |at: usize| at > 0 && words[at - 1] == "--ca-key";
        let whole = |(at, word): (usize, &&str)| {
            if is_key(at) { self.file(word).to_str().unwrap().to_owned() } else { (*word).to_owned() }
        };
        let words: Vec<String> = words.iter().enumerate().map(whole).collect();
        let certs = self.certs();
        let mut all: Vec<_> = ["cert"].into_iter().chain(words.iter().map(String::as_str)).collect();
        if !all.contains(&"--certs-dir") {
            all.extend(["--certs-dir", certs.to_str().unwrap()]);
        }
        run(&all)
    }

    /// Runs a command that must succeed; returns what it says.
    #[track_caller]
    pub fn done(&self, words: &[&str]) -> String {
        let (code, out, err) = self.cert(words);
        assert_eq!(code, 0, "{words:?}: {out}{err}");
        out + &err
    }

    /// Runs a command that must fail, and say this.
    #[track_caller]
    pub fn refused(&self, words: &[&str], reason: &str) {
        let before = self.contents();
        let (code, out, err) = self.cert(words);
        assert!((1..=2).contains(&code) && out.is_empty(), "{words:?}: {code} {out}{err}");
        assert!(err.contains(reason), "{words:?}: {err}");
        assert_eq!(before, self.contents(), "{words:?} has changed files");
    }

    /// What `list` knows of one file.
    pub fn entry(&self, file: &str) -> Value {
        let (_, out, _) = self.cert(&["list", "--json"]);
        let entries: Vec<Value> = serde_json::from_str(&out).unwrap();
        entries.into_iter().find(|entry| entry["file"] == file).unwrap_or_else(|| panic!("{file} is not in {out}"))
    }

    /// Copies the directory, as for a node.
    pub fn copy(&self, name: &str) -> PathBuf {
        let to = self.file(name);
        fs::create_dir_all(&to).unwrap();
        for file in fs::read_dir(self.certs()).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
        to
    }

    /// All files with their modes, at any depth of two.
    fn contents(&self) -> Vec<(PathBuf, u32, Vec<u8>)> {
        let files = |dir: &Path| -> Vec<PathBuf> {
            fs::read_dir(dir).map(|files| files.map(|file| file.unwrap().path()).collect()).unwrap_or_default()
        };
        let mut all: Vec<_> = files(self.root.path());
        all.extend(files(&self.certs()));
        all.sort();
        let read = |file: PathBuf| {
            let mode = file.metadata().unwrap().permissions().mode();
            (file.clone(), mode, fs::read(file).unwrap_or_default())
        };
        all.into_iter().map(read).collect()
    }
}
