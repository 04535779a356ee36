//! The index lists every page, and each guarantee names a test that exists: `file::name`, a script, or a scenario
//! of the simulator. So do the functions that the design pages name.

use super::{files_below, page, pages, repository};

#[test]
fn every_page_is_in_the_index() {
    let (index, pages) = (page("README.md"), pages());
    let names = pages.iter().filter_map(|(name, _)| name.strip_prefix("docs/"));
    let missing: Vec<&str> =
        names.filter(|name| *name != "README.md" && !index.contains(&format!("]({name})"))).collect();
    assert!(missing.is_empty(), "docs/README.md lacks {missing:?}");
}

/// True if a text has a test function of this name, or a module of tests.
fn has_test(text: &str, name: &str) -> bool {
    let (function, module) = (format!("fn {name}("), format!("mod {name} {{"));
    let mut previous = "";
    for line in text.lines().map(str::trim_start) {
        let is_test = previous == "#[test]" || previous.starts_with("#[tokio::test");
        if (is_test && line.contains(&function)) || line == module {
            return true;
        }
        previous = line;
    }
    false
}

fn exists(reference: &str) -> bool {
    if let Some(name) = reference.strip_prefix("scenario ") {
        let quoted = name.replace('`', "\"");
        return files_below("sim/src", ".rs").iter().any(|(_, text)| text.contains(&quoted));
    }
    let reference = reference.trim_matches('`');
    match reference.split_once("::") {
        Some((file, name)) => std::fs::read_to_string(repository().join(file)).is_ok_and(|text| has_test(&text, name)),
        None => reference.ends_with(".sh") && repository().join(reference).is_file(),
    }
}

#[test]
fn every_guarantee_names_a_test_that_exists() {
    let page = page("guarantees.md");
    let is_row = |line: &&str| line.starts_with("| ") && !line.starts_with("| guarantee") && !line.starts_with("| -");
    let cells = page.lines().filter(is_row).map(|row| row.rsplit('|').nth(1).unwrap().trim());
    let references: Vec<&str> = cells.flat_map(|cell| cell.split("; ")).collect();
    assert!(references.len() > 30, "{references:?}");
    let missing: Vec<&str> = references.into_iter().filter(|reference| !exists(reference)).collect();
    assert!(missing.is_empty(), "docs/guarantees.md names tests that do not exist: {missing:?}");
}

#[test]
fn a_missing_test_is_found() {
    assert!(exists("`nokv/tests/manual/references.rs::a_missing_test_is_found`"));
    for wrong in ["", "scenario `no_such`", "`no/such.sh`", "`no/such.rs::a`", "`nokv/tests/manual.rs::page`"] {
        assert!(!exists(wrong), "{wrong}");
    }
}

/// Those of a page's `file.rs::function` that no source has. A path may leave out `src/` and its first folders.
fn missing_functions<'a>(page: &'a str, sources: &[(String, String)]) -> Vec<&'a str> {
    let short = |path: &str| format!("/{path}").replace("/src/", "/");
    let is_missing = |code: &&str| {
        let Some((file, name)) = code.split_once(".rs::") else { return false };
        let (file, begins) = (short(file) + ".rs", ["(", "<"].map(|next| format!("fn {name}{next}")));
        !sources.iter().any(|(path, text)| short(path).ends_with(&file) && begins.iter().any(|it| text.contains(it)))
    };
    page.lines().flat_map(|line| line.split('`').skip(1).step_by(2)).filter(is_missing).collect()
}

#[test]
fn every_function_in_the_design_pages_exists() {
    let folders = std::fs::read_dir(repository()).unwrap().map(Result::unwrap);
    let crates = folders.filter(|folder| folder.path().join("Cargo.toml").is_file());
    let sources: Vec<_> = crates.flat_map(|it| files_below(it.file_name().to_str().unwrap(), ".rs")).collect();
    for (name, text) in files_below("docs/design", ".md") {
        assert_eq!(missing_functions(&text, &sources), [""; 0], "{name}");
    }
    let page = "`manual/references.rs::exists`, `manual/references.rs::exist`, `ferences.rs::exists`";
    assert_eq!(missing_functions(page, &sources), ["manual/references.rs::exist", "ferences.rs::exists"]);
}
