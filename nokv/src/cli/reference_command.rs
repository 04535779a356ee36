//! `nokv completions` and `nokv man`: the definition of the command line, for shells and for `man`.
//! Both are generated, so they cannot differ from `--help`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

use super::conventions::command;
use super::exit::{Answer, Failure};

/// Flags of `nokv completions`.
#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// Shell for which to print the script
    #[arg(ignore_case = true)]
    shell: Shell,
}

/// Flags of `nokv man`.
#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Directory for the pages, such as /usr/local/share/man/man1; created if missing
    dir: PathBuf,
}

pub(super) fn completions(args: &CompletionsArgs) -> Answer {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "nokv", &mut script);
    Answer::ok(script)
}

pub(super) fn man(args: &ManArgs) -> Result<Answer, Failure> {
    let dir = args.dir.display();
    std::fs::create_dir_all(&args.dir)
        .and_then(|()| clap_mangen::generate_to(command(), &args.dir))
        .map_err(|error| Failure::error(format!("failed to write manual pages to {dir}: {error}")))?;
    Ok(Answer::ok(format!("manual pages written to {dir}\n")))
}
