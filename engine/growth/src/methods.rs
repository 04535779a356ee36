//! Lists the public methods of a crate from its source, so that a suite notices a method that has no row.
//! It relies on rustfmt: an `impl` starts and ends in the first column, and its methods are indented once.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// `Type::method` for each `pub fn` of one of `types`, in the Rust file `path` or in those below it.
///
/// # Errors
/// A file cannot be read.
pub fn public_methods(path: &Path, types: &[&str]) -> io::Result<BTreeSet<String>> {
    let mut methods = BTreeSet::new();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            methods.extend(public_methods(&entry?.path(), types)?);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        methods.extend(methods_in(&fs::read_to_string(path)?, types));
    }
    Ok(methods)
}

fn methods_in(source: &str, types: &[&str]) -> Vec<String> {
    fn words(text: &str) -> impl Iterator<Item = &str> {
        text.split(|it: char| !it.is_alphanumeric() && it != '_')
    }
    let (mut methods, mut owner) = (Vec::new(), None);
    for line in source.lines() {
        if line.starts_with("impl") {
            owner = words(line).find(|word| types.contains(word));
        } else if line == "}" {
            owner = None;
        } else if let (Some(owner), Some(item)) = (owner, line.strip_prefix("    pub ")) {
            let name = words(item).skip_while(|word| *word != "fn").nth(1);
            methods.extend(name.map(|name| format!("{owner}::{name}")));
        }
    }
    methods
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_public_methods_of_the_named_types_are_listed() {
        let source = "impl<E: Engine> Db<E> {\n    pub async fn get<K>() {\n    }\n    pub(crate) fn inner() {}\n    \
                      pub const MAX: u8 = 1;\n}\nimpl DbOptions {\n    pub fn other() {}\n}\n";
        assert_eq!(super::methods_in(source, &["Db"]), ["Db::get"]);
    }
}
