//! Keeps `ca.crl` complete in every directory. A CA's revocations are recorded beside its key, in `KEY.revoked`, and
//! each command that has the key merges that record with the `ca.crl` of its directory.
//!
//! The record holds signed revocation lists: the last known list of each other CA, then the list of its own CA, which
//! is there even if it is empty. A record that does not end with that list is damaged.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use time::OffsetDateTime;

use super::authority::{Authority, beside};
use super::pem_file::{PUBLIC, Prepared, folder_of};
use super::revocation_list::{RevocationList, encode_lists, read_lists};
use super::{CertError, Certificate, CertsDir};

const EXTENSION: &str = "revoked";

/// What the command knows about the CA's revocations.
#[derive(Clone, Copy, Debug)]
pub(super) enum Update<'a> {
    /// Nothing new. Without a record or a list, the revocations stay unknown.
    Merge,
    /// These serial numbers are revoked too, and the result is recorded as complete.
    Record(&'a [String]),
}

/// The result of an update.
#[derive(Debug, Default)]
pub(crate) struct Updated {
    /// Number of certificates in `ca.crl`.
    pub(crate) revoked: usize,
    /// Whether `ca.crl` was written or removed.
    pub(crate) is_changed: bool,
    /// Warnings for the user.
    pub(crate) notes: Vec<String>,
}

impl CertsDir {
    /// The lists in `ca.crl`; none if there is no such file.
    pub(super) fn revocation_lists(&self) -> Result<Vec<RevocationList>, CertError> {
        if self.has_empty_revoked_file() {
            let reason = "file is empty, and nodes reject it; rewrite it with `nokv cert update-crl`";
            return Err(CertError::file(&self.revoked_file(), reason));
        }
        Ok(read_lists(&self.revoked_file())?.unwrap_or_default())
    }

    /// The same for a command that rewrites the file: an empty one counts as absent.
    pub(super) fn lists_to_rewrite(&self) -> Result<Vec<RevocationList>, CertError> {
        if self.has_empty_revoked_file() { Ok(Vec::new()) } else { self.revocation_lists() }
    }

    pub(super) fn has_empty_revoked_file(&self) -> bool {
        fs::metadata(self.revoked_file()).is_ok_and(|file| file.is_file() && file.len() == 0)
    }

    /// Replaces `ca.crl`. Without lists it is removed, because nodes refuse an empty file.
    pub(super) fn write_revocation_lists(&self, lists: &[RevocationList]) -> Result<(), CertError> {
        let path = self.revoked_file();
        if !lists.is_empty() {
            return Prepared::write(&path, &encode_lists(lists), PUBLIC)?.place(true);
        }
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(CertError::file(&path, error)),
            _ => Ok(()),
        }
    }

    /// Writes all known revocations to `ca.crl`, and records those that only this directory has.
    pub(crate) fn update_crl(&self, key_file: &Path) -> Result<Updated, CertError> {
        self.update_revocations(&Authority::open(self, key_file)?, Update::Record(&[]))
    }

    /// Merges the record of `authority` with `ca.crl`, and writes both.
    pub(super) fn update_revocations(&self, authority: &Authority, update: Update<'_>) -> Result<Updated, CertError> {
        let _locks = (self.lock()?, lock_key(&authority.key_file));
        let (ca, record_file) = (&authority.certificate, record_file(&authority.key_file));
        let (here, record) = (self.lists_to_rewrite()?, read_record(&record_file, ca)?);
        let nearby = records_beside(&authority.key_file);
        let recorded: Vec<_> = record.iter().chain(&nearby).flatten().collect();
        let mut notes = Vec::new();

        let own = here.iter().filter(|list| list.names(ca));
        let own: Vec<_> = own.chain(recorded.iter().copied().filter(|list| list.is_of(ca))).collect();
        if own.is_empty() {
            notes.push(unknown_history(&record_file, ca));
        }
        let own = match update {
            Update::Merge if own.is_empty() => None,
            Update::Merge => Some(merged(authority, &own, &[])?),
            Update::Record(serials) => Some(merged(authority, &own, serials)?),
        };
        let mut lists: Vec<_> = here.iter().filter(|list| !list.names(ca)).cloned().collect();
        for other in &authority.others {
            let is_at_hand = nearby.iter().any(|record| record.last().is_some_and(|list| list.is_of(other)));
            if !(take_newest(&mut lists, other, &recorded) && is_at_hand) {
                notes.push(format!(
                    "ca.crt also trusts {}, whose latest revocations are not known here; run `nokv cert update-crl` \
                     in this directory with that CA's key",
                    other.common_name
                ));
            }
        }
        // The record first: a revocation that is in ca.crl alone would be missing from the next directory.
        if let Some(own) = &own {
            // A CA that this directory does not trust may still be trusted in another.
            let is_absent = |old: &&RevocationList| !lists.iter().chain([own]).any(|list| list.has_issuer_of(old));
            let new: Vec<_> = record.iter().flatten().filter(is_absent).chain(&lists).chain([own]).cloned().collect();
            // The key may be on a read-only medium, which must not prevent a revocation.
            if record.as_ref() != Some(&new)
                && let Err(error) = write_record(&record_file, &new)
            {
                notes.push(format!("{error}; revocations are not recorded, so copy ca.crl to each new directory"));
            }
        }
        lists.splice(0..0, own.filter(|own| !own.revoked.is_empty() || here.contains(own)));
        let is_same = lists.len() == here.len() && lists.iter().all(|list| here.contains(list));
        let is_changed = !is_same || self.has_empty_revoked_file();
        if is_changed {
            self.write_revocation_lists(&lists)?;
        }
        Ok(Updated { revoked: lists.iter().map(|list| list.revoked.len()).sum(), is_changed, notes })
    }

    /// The first record of a new CA: the known lists of the `older` ones, and its own, which is empty.
    pub(super) fn first_record(&self, new: &Authority, older: &[Certificate]) -> Result<Prepared, CertError> {
        let path = record_file(&new.key_file);
        // A key that is overwritten leaves the only record of its CA, which stays trusted.
        let replaced = read_lists(&path).ok().flatten().unwrap_or_default();
        let nearby = records_beside(&new.key_file);
        let known: Vec<_> = replaced.iter().chain(nearby.iter().flatten()).collect();
        // A damaged ca.crl is reported by the commands that write it.
        let mut lists = self.revocation_lists().unwrap_or_default();
        for ca in older {
            take_newest(&mut lists, ca, &known);
        }
        lists.push(merged(new, &[], &[])?);
        Prepared::write(&path, &encode_lists(&lists), PUBLIC)
    }
}

