//! A node from its start to the signal that ends it, with what it says on standard output.
//! Standard output says what is served and when it is ready; everything else goes to the log.

use std::future::Future;
use std::io::Write as _;
use std::pin::pin;

use nokv_engine::{as_key, for_log};
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_server::backup::ExportOptions;
use nokv_topology::KeyText;
use slog::{Logger, info};

use super::gateway::Beside;
use super::options::ExtraOptions;
use super::service_manager::ServiceManager;
use super::{Node, NodeError, NodeOptions, exit_at_once};

/// Serves until `stop` resolves; then stops in order.
///
/// # Errors
/// [`NodeError`] if it does not start, or ends by itself.
pub async fn serve(options: NodeOptions, log: Logger, stop: impl Future<Output = ()>) -> Result<(), NodeError> {
    serve_with(options, ExportOptions::default(), ExtraOptions::default(), log, stop).await
}

/// As [`serve`], with backup locations and the other options of `nokv serve`.
pub(crate) async fn serve_with(
    options: NodeOptions,
    backup: ExportOptions,
    extra: ExtraOptions,
    log: Logger,
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    let on_fatal = exit_at_once(options.store);
    let workdir = options.workdir.display().to_string();
    let protocols = options.protocols.clone();
    if let Some(protocols) = &protocols {
        protocols.limit_requests();
    }
    let mut stop = pin!(stop);
    let started = tokio::select! {
        started = Node::start_with(options, backup, extra, log.clone(), on_fatal) => started,
        // It may wait for its cluster for long.
        () = &mut stop => return Ok(()),
    };
    let mut node = started?;
    // This one also feeds the log of support bundles.
    let log = node.log.clone();
    info!(log, "store started"; "address" => %node.address(), "workdir" => &workdir);
    let beside = Beside::start(&node, protocols, &log).await?;
    print_startup(&node, &workdir, beside.as_ref().map_or(&[], |beside| &beside.lines));
    let manager = ServiceManager::from_environment(&log);
    manager.ready(&format!("store {}, gRPC on {}", node.store(), node.address()));
    let stall = node.placement_role.stall.clone();
    let ended = tokio::select! {
        never = manager.keep_alive(|| stall.stalled_for().is_some()) => match never {},
        why = node.ended() => Err(NodeError::Ended(why)),
        () = &mut stop => Ok(()),
    };
    if ended.is_ok() {
        manager.stopping();
        if let Some(beside) = beside {
            beside.stop().await;
        }
        node.stop().await;
    }
    ended
}

/// What is served, then the line by which scripts know that it is.
fn print_startup(node: &Node, workdir: &str, beside: &[String]) {
    let mut text = format!("store {} in {workdir}\n", node.store());
    let regions = node.raftstore().regions();
    for status in &regions {
        text.push_str(&describe(&status.state.region, status.state.peer.id));
    }
    beside.iter().for_each(|line| text.push_str(&format!("{line}\n")));
    let count = regions.len();
    let noun = if count == 1 { "region" } else { "regions" };
    text.push_str(&format!("ready: store {} serves {count} {noun}, gRPC on {}", node.store(), node.address()));
    if let Some(status) = node.status_address() {
        text.push_str(&format!(", status on {}://{status}/status", node.status_scheme()));
    }
    text.push('\n');
    let mut out = std::io::stdout().lock();
    // Whoever started us may have closed standard output; that is no reason not to serve.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

fn describe(region: &Region, own_peer: u64) -> String {
    let peers: Vec<String> =
        region.peers.iter().map(|peer| format!("{} on store {}", peer.id, peer.store_id)).collect();
    // A service manager stores standard output with the log.
    let shown = |bound: &[u8]| match bound_text(bound).to_string() {
        text if bound.is_empty() => text,
        text => for_log(&as_key(text)).into_owned(),
    };
    let (start, end) = (shown(&region.start_key), shown(&region.end_key));
    format!("region {}: keys {start} .. {end}; peers {}; here {own_peer}\n", region.id, peers.join(", "))
}

/// A region's bound as people write keys.
pub(super) fn bound_text(encoded: &[u8]) -> KeyText {
    if encoded.is_empty() {
        return KeyText::default();
    }
    // A bound that encodes no key can only come from a client of raw keys; its bytes are shown as they are.
    KeyText::from_bytes(Key::decode_encoded(encoded).unwrap_or_else(|_| encoded.to_vec()))
}
