//! The flags of a server from environment variables and a configuration file.
//! They are added to the command line, so that all three sources pass the same checks.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use nokv_proto::text::escaped;
use nokv_proto::values;

use super::{config_file, parse_alone, paths};
use crate::cli::exit::note;

pub(super) const CONFIG_FILE: &str = "config-file";
const WORKDIR: &str = "workdir";
/// The Jaro similarity above which an unknown name counts as a misspelling.
const SIMILAR: f64 = 0.8;

/// A flag that a variable or a file sets.
#[derive(Debug)]
pub(super) struct Setting<'a> {
    pub(super) flag: &'a Arg,
    pub(super) values: Vec<OsString>,
    /// The variable, or the file and the line.
    pub(super) origin: String,
}

/// The settings of one source, by the name of the flag.
pub(super) type Settings<'a> = BTreeMap<&'a str, Setting<'a>>;

/// Adds `--config-file`, and says in the help how flags can be set.
pub(super) fn declare(server: Command) -> Command {
    let prefix = prefix(&server);
    let file = Arg::new(CONFIG_FILE).long(CONFIG_FILE).value_name("FILE").value_parser(clap::value_parser!(PathBuf));
    server.arg(file.help("TOML file whose keys are the names of these flags").help_heading(None)).after_help(format!(
        "Every flag can also be set by a variable, as {prefix}LOG_LEVEL=debug, or in --config-file, as\n\
         log-level = \"debug\". A flag overrides a variable, and a variable overrides the file.\n\
         Durations and sizes may have a unit: 500ms, 90s, 1h30m, 7d; 512KiB, 64MiB, 2GiB.\n\
         A path that begins with ~/ is in the home directory."
    ))
}

fn prefix(server: &Command) -> String {
    format!("NOKV_{}_", server.get_name().to_ascii_uppercase())
}

/// The flags that are missing in `words`, which begin with the name of `server`, and are set elsewhere.
pub(super) fn read<'a>(
    server: &'a Command,
    words: &[OsString],
    variables: &[(OsString, OsString)],
) -> Result<Settings<'a>, String> {
    // Only --help fails here, and it must work whatever the other sources hold.
    let Ok(given) = server.clone().ignore_errors(true).try_get_matches_from(words) else { return Ok(Settings::new()) };
    if let Ok(Some(topology)) = given.try_get_one::<PathBuf>("config") {
        config_file::refuse_as_topology(topology)?;
    }
    let of_variables = of_variables(server, variables)?;
    let file = given.get_one::<PathBuf>(CONFIG_FILE).cloned().or_else(|| of_variables.get(CONFIG_FILE)?.path());
    let mut settings = file.map(|file| config_file::read(server, &file)).transpose()?.unwrap_or_default();
    note_other_workdirs(&given, of_variables.get(WORKDIR), settings.get(WORKDIR));
    settings.extend(of_variables);
    let is_given = |flag: &Arg| given.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
    settings.retain(|_, it| !is_given(it.flag));
    note_short_names(server, variables, |flag| is_given(flag) || settings.values().any(|it| it.flag == flag));
    Ok(settings)
}

/// Names each data directory that is overridden. The service and the image have a `--workdir` that users do not see.
fn note_other_workdirs(given: &ArgMatches, variable: Option<&Setting<'_>>, file: Option<&Setting<'_>>) {
    let flag = given.try_get_one::<PathBuf>(WORKDIR).ok().flatten().map(|path| (path.clone(), "--workdir"));
    let settings = [variable, file].into_iter().flatten();
    let others = settings.filter_map(|it| Some((it.path()?, it.origin.as_str())));
    let mut named = flag.into_iter().chain(others);
    let Some((used, by)) = named.next() else { return };
    for (ignored, origin) in named.filter(|(path, _)| *path != used) {
        let (ignored, used) = (ignored.display(), used.display());
        note(&format!("{origin}: the data directory {ignored} is ignored, because {by} sets {used}"));
    }
}

fn of_variables<'a>(server: &'a Command, variables: &[(OsString, OsString)]) -> Result<Settings<'a>, String> {
    let (prefix, mut settings) = (prefix(server), Settings::new());
    for (variable, value) in variables {
        let variable = variable.to_string_lossy();
        // NOKV_SERVER_ADDR may belong to an application.
        if let Some(name) = variable.strip_prefix("NOKV_SERVER_").filter(|name| *name != "ADDR")
            && server.get_name() == "serve"
            && find(server, name).is_some()
        {
            return Err(format!("unknown variable {variable}; did you mean {prefix}{name}?"));
        }
        let name = variable.strip_prefix(&prefix).filter(|name| !is_injected(name, &value.to_string_lossy()));
        let Some(name) = name else { continue };
        let origin = escaped(&variable);
        let flag = find(server, name);
        if value.is_empty() && !flag.is_some_and(must_not_be_empty) {
            continue;
        }
        if let Some(flag) = flag {
            let values = match value.to_str() {
                Some(list) if is_list(flag) => values::list(list).map(OsString::from).collect(),
                // An environment file may have been saved with CRLF.
                Some(text) => vec![text.trim_end_matches(['\r', '\n']).into()],
                None => vec![value.clone()],
            };
            Setting { flag, values, origin }.add_to(&mut settings)?;
        } else if let Some(meant) = similar(server, name) {
            let meant = meant.replace('-', "_").to_ascii_uppercase();
            let text = format!("unknown variable {origin}; did you mean {prefix}{meant}?");
            // Applications that use a gateway have variables of their own, such as NOKV_GATEWAY_TOKEN.
            if server.get_name() != "gateway" {
                return Err(text);
            }
            note(&text);
        } else {
            note(&format!("{origin} is ignored: `nokv {}` has no such flag", server.get_name()));
        }
    }
    Ok(settings)
}