/// One list with everything on `lists` and with `serials`. An existing list that has it all is kept as it is.
fn merged(authority: &Authority, lists: &[&RevocationList], serials: &[String]) -> Result<RevocationList, CertError> {
    let now = OffsetDateTime::now_utc();
    let mut all = BTreeMap::new();
    let known = lists.iter().flat_map(|list| list.revoked.clone());
    for (serial, at) in known.chain(serials.iter().map(|serial| (serial.clone(), now))) {
        all.entry(serial).or_insert(at);
    }
    let is_complete = |list: &&&RevocationList| {
        list.is_loadable && list.revoked.len() == all.len() && list.is_of(&authority.certificate)
    };
    match lists.iter().find(is_complete) {
        Some(complete) => Ok((*complete).clone()),
        None => RevocationList::sign(authority, lists, &all, now),
    }
}

/// Puts the longest known list of a CA whose key is not at hand into `lists`, unless that would drop a revocation.
/// Returns whether `lists` then has all known revocations of that CA.
fn take_newest(lists: &mut Vec<RevocationList>, ca: &Certificate, known: &[&RevocationList]) -> bool {
    let known: Vec<_> = known.iter().copied().filter(|list| list.is_of(ca) && !list.revoked.is_empty()).collect();
    let keeps_all = |new: &&RevocationList| lists.iter().filter(|old| old.names(ca)).all(|old| new.includes(old));
    if let Some(newest) = known.iter().copied().filter(keeps_all).max_by_key(|list| list.revoked.len()) {
        lists.retain(|list| !list.names(ca));
        lists.push(newest.clone());
    }
    known.iter().all(|known| lists.iter().any(|list| list.names(ca) && list.includes(known)))
}

fn record_file(key_file: &Path) -> PathBuf {
    beside(key_file, EXTENSION)
}

/// The record of `ca`; `None` if there is none.
fn read_record(path: &Path, ca: &Certificate) -> Result<Option<Vec<RevocationList>>, CertError> {
    let problem = match read_lists(path) {
        Ok(None) => return Ok(None),
        Ok(Some(lists)) if lists.last().is_some_and(|list| list.is_of(ca)) => return Ok(Some(lists)),
        Ok(Some(_)) => format!("file is damaged or is not the revocation record of {}", ca.common_name),
        Err(CertError::File { reason, .. }) => reason,
        Err(other) => return Err(other),
    };
    let advice = "restore it, or move it away and run `nokv cert update-crl` in each directory that has a ca.crl";
    Err(CertError::file(path, format!("{problem}; {advice}")))
}

/// The readable records of other keys in the same folder. Lists are signed, so those of unrelated CAs do no harm.
fn records_beside(key_file: &Path) -> Vec<Vec<RevocationList>> {
    let own = record_file(key_file);
    let files = fs::read_dir(folder_of(key_file)).into_iter().flatten().flatten().map(|file| file.path());
    let is_record = |path: &PathBuf| path.extension().is_some_and(|it| it == EXTENSION) && path.is_file();
    let mut files: Vec<_> = files.filter(is_record).filter(|path| path.file_name() != own.file_name()).collect();
    files.sort();
    files.iter().filter_map(|path| read_lists(path).ok()?).collect()
}

fn write_record(path: &Path, lists: &[RevocationList]) -> Result<(), CertError> {
    Prepared::write(path, &encode_lists(lists), PUBLIC)?.place(true)
}

/// Makes commands with the same key wait for each other, in whichever directory they work.
fn lock_key(key_file: &Path) -> Option<File> {
    // Not every file system has locks.
    File::open(key_file).ok().filter(|key| key.lock().is_ok())
}

fn unknown_history(record: &Path, ca: &Certificate) -> String {
    format!(
        "{} was not found, so earlier revocations by {} are not known here; run `nokv cert update-crl` in each \
         directory that has a ca.crl, and then in this one",
        record.display(),
        ca.common_name
    )
}
