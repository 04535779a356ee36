//! Paths in flags. A flag is declared as a plain `PathBuf`, and accepts `~/x` through this file.
//! The rules are in `nokv_proto::values`.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Arg, ArgMatches};
use nokv_proto::values::{self, NoHome, PathKind};

use crate::cli::exit::note;

pub(super) fn is_path(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<PathBuf>()
}

/// Gives every flag that takes a path the shared parser.
pub(super) fn accept(arg: Arg) -> Arg {
    if !is_path(&arg) {
        return arg;
    }
    let is_file = matches!(arg.get_value_names(), Some([name]) if name == "FILE");
    let kind = if is_file { PathKind::File } else { PathKind::Directory };
    arg.value_parser(PathBufValueParser::new().try_map(move |written| values::path(&written, kind)))
}

/// Parses a backup location, which is a path or a URL.
pub(crate) fn parse_location(text: &str) -> Result<String, NoHome> {
    Ok(values::expand_home(Path::new(text))?.to_string_lossy().into_owned())
}

/// Prints a note for each path in which `~` was not expanded.
pub(super) fn note_literal_tildes(mut matches: &ArgMatches) {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let paths = matches.ids().filter_map(|id| matches.try_get_many::<PathBuf>(id.as_str()).ok().flatten()).flatten();
    for path in paths.filter(|path| path.starts_with("~")) {
        let directory = std::env::current_dir().unwrap_or_else(|_| ".".into());
        note(&format!(
            "{} refers to the directory named \"~\" in {}, not to the home directory; to keep that meaning, write {}",
            path.display(),
            directory.display(),
            directory.join(path).display()
        ));
    }
}
