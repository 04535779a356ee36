//! The command that a step of a recovery prints as the next step.
//! It has the addresses and the credentials of this run, so that it works as printed.

use crate::cli::region::args::ClusterArgs;
use crate::scope_arg::ScopeArg;

/// `nokv`, `command` and the quoted `words`, in backticks.
pub(super) fn printed(command: &str, words: impl IntoIterator<Item = String>) -> String {
    words.into_iter().fold(format!("`nokv {command}"), |line, word| line + " " + &quoted(word)) + "`"
}

/// A flag with a list of values, or nothing if the list is empty.
pub(super) fn list_flag(flag: &str, values: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    let values = Vec::from_iter(values.into_iter().map(|value| value.to_string()));
    if values.is_empty() { Vec::new() } else { vec![flag.to_owned(), values.join(",")] }
}

/// The flags with which this command has reached its cluster.
pub(super) fn cluster_flags(cluster: &ClusterArgs) -> Vec<String> {
    let find = &cluster.find;
    let nodes = match &find.nodes.config {
        Some(file) => list_flag("--config", [file.display()]),
        None => list_flag("--addr", &find.nodes.addr),
    };
    let scope = list_flag("--scope", (cluster.stores.scope == ScopeArg::Docker).then_some("docker"));
    [nodes, scope, list_flag("--cluster-name", &find.cluster_name), find.tls.flags()].concat()
}

/// Quotes a word for a POSIX shell, if that is needed.
fn quoted(word: String) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "%+,-./:=@_".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_quoted_only_if_a_shell_would_change_it() {
        let words = [list_flag("--lost", [1, 2]), list_flag("--addr", [""; 0]), list_flag("--workdir", ["ann's data"])];
        let expected = r"`nokv recover placement --lost 1,2 --workdir 'ann'\''s data'`";
        assert_eq!(printed("recover placement", words.concat()), expected);
    }
}
