//! Paths, in which a leading `~` is the home directory.
//!
//! Releases up to 0.4 did not expand `~`, so a node may have its data, certificates and logs in a directory named `~`
//! below its working directory. Those paths keep their meaning. Otherwise the node would start as a new, empty cluster.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{env, fmt};

use super::variable;

const TILDE: &str = "~";

/// What a path refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PathKind {
    /// A file, which may not exist yet.
    File,
    /// A directory, which may not exist yet.
    Directory,
}

/// A path begins with `~`, but the user has no home directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NoHome;

impl fmt::Display for NoHome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the home directory is unknown; set HOME, or specify an absolute path")
    }
}

impl std::error::Error for NoHome {}

/// Parses a path. The result still begins with `~` if the path is in use below a directory of that name.
///
/// # Errors
/// The path refers to the home directory, which is unknown.
pub fn path(written: &Path, kind: PathKind) -> Result<PathBuf, NoHome> {
    let expanded = expand_home(written);
    if !written.starts_with(TILDE) || !Path::new(TILDE).is_dir() {
        return expanded;
    }
    // A log file is missing after it has been rotated, and is created again in the same directory.
    let is_new_file_there = kind == PathKind::File
        && is_in_use(Path::new(TILDE))
        && written.parent().is_some_and(Path::is_dir)
        && !expanded.as_ref().is_ok_and(|in_home| in_home.exists());
    if is_in_use(written) || is_new_file_there { Ok(written.to_owned()) } else { expanded }
}

/// The path in an environment variable, or `None` if the variable is unset or empty. The path is for reading: if the
/// home directory is unknown, the path is not expanded, and the read fails.
#[must_use]
pub fn path_variable(name: &str, kind: PathKind) -> Option<PathBuf> {
    let written = PathBuf::from(variable(name)?);
    Some(path(&written, kind).unwrap_or(written))
}

/// Replaces a leading `~`. Use [`path`] instead, unless earlier releases rejected the relative path.
///
/// # Errors
/// The path refers to the home directory, which is unknown.
pub fn expand_home(written: &Path) -> Result<PathBuf, NoHome> {
    let Ok(rest) = written.strip_prefix(TILDE) else { return Ok(written.to_owned()) };
    Ok(env::home_dir().filter(|home| home.is_absolute()).ok_or(NoHome)?.join(rest))
}

/// False only if the path is certain to be missing or an empty directory.
fn is_in_use(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != ErrorKind::NotFound || path.is_symlink(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let parse = |text: &str| path(Path::new(text), PathKind::Directory).unwrap();
        let home = env::home_dir().unwrap();
        assert_eq!(["~", "~/a/b", "~//a"].map(parse), [home.clone(), home.join("a/b"), home.join("a")]);
        for text in ["./~/a", "/~/a", "a/~", "~ann/a", "~~", "$HOME/a"] {
            assert_eq!(parse(text).as_os_str(), text);
        }
    }
}