/// An empty value often comes from a template. Without these flags a node would begin a new cluster, or be unprotected.
fn must_not_be_empty(flag: &Arg) -> bool {
    matches!(flag.get_long(), Some("join" | "initial-cluster" | "peer" | "cert-allowed-cn"))
        // A gateway would serve the cluster at the default address.
        || (flag.get_long() == Some("addr") && is_list(flag))
        || paths::is_path(flag)
}

/// Points from `NOKV_JOIN` to `NOKV_SERVE_JOIN`, for flags that are not set and do not read that variable.
fn note_short_names(server: &Command, variables: &[(OsString, OsString)], is_set: impl Fn(&Arg) -> bool) {
    for variable in variables.iter().filter(|(_, value)| !value.is_empty()).filter_map(|(name, _)| name.to_str()) {
        if let Some(name) = variable.strip_prefix("NOKV_").filter(|name| *name != "ADDR")
            && let Some(flag) = find(server, name).filter(|flag| !is_set(flag))
            && !flag.get_help().is_some_and(|help| help.to_string().contains(variable))
        {
            note(&format!("`nokv {}` ignores {variable}; its variable is {}{name}", server.get_name(), prefix(server)));
        }
    }
}

/// Whether Kubernetes or Docker sets this variable for a service or a link whose name begins like the prefix.
fn is_injected(name: &str, value: &str) -> bool {
    let parts: Vec<&str> = name.split('_').collect();
    let is_marked = parts.windows(2).any(|pair| match pair {
        ["SERVICE", "HOST" | "PORT"] | ["ENV", _] => true,
        ["PORT", number] => number.parse::<u16>().is_ok(),
        _ => false,
    });
    is_marked || (name.ends_with("PORT") && value.contains("://")) || (name.ends_with("NAME") && value.starts_with('/'))
}

fn as_flag_name(name: &str) -> String {
    name.trim_start_matches('-').replace('_', "-").to_ascii_lowercase()
}

/// The flag with this name or alias, written with hyphens or underscores.
pub(super) fn find<'a>(server: &'a Command, name: &str) -> Option<&'a Arg> {
    let name = as_flag_name(name);
    let has_alias = |flag: &Arg| flag.get_all_aliases().is_some_and(|all| all.contains(&name.as_str()));
    server.get_arguments().find(|flag| flag.get_long() == Some(&name) || has_alias(flag))
}

/// The flag that an unknown name probably means.
pub(super) fn similar<'a>(server: &'a Command, name: &str) -> Option<&'a str> {
    let name = as_flag_name(name);
    let scored = server.get_arguments().filter_map(Arg::get_long).map(|flag| (strsim::jaro(flag, &name), flag));
    scored.filter(|(score, _)| *score > SIMILAR).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, flag)| flag)
}

pub(super) fn is_list(flag: &Arg) -> bool {
    matches!(flag.get_action(), ArgAction::Append)
}

impl<'a> Setting<'a> {
    fn name(&self) -> &'a str {
        self.flag.get_long().unwrap_or_default()
    }

    /// The value of a flag that takes a path. `None` if the value is invalid, which [`Self::words`] reports.
    fn path(&self) -> Option<PathBuf> {
        parse_alone(self.flag.get_value_parser(), self.values.first()?).ok()?.remove_one(super::ALONE)
    }

    /// Fails if another spelling of the name is there already.
    pub(super) fn add_to(self, settings: &mut Settings<'a>) -> Result<(), String> {
        if let Some(other) = settings.get(self.name()) {
            return Err(format!("{}: {} is also set by {}; remove one", self.origin, self.name(), other.origin));
        }
        settings.insert(self.name(), self);
        Ok(())
    }

    /// The same as words of a command line. Each value is checked here, so that an error can name its origin.
    pub(super) fn words(&self) -> Result<Vec<OsString>, String> {
        let (name, mut words) = (self.name(), Vec::new());
        if must_not_be_empty(self.flag) && self.values.iter().all(|it| it.is_empty()) {
            return Err(format!("{}: {name} is empty; give it a value, or remove it", self.origin));
        }
        for value in &self.values {
            let invalid = |cause: &str| format!("{}: invalid value {value:?} for {name}: {cause}", self.origin);
            if self.flag.get_action().takes_values() {
                parse_alone(self.flag.get_value_parser(), value).map_err(|error| invalid(&self.cause(&error)))?;
                words.push([format!("--{name}=").into(), value.clone()].into_iter().collect());
                continue;
            }
            if values::boolean(&value.to_string_lossy()).ok_or_else(|| invalid("expected true or false"))? {
                words.push(format!("--{name}").into());
            }
        }
        Ok(words)
    }

    fn cause(&self, error: &clap::Error) -> String {
        let choices: Vec<String> = self.flag.get_possible_values().iter().map(|it| it.get_name().to_owned()).collect();
        match error.source() {
            Some(cause) => cause.to_string(),
            None if choices.is_empty() => "expected text that is not empty".to_owned(),
            None => format!("expected one of {}", choices.join(", ")),
        }
    }
}
