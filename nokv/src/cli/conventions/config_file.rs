//! `--config-file`: a TOML file whose keys are the flags of a server.
//! Every error names the file and the line, and all unknown keys are reported at once.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use clap::{Arg, Command};
use nokv_proto::values;
use nokv_topology::saved_text;
use toml::de::{DeTable, DeValue};

use super::sources::{CONFIG_FILE, Setting, Settings, find, is_list, similar};

const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) fn read<'a>(server: &'a Command, path: &Path) -> Result<Settings<'a>, String> {
    let file = path.display();
    let text = text_of(path).map_err(|cause| format!("failed to read the configuration file {file}: {cause}"))?;
    if is_json(&text) {
        return Err(format!("{file} is JSON, not TOML; specify a topology file with --config"));
    }
    let line = |offset: usize| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let table = DeTable::parse(&text).map_err(|error| {
        let line = line(error.span().map_or(0, |span| span.start));
        // Text copied from a web page or a word processor.
        let pasted = text.lines().nth(line - 1).and_then(|it| it.chars().find(|it| "\u{a0}\u{200b}“”‘’".contains(*it)));
        if let Some(code) = pasted.map(u32::from) {
            return format!("{file}:{line}: invalid TOML: replace U+{code:04X} with a plain space or quote");
        }
        format!("{file}:{line}: invalid TOML: {}; write each flag once, as name = \"value\"", error.message())
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let (mut settings, mut problems) = (Settings::new(), Vec::new());
    for (key, value) in entries {
        let origin = format!("{file}:{}", line(key.span().start));
        problems.extend(match entry(server, key.get_ref(), value.get_ref()) {
            Ok((flag, values)) => Setting { flag, values, origin }.add_to(&mut settings).err(),
            Err(problem) => Some(format!("{origin}: {problem}")),
        });
    }
    if problems.is_empty() { Ok(settings) } else { Err(problems.join("\n       ")) }
}

/// Fails if `--config` names a TOML file, as it does in TiKV.
pub(super) fn refuse_as_topology(path: &Path) -> Result<(), String> {
    if path.extension().is_some_and(|it| it == "toml") && text_of(path).is_ok_and(|text| !is_json(&text)) {
        return Err(format!("--config takes a topology file in JSON; use --config-file {}", path.display()));
    }
    Ok(())
}

fn is_json(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

fn text_of(path: &Path) -> Result<String, Box<dyn std::error::Error>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB".into());
    }
    Ok(saved_text(&bytes).map_err(|error| error.to_string())?)
}

fn entry<'a>(server: &'a Command, key: &str, value: &DeValue<'_>) -> Result<(&'a Arg, Vec<OsString>), String> {
    let flag = find(server, key).ok_or_else(|| match similar(server, key) {
        Some(meant) => format!("unknown key {key:?}; did you mean {meant:?}?"),
        None if value.is_table() => format!("unknown section {key:?}; the file has no sections, only flags"),
        None => format!("unknown key {key:?}; the keys are the flags in `nokv {} --help`", server.get_name()),
    })?;
    if flag.get_long() == Some(CONFIG_FILE) {
        return Err("a configuration file cannot name another one".to_owned());
    }
    let values: Option<Vec<String>> = match value {
        DeValue::Array(items) if is_list(flag) => items.iter().map(|item| scalar(item.get_ref())).collect(),
        DeValue::String(list) if flag.get_value_delimiter().is_some() => {
            Some(values::list(list).map(str::to_owned).collect())
        }
        value => scalar(value).map(|text| vec![text]),
    };
    let values = values.ok_or_else(|| match flag.get_value_names() {
        Some([name]) if is_list(flag) => format!("expected {key} = [\"{name}\", ...]"),
        _ => format!("{key} takes one value, not an array or a section"),
    })?;
    Ok((flag, values.into_iter().map(OsString::from).collect()))
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map_or_else(|_| number.to_string(), |number| number.to_string()),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(is_set) => is_set.to_string(),
        DeValue::Datetime(date) => date.to_string(),
        DeValue::Array(_) | DeValue::Table(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const VALID: &str = "# größe\nworkdir = 'data'\njoin = [\"a:1\", \"b:2\"]\r\ngc_life = \"1h30m\"\n\
        memory-limit = '1.5GiB'\nreplicas = 0x3\nno-placement = false\n";
    const PIECES: &str = "\n|\r|\0|\"|'''|[|]|{|}|=|.|,|#|-|\\u|“|\u{feff}|99999999999999999999|\n[a]\n|\n[[join]]\n|\
        \naddr = 2026-01-31\n|\nstore-id = -inf\n|\ngc-life = 1\n|\nconfig-file = 'a'\n";

    #[test]
    fn a_mutated_file_is_read_or_refused_by_name() {
        let (root, folder) = (super::super::command(), tempfile::tempdir().unwrap());
        let (server, pieces) = (root.find_subcommand("serve").unwrap(), Vec::from_iter(PIECES.split('|')));
        let mut accepted = 0;
        for seed in 0..1_000 {
            let (mut random, mut bytes) = (StdRng::seed_from_u64(seed), VALID.as_bytes().to_vec());
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..=bytes.len());
                let (length, new): (usize, Vec<u8>) = match random.random_range(0..4) {
                    0 => (1, vec![random.random()]),
                    1 => (random.random_range(1..40), Vec::new()),
                    _ => (0, pieces[random.random_range(0..pieces.len())].into()),
                };
                bytes.splice(at..bytes.len().min(at + length), new);
            }
            let path = folder.path().join(format!("{seed}.toml"));
            std::fs::write(&path, &bytes).unwrap();
            match read(server, &path).and_then(|settings| settings.values().try_for_each(|it| it.words().map(drop))) {
                Ok(()) => accepted += 1,
                Err(error) => assert!(error.contains(path.to_str().unwrap()), "seed {seed}: {error}"),
            }
        }
        assert!((20..900).contains(&accepted), "{accepted} files were accepted");
    }
}
