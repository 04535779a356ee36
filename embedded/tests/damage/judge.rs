//! Runs the cases of the damage suite. Each directory is checked, and then opened three times, as a supervisor would.
//! Either all that was acknowledged is there, or the error names the file, gives safe advice, and nothing has changed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use super::files::{Files, kind_of};
use super::matrix::{Case, Damage, Ending};

/// The result of opening a directory and reading all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Everything that was acknowledged is there.
    Intact,
    /// Some of the latest writes are missing, with no error.
    LostLatest,
    /// The opening or a read failed with this error.
    Refused(String),
    /// Anything else.
    Wrong(String),
}

/// A program that uses a directory.
pub trait Subject: Sync {
    fn open(&self, directory: &Path) -> Outcome;
    /// What `nokv db check` does.
    fn check(&self, directory: &Path) -> Result<(), String>;
    /// Salvages `directory` into `to`, and checks that the result opens, has no damaged value, and lacks only what was
    /// reported. Returns whether it has everything.
    fn salvage(&self, directory: &Path, to: &Path, case: &Case) -> Result<bool, String>;
}

/// The kinds of files whose damage may pass for a power cut: the table in the manual, and nothing else.
fn exceptions() -> Vec<&'static str> {
    let manual = include_str!("../../../docs/operations.md");
    let (_, section) = manual.split_once("### Damage that looks like a power cut\n").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect()
}

/// Runs all cases, and fails with the list of those that went wrong.
pub fn run(subject: &impl Subject, cases: Vec<Case>, threads: usize) {
    assert!(!cases.is_empty(), "no case has such a name");
    let (count, queue, results) = (cases.len(), Mutex::new(cases.into_iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(case) = next() {
                    let result = judge(subject, &case).and_then(|how| match how {
                        "refused" => judge_salvage(subject, &case),
                        how => Ok(how),
                    });
                    println!("{} ({}): {result:?}", case.name(), case.file);
                    results.lock().unwrap().push((case.name(), result));
                }
            });
        }
    });
    let (mut passed, mut failed) = (BTreeMap::new(), Vec::new());
    for (name, result) in results.into_inner().unwrap() {
        match result {
            Ok(how) => *passed.entry(how).or_insert(0) += 1,
            Err(why) => failed.push(format!("{name}: {why}")),
        }
    }
    println!("{count} cases: {passed:?}, {} failed", failed.len());
    failed.sort();
    assert!(failed.is_empty(), "run one again with NOKV_DAMAGE='its name':\n{}", failed.join("\n"));
}

fn judge(subject: &impl Subject, case: &Case) -> Result<&'static str, String> {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("data");
    case.damaged.write(&directory);
    let checked = subject.check(&directory);
    let outcomes = [(); 3].map(|()| subject.open(&directory));
    if let Some(wrong) = outcomes.iter().find(|outcome| matches!(outcome, Outcome::Wrong(_))) {
        return Err(format!("{wrong:?}"));
    }
    let kind = kind_of(&case.file);
    // An opening does not read the tables: damage inside one shows when it is read.
    let is_inside_table = (kind.ends_with(".sst") || kind.ends_with(".blob"))
        && case.damaged.0.get(&case.file).is_some_and(|damaged| damaged.size == case.intact.0[&case.file].size);
    let refusal =
        outcomes.iter().find_map(|outcome| if let Outcome::Refused(text) = outcome { Some(text) } else { None });
    if outcomes.contains(&Outcome::LostLatest) {
        let is_listed = exceptions().into_iter().any(|listed| kind.ends_with(listed));
        let is_allowed = is_listed && case.ending == Ending::PowerCut && refusal.is_none() && checked.is_ok();
        return if is_allowed { Ok("like a power cut") } else { Err(format!("writes are lost: {outcomes:?}")) };
    }
    let Some(refusal) = refusal else {
        return match checked {
            Err(error) if !is_inside_table => Err(format!("it opens, but the check fails: {error}")),
            _ => Ok("intact"),
        };
    };
    if is_inside_table {
        case.intact.write_one(&directory, &case.file);
        let restored = subject.open(&directory);
        if restored != Outcome::Intact {
            return Err(format!("putting the file back does not help: {restored:?}"));
        }
    } else {
        if outcomes.contains(&Outcome::Intact) {
            return Err(format!("the openings disagree: {outcomes:?}"));
        }
        let after = Files::read(&directory);
        if after != case.damaged {
            return Err(format!("the refusal has changed {:?}: {refusal}", case.damaged.differences(&after)));
        }
    }
    let Err(checked) = checked else { return Err(format!("the check passes, but: {refusal}")) };
    // A read knows only that it was some blob file, and refers to the check.
    let refers_to_check = is_inside_table && refusal.contains("*.blob file (`nokv db check`");
    check_text(case, refusal, refers_to_check)?;
    check_text(case, &checked, false).map(|()| "refused")
}

fn judge_salvage(subject: &impl Subject, case: &Case) -> Result<&'static str, String> {
    let folder = tempfile::tempdir().unwrap();
    let [directory, to] = ["data", "new"].map(|name| folder.path().join(name));
    case.damaged.write(&directory);
    let is_whole = subject.salvage(&directory, &to, case).map_err(|why| format!("salvage: {why}"))?;
    let after = Files::read(&directory);
    if after != case.damaged {
        return Err(format!("the salvage has changed {:?}", case.damaged.differences(&after)));
    }
    // These files hold no keys.
    if !is_whole && ["CURRENT", "NOKV", "MANIFEST-*"].contains(&kind_of(&case.file).as_str()) {
        return Err("the salvage has lost data although all tables and logs are intact".to_owned());
    }
    Ok(if is_whole { "refused, salvaged whole" } else { "refused, salvaged in part" })
}

/// Checks that an error names the file, and that following its advice loses nothing.
fn check_text(case: &Case, text: &str, is_named_elsewhere: bool) -> Result<(), String> {
    let mut parts = case.file.trim_end_matches('/').rsplit('/');
    let (name, parent) = (parts.next().unwrap(), parts.next().unwrap_or("data"));
    // The names of logs are recorded nowhere, so a missing one is known by its kind.
    let is_missing_log = case.damage == Damage::Missing && (name.ends_with(".log") || name.ends_with(".raft"));
    let is_named = text.contains(name) || (is_missing_log && text.contains(&kind_of(name)));
    if !(is_named && text.contains(&format!("/{parent}")) || is_named_elsewhere) {
        return Err(format!("the error does not name {}: {text}", case.file));
    }
    if !text.contains("nokv db salvage") {
        return Err(format!("the error does not mention the salvage: {text}"));
    }
    if !text.contains("keep the directory") || text.contains("delete") || text.contains("remove") {
        return Err(format!("the advice is not safe for the only copy: {text}"));
    }
    Ok(())
}
