//! Every curl command in docs/http.md prints the output shown below it. A shell runs the commands one after another
//! against the test's own gateway. `…` matches text that differs between runs.

use std::path::Path;
use std::process::Command;

use super::served::Served;

fn matches(said: &str, expected: &str) -> bool {
    let mut parts = expected.split('…');
    let Some(mut rest) = said.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.is_empty() || expected.ends_with('…')
}

/// The commands of a page, each with its output. A command follows `$ `, and continues after a trailing backslash.
pub fn examples(page: &str) -> Vec<(String, String)> {
    let split = |example: &str| {
        let (example, _) = example.split_once("\n```").unwrap_or((example, ""));
        let (command, output) = example.split_once('\n').unwrap_or((example, ""));
        (command.to_owned(), output.to_owned())
    };
    page.replace("\\\n", "").split("\n$ ").skip(1).map(split).collect()
}

#[test]
fn every_curl_command_of_the_manual_prints_what_it_says() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/http.md");
    let page = std::fs::read_to_string(page).unwrap();
    let served = Served::start(1);
    let mut commands = 0;
    for (command, expected) in examples(&page) {
        if !command.starts_with("curl ") && !command.contains("| curl ") {
            continue;
        }
        let command = command.replace("127.0.0.1:8080", &served.gateways[0].address);
        let output = Command::new("sh").args(["-c", &command.replacen("curl ", "curl -sS ", 1)]).output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{command}: {errors}");
        assert!(matches(said.trim(), expected.trim()), "{command}\nprints:   {said}\nexpected: {expected}");
        commands += 1;
    }
    assert!(commands >= 23, "{commands} commands were found");
}
