//! `nokv support-bundle`: one archive with what somebody else needs to diagnose a cluster.
//! It never has values or credentials, and has keys only on request. What cannot be collected is listed in it.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_engine::without_keys;
use nokv_proto::nokvpb::diagnostics_client::DiagnosticsClient;
use nokv_proto::nokvpb::event_log_client::EventLogClient;
use nokv_proto::nokvpb::slow_log_client::SlowLogClient;
use nokv_proto::nokvpb::{CollectRequest, Event, ListEventsRequest, ListSlowRequestsRequest};
use nokv_server::doctor::facts::{Facts, Node, Placement, Store};
use nokv_server::doctor::judge;
use nokv_server::doctor::words::counted;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tonic::Status;

use super::command::AgeArgs;
use super::gather::{Caller, gather};
use super::report;
use crate::cli::cluster::cluster_command::status_json;
use crate::cli::cluster::placement_calls::said;
use crate::cli::cluster::{events_command, slow_command};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::json::Exact;
use crate::cli::region::args::ClusterArgs;
use crate::cli::stats::command::write_lines;
use crate::key_view::Names;
use crate::node::diagnostics::redacted_cause;

const RESPONSE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct BundleArgs {
    /// Archive to create (tar, compressed with zstd); it must not exist
    #[arg(value_name = "FILE", default_value = "nokv-support.tar.zst")]
    file: PathBuf,
    /// Include keys, and error texts in full. Nodes with --redact-keys never send keys
    #[arg(long)]
    with_keys: bool,
    #[command(flatten)]
    limits: AgeArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// A file's name, and its text or why there is none.
type Part = (String, Result<String, Status>);

pub(crate) fn run(args: &BundleArgs) -> Result<Answer, Failure> {
    let name = args.file.display();
    if args.file.symlink_metadata().is_ok() {
        return Err(Failure::exists(name).with_advice("specify another file"));
    }
    let failed = |error: io::Error| Failure::error(format!("cannot write {name}: {error}"));
    let partial = NamedTempFile::new_in(args.file.parent().unwrap_or(Path::new("."))).map_err(failed)?;
    let (facts, parts) = block_on(collect(args))??;
    let (mut files, mut missing) = (Vec::new(), Vec::new());
    for (path, text) in parts {
        match text {
            Ok(text) => files.push((path, text)),
            Err(status) => missing.push(format!("{path}: {}", PlacementLink::reason(&status))),
        }
    }
    files.extend((!missing.is_empty()).then(|| ("missing.txt".to_owned(), missing.join("\n") + "\n")));
    write(&partial, &files, facts.now_ms.unsigned_abs() / 1_000).map_err(failed)?;
    partial.persist_noclobber(&args.file).map_err(|error| failed(error.error))?;

    let keys = if args.with_keys { "it may contain keys" } else { "keys are redacted" };
    let stores = counted(facts.nodes().count() as u64, "store");
    let text = format!("wrote {name}: {} files from {stores}; {keys}", files.len());
    let paths: Vec<_> = files.iter().map(|(path, _)| path).collect();
    let value = json!({ "file": name.to_string(), "files": paths, "missing": missing });
    let answer = said(args.cluster.output.json, text, &value);
    Ok(if missing.is_empty() { answer } else { answer.with_note(format!("not collected: {}", missing.join("; "))) })
}

async fn collect(args: &BundleArgs) -> Result<(Facts, Vec<Part>), Failure> {
    let (mut facts, caller) = (gather(&args.cluster).await?, Caller::of(&args.cluster)?);
    if let (false, Placement::Answered(placement)) = (args.with_keys, &mut facts.placement) {
        // These are error texts, which may quote a key.
        let scheduled = placement.schedule.iter_mut().map(|it| &mut it.last_error);
        let logged = placement.log_backup.iter_mut().filter_map(|it| Some(&mut it.task.as_mut()?.failure));
        scheduled.chain(logged).for_each(|text| *text = redacted_cause(text));
        for (problem, text) in placement.view.problem_details.iter_mut().zip(&mut placement.view.problems) {
            if let Some((before, error)) = problem.cause.split_once(": ")
                && !matches!(problem.check.as_str(), "stores" | "disk-space")
            {
                problem.cause = format!("{before}: {}", redacted_cause(error));
                *text = problem.text();
            }
        }
    }
    let mut parts = vec![("doctor.txt".to_owned(), Ok(report::text(&judge(&facts, args.limits.into()), true)))];
    match &facts.placement {
        Placement::Answered(placement) => {
            parts.push(("status.json".to_owned(), Ok(format!("{:#}\n", json!(Exact(&status_json(&placement.view)))))));
            parts.push(("settings.json".to_owned(), Ok(format!("{:#}\n", json!(placement.settings)))));
            parts.push((
                "events.txt".to_owned(),
                events(&caller, args.cluster.placement()?.link(), args.with_keys).await,
            ));
        }
        Placement::Unavailable(reason) if facts.nodes().next().is_none() => {
            return Err(Failure::error(format!("no node answers: {reason}")).with_advice("specify a running node"));
        }
        Placement::Unavailable(reason) => parts.push(("status.json".to_owned(), Err(Status::unavailable(reason)))),
        Placement::Absent => {}
    }
    let stores = join_all(facts.stores.iter().map(|store| of_store(&caller, store, args.with_keys))).await;
    parts.extend(stores.into_iter().flatten());
    Ok((facts, parts))
}

async fn events(caller: &Caller, link: &PlacementLink, with_keys: bool) -> Result<String, Status> {
    let listed =
        async { EventLogClient::new(link.leader().await?.channel()).list_events(ListEventsRequest::default()).await };
    let events = caller.call(listed).await?.events.into_iter();
    Ok(events_command::table(&Vec::from_iter(events.map(|event| if with_keys { event } else { redacted(event) }))))
}

/// A failed backup or restore ends with the text of its error, which may quote a key.
fn redacted(mut event: Event) -> Event {
    if let (true, "backup" | "restore", Some((what, error))) =
        (event.is_warning, event.kind.as_str(), event.message.split_once(": "))
    {
        event.message = format!("{what}: {}", redacted_cause(error));
    }
    event
}

async fn of_store(caller: &Caller, store: &Store, with_keys: bool) -> Vec<Part> {
    let folder = store.id.map_or_else(|| store.address.clone(), |id| format!("store-{id}"));
    let (node, channel) =
        match store.node.as_ref().map_err(Status::clone).and_then(|node| Ok((node, caller.channel(&store.address)?))) {
            Ok(reached) => reached,
            Err(status) => return vec![(folder, Err(status))],
        };
    let mut diagnostics = DiagnosticsClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let collected = caller.call(diagnostics.collect(CollectRequest { with_keys })).await;
    let metrics = collected.clone().and_then(|it| {
        if it.metrics.is_empty() { Err(Status::not_found("the node has no status port")) } else { Ok(it.metrics) }
    });
    let slow = caller.call(SlowLogClient::new(channel).list_slow_requests(ListSlowRequestsRequest::default())).await;
    let slow = slow.map(|mut slow| {
        for request in &mut slow.requests {
            request.key = if with_keys { without_keys(&request.key).into_owned() } else { "?".to_owned() };
        }
        let requests = Vec::from_iter(slow.requests.into_iter().map(|request| (slow.store_id, request)));
        slow_command::table(&requests, &Names::default())
    });
    let parts = [
        ("node.txt", Ok(node_text(node))),
        ("metrics.txt", metrics),
        ("log.txt", collected.map(|it| it.log.join("\n") + "\n")),
        ("slow.txt", slow),
    ];
    parts.map(|(file, text)| (format!("{folder}/{file}"), text)).into()
}

/// A line for each fact.
fn node_text(Node { ping, report, clock_ahead_ms, clock_error_ms, .. }: &Node) -> String {
    macro_rules! fields {
        ($of:expr; $($field:ident)*) => { json!({ $(stringify!($field): $of.$field),* }) };
    }
    let facts = json!({
        "store": fields!(ping; store_id stalled_ms stopping regions_without_leader),
        "node": fields!(report; version disk_low certificate_expires),
        "clock": { "unix_ms": ping.unix_ms, "ahead_ms": clock_ahead_ms, "error_ms": clock_error_ms },
        "machine": report.machine.as_ref().map(|it| fields!(it; boot_id file_system mount_options encrypted disk_bytes
            free_bytes open_files open_files_max swap_bytes swapped_bytes huge_pages memory_bytes)),
        "sync": report.sync.as_ref().map(|it| fields!(it; median_us error)),
        "memory": report.memory.as_ref().map(|it| fields!(it; limit_bytes block_cache_bytes short)),
        "oldest_lock": report.oldest_lock.map(|it| fields!(it; start_ts region_id)),
        "label": Value::from_iter(report.labels.iter().map(|it| fields!(it; key value))),
        "peer": Value::from_iter(report.peers.iter().map(|it| fields!(it; store_id address error))),
        "leads": Value::from_iter(report.replica_sets.iter().map(|it| fields!(it; regions store_ids))),
    });
    let mut text = String::new();
    write_lines(&mut text, "", &facts);
    text
}

fn write(to: &NamedTempFile, files: &[(String, String)], unix_s: u64) -> io::Result<()> {
    let mut archive = tar::Builder::new(zstd::Encoder::new(to.as_file(), 0)?);
    for (path, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(unix_s);
        archive.append_data(&mut header, format!("nokv-support/{path}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_a_failed_backup_has_no_key() {
        let message = r#"backup to s3://a/b failed: key "secret" is locked: retry"#.to_owned();
        let failed = Event { kind: "backup".to_owned(), message, is_warning: true, ..Event::default() };
        assert_eq!(redacted(failed).message, "backup to s3://a/b failed: ? is locked ?");
    }
}
