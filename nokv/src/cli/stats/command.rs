//! `nokv stats`: the load of a cluster, or with `--expvar` or `--workdir` the statistics of one store.
//! A store's statistics are printed as they come, so the command also reads newer nodes and those of NoKV in Go.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use nokv_proto::text::escaped;
use nokv_raftstore::records::Liveness;
use nokv_raftstore::{StoreIdent, load_regions};
use serde_json::Value;

use super::fetch::fetch;
use super::{cluster, files};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::node::NodeError;
use crate::node::statistics::expvar;

#[derive(Clone, Debug, Args)]
pub(crate) struct StatsArgs {
    /// Refresh every SECONDS until interrupted; with --json, print one line each time [default: 2]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2",
          value_parser = clap::value_parser!(u64).range(1..=3_600), conflicts_with_all = ["workdir", "expvar"])]
    watch: Option<u64>,
    /// Show the statistics of one running node, from its status port: HOST:PORT or the URL of /debug/vars
    #[arg(long, value_name = "URL", group = "NodesArgs", conflicts_with_all = ["config", "addr", "workdir"])]
    expvar: Option<String>,
    /// Show the statistics of a stopped node's data directory or of an embedded database
    #[arg(long, value_name = "DIR", group = "NodesArgs", conflicts_with_all = ["config", "addr"])]
    workdir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) fn run(args: &StatsArgs) -> Result<Answer, Failure> {
    let ClusterArgs { find, stores, output } = &args.cluster;
    let document = match (&args.expvar, &args.workdir) {
        (Some(url), _) => block_on(fetch(url, find.tls()?, stores.timeout))??,
        (None, Some(workdir)) => of_workdir(workdir)?,
        (None, None) => return block_on(cluster::run(&args.cluster, args.watch.map(Duration::from_secs)))?,
    };
    if output.json {
        return Ok(Answer::json(&document));
    }
    let mut text = String::new();
    write_lines(&mut text, "", &document);
    Ok(Answer::ok(text))
}

fn of_workdir(workdir: &Path) -> Result<Value, Failure> {
    files::read(workdir, |engine| -> Result<Value, NodeError> {
        let Some(ident) = StoreIdent::load(engine)? else { return Ok(expvar::of_directory(engine)?) };
        let has_data = |liveness: &Liveness| matches!(liveness, Liveness::Normal | Liveness::Merging(_));
        let regions = load_regions(engine)?.values().filter(|record| has_data(&record.liveness)).count();
        Ok(expvar::of_store(engine, ident.store.0, regions)?)
    })
}

/// A line for each field, under its path in the JSON form, and for each element of a list.
pub(crate) fn write_lines(text: &mut String, path: &str, value: &Value) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| {
            let dot = if path.is_empty() { "" } else { "." };
            write_lines(text, &format!("{path}{dot}{}", escaped(name)), value);
        }),
        Value::Array(elements) => elements.iter().for_each(|element| {
            let field = |(name, value): (&String, _)| format!("{}={}", escaped(name), scalar(value));
            let fields = element.as_object().map(|fields| fields.iter().map(field).collect::<Vec<_>>().join(" "));
            let _ = writeln!(text, "{path:<26} {}", fields.unwrap_or_else(|| scalar(element)));
        }),
        _ => drop(writeln!(text, "{path:<26} {}", scalar(value))),
    }
}

fn scalar(value: &Value) -> String {
    match value {
        Value::Number(number) if number.is_f64() => format!("{:.3}", number.as_f64().unwrap_or_default()),
        Value::String(text) => format!("{text:?}"),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_has_a_line_and_no_control_character_reaches_the_terminal() {
        let document = serde_json::json!({
            "cache": { "hit_rate": 0.5 },
            "hot": { "none": [], "read_keys": [{ "count": 2, "key": "a\n\u{1b}[2J" }] },
            "\u{9b}": true,
        });
        let mut text = String::new();
        write_lines(&mut text, "", &document);
        let lines: Vec<_> = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines, ["cache.hit_rate 0.500", r#"hot.read_keys count=2 key="a\n\u{1b}[2J""#, r"\u{9b} true"]);
    }
}
