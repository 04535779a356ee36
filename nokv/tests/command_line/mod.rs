//! The conventions of the command line. `every_command` and `sources` parse in this process, and connect to nothing.
//! `processes`, `json`, `first_day` and `values` run the built binary.

mod every_command;
mod first_day;
mod json;
mod processes;
mod sources;
mod units;
mod values;

use clap::ArgMatches;

/// The values of the innermost command, or the text of the error.
fn parse(line: &str, variables: &[(&str, &str)]) -> Result<ArgMatches, String> {
    let words = ["nokv"].into_iter().chain(line.split_whitespace()).map(Into::into).collect();
    let variables: Vec<_> = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    let mut matches = nokv::cli::parse(words, &variables).map_err(|error| error.to_string())?;
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    Ok(matches)
}

/// The words that an argument was given.
fn raw(matches: &ArgMatches, id: &str) -> Vec<String> {
    matches.get_raw(id).into_iter().flatten().map(|it| it.to_str().unwrap().to_owned()).collect()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}
