//! `nokv region show|split|transfer-leader`, and what all commands on a region share. Those that change members have a
//! file of their own.
//!
//! Every change is a loop around a look at all stores: is it done? who leads? have the leader do the next step. So an
//! election, a lost answer or another operator's change costs a turn of the loop, and a command that is run twice does
//! nothing the second time.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use nokv_percolator::Key;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::metapb::{self, PeerRole};
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::{NewRegion, SplitRequest, TransferLeaderRequest};
use nokv_topology::KeyText;
use tokio::time::Instant;

use super::args::{ClusterArgs, RegionArgs, RegionCommand, ShowArgs, SplitArgs, TransferLeaderArgs};
use super::check::{check, replace_peer};
use super::cluster_admin::{ClusterAdmin, Picture, Sighting, Taken, pause};
use super::list_command;
use super::members::{add_peer, remove_peer};
use super::merge::merge;
use super::refill::refill;
use super::show::{self, bound};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::key_view::Names;

/// A transfer that was begun may come to nothing; it is begun again after this many looks.
const LOOKS_PER_TRANSFER: usize = 20;

pub(crate) fn run(args: &RegionArgs) -> Result<Answer, Failure> {
    match &args.command {
        RegionCommand::List(args) => list_command::run(args),
        RegionCommand::Show(args) => block_on(show(args))?,
        RegionCommand::Split(args) => block_on(split(args))?,
        RegionCommand::Merge(args) => block_on(merge(args))?,
        RegionCommand::AddPeer(args) => block_on(add_peer(args))?,
        RegionCommand::RemovePeer(args) => block_on(remove_peer(args))?,
        RegionCommand::TransferLeader(args) => block_on(transfer_leader(args))?,
        RegionCommand::Refill(args) => block_on(refill(args))?,
        RegionCommand::Check(args) => block_on(check(args))?,
        RegionCommand::ReplacePeer(args) => block_on(replace_peer(args))?,
    }
}

impl ClusterArgs {
    pub(crate) async fn admin(&self) -> Result<ClusterAdmin, Failure> {
        self.find.await_a_store(self.stores.scope.into(), self.stores.timeout).await?;
        ClusterAdmin::new(&self.find.load(self.stores.scope.into(), self.stores.timeout).await?, self)
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.stores.timeout
    }

    /// The region after a command, in the form asked for: by the look that found it done, since another may meet a
    /// leader that has not applied it yet.
    pub(crate) fn answer(&self, region: u64, picture: &Picture, said: &str) -> Answer {
        if self.output.json {
            return Answer::json(&show::json(region, picture));
        }
        Answer::ok(format!("{said}\n{}", show::text(region, picture, &Names::default())))
    }
}

async fn show(args: &ShowArgs) -> Result<Answer, Failure> {
    let picture = args.cluster.find_stores().await?.admin.look(args.region).await?;
    if picture.sightings.is_empty() {
        return Err(unknown(args.region, &picture));
    }
    if args.cluster.output.json {
        return Ok(Answer::json(&show::json(args.region, &picture)));
    }
    let names = args.cluster.names_for(picture.best().into_iter().flat_map(|it| show::bounds(&it.region))).await;
    Ok(Answer::ok(show::text(args.region, &picture, &names)))
}

async fn split(args: &SplitArgs) -> Result<Answer, Failure> {
    let (admin, deadline) = (args.cluster.admin().await?, args.cluster.deadline());
    let mut keys = args.keys.clone();
    keys.sort();
    keys.dedup();
    if keys.iter().any(KeyText::is_unbounded) {
        return Err(Failure::usage("a split key is required, and - is not a key (use hex:2d for the key \"-\")"));
    }
    let mut is_confirmed = false;
    let done = drive_until_done(deadline, async |sent| {
        let picture = admin.look(args.region).await?;
        let leader = match leader_of(args.region, &picture)? {
            Ok(leader) => leader,
            Err(why) => return Ok(ControlFlow::Continue(Taken::NotYet(why))),
        };
        let (inside, outside): (Vec<_>, Vec<_>) = keys.iter().partition(|key| is_inside(&leader.region, key));
        if !sent && let Some(key) = outside.first() {
            return Err(not_inside(&leader.region, key));
        }
        if inside.is_empty() {
            if !is_confirmed {
                check_bounds(&admin.all_regions().await?, &keys)?;
            }
            return Ok(ControlFlow::Break(picture));
        }
        let regions = new_regions(&leader.region, &inside, &args.ids)?;
        let request = SplitRequest { region_id: args.region, region_epoch: leader.region.region_epoch, regions };
        let call = |mut client: AdminClient<_>| async move { client.split(request).await };
        let taken = admin.request(leader.store, call).await;
        is_confirmed |= taken == Taken::Done && outside.is_empty();
        Ok(ControlFlow::Continue(taken))
    })
    .await?;
    let names: Vec<_> = keys.iter().map(ToString::to_string).collect();
    let said = format!("region {} is split at {}", args.region, names.join(", "));
    Ok(args.cluster.answer(args.region, &done, &said))
}

/// Fails unless each key is a bound of a region. Another split may have taken it out of the one that was to be split.
fn check_bounds(regions: &[metapb::Region], keys: &[KeyText]) -> Result<(), Failure> {
    let bounds: BTreeSet<_> = regions.iter().flat_map(|it| [&it.start_key, &it.end_key]).collect();
    match keys.iter().find(|key| !bounds.contains(&Key::encode(key.as_bytes()).into_encoded())) {
        Some(key) => Err(Failure::error(format!("{key} is now in another region, which is not split there"))),
        None => Ok(()),
    }
}

/// With the ids that were given, if any, shared out in order.
fn new_regions(region: &metapb::Region, keys: &[&KeyText], ids: &[u64]) -> Result<Vec<NewRegion>, Failure> {
    let each = 1 + region.peers.len();
    if !ids.is_empty() && ids.len() != each * keys.len() {
        let text = format!(
            "--ids has {} ids, but region {} has {} peers, so each of the {} keys needs {each}",
            ids.len(),
            region.id,
            region.peers.len(),
            keys.len()
        );
        return Err(Failure::usage(text));
    }
    let mut ids = ids.chunks(each);
    let named = keys.iter().map(|key| {
        let (region_id, peer_ids) = match ids.next().and_then(<[u64]>::split_first) {
            Some((region_id, peer_ids)) => (*region_id, peer_ids.to_vec()),
            None => (0, Vec::new()),
        };
        NewRegion { start_key: Key::encode(key.as_bytes()).into_encoded(), region_id, peer_ids }
    });
    Ok(named.collect())
}

fn is_inside(region: &metapb::Region, key: &KeyText) -> bool {
    let key = Key::encode(key.as_bytes()).into_encoded();
    key > region.start_key && (region.end_key.is_empty() || key < region.end_key)
}

fn not_inside(region: &metapb::Region, key: &KeyText) -> Failure {
    let encoded = Key::encode(key.as_bytes()).into_encoded();
    let (id, start, end) = (region.id, bound(&region.start_key), bound(&region.end_key));
    let failure = if encoded == region.start_key {
        Failure::error(format!("region {id} already starts at {key}"))
    } else {
        Failure::error(format!("{key} is not in region {id}, which covers {start} up to {end}"))
    };
    Failure { advice: Some("nothing was changed; `nokv regions` shows the key ranges".to_owned()), ..failure }
}

async fn transfer_leader(args: &TransferLeaderArgs) -> Result<Answer, Failure> {
    let (admin, deadline) = (args.cluster.admin().await?, args.cluster.deadline());
    let done = transfer(&admin, args.region, args.store, deadline).await?;
    let said = format!("store {} leads region {}", args.store, args.region);
    Ok(args.cluster.answer(args.region, &done, &said))
}

/// Hands a region over until the store leads it. Returns the look that found it so.
pub(crate) async fn transfer(
    admin: &ClusterAdmin,
    region: u64,
    to: u64,
    deadline: Instant,
) -> Result<Picture, Failure> {
    let mut looks = 0;
    loop {
        let picture = admin.look(region).await?;
        let mut waiting_for = format!("store {to} does not lead region {region} yet");
        match leader_of(region, &picture)? {
            Ok(leader) if leader.store == to => return Ok(picture),
            Ok(leader) => {
                check_may_lead(&leader.region, to)?;
                if looks % LOOKS_PER_TRANSFER == 0 {
                    let request = TransferLeaderRequest { region_id: region, store_id: to };
                    let call = |mut client: AdminClient<_>| async move { client.transfer_leader(request).await };
                    match admin.request(leader.store, call).await {
                        Taken::Done => {}
                        Taken::Refused(why) => return Err(refused(&why)),
                        Taken::NotYet(why) | Taken::Unknown(why) => waiting_for = why,
                    }
                }
                looks += 1;
            }
            Err(why) => waiting_for = why,
        }
        pause(deadline, &waiting_for, looks > 0).await?;
    }
}

fn check_may_lead(region: &metapb::Region, store: u64) -> Result<(), Failure> {
    match peer_on(region, store) {
        None => Err(no_peer(region, store)),
        Some(peer) if peer.role() == PeerRole::Learner => {
            Err(refused(&format!("peer {} of region {} is a learner and cannot become leader", peer.id, region.id)))
        }
        Some(_) => Ok(()),
    }
}

/// Repeats `step` until it breaks with a result. Each turn looks at the cluster anew and has a store do what is left.
/// The argument of `step` says whether a change was sent before: after that a refusal cannot say "nothing was changed".
///
/// # Errors
/// A store refuses for good, the deadline passes, or `step` fails. Each is undetermined once a change was sent.
pub(crate) async fn drive_until_done<T>(
    deadline: Instant,
    mut step: impl AsyncFnMut(bool) -> Result<ControlFlow<T, Taken>, Failure>,
) -> Result<T, Failure> {
    let mut sent = false;
    loop {
        let conclude = move |failure: Failure| match sent && failure.exit != Exit::Undetermined {
            true => failure.after_change("an earlier request may have taken effect; check with `nokv regions`"),
            false => failure,
        };
        match step(sent).await.map_err(conclude)? {
            ControlFlow::Break(done) => return Ok(done),
            ControlFlow::Continue(Taken::Done) => sent = true,
            ControlFlow::Continue(Taken::Refused(why)) => return Err(conclude(refused(&why))),
            ControlFlow::Continue(Taken::NotYet(why)) => pause(deadline, &why, sent).await?,
            ControlFlow::Continue(Taken::Unknown(why)) => {
                sent = true;
                pause(deadline, &why, sent).await?;
            }
        }
    }
}

/// What the leader says, or why there is none just now.
///
/// # Errors
/// No store that answers has such a region, and all of them answer.
pub(crate) fn leader_of(region: u64, picture: &Picture) -> Result<Result<&Sighting, String>, Failure> {
    match (picture.leader_up_to_date(), picture.leader()) {
        (Some(leader), _) => Ok(Ok(leader)),
        (None, Some(behind)) => {
            Ok(Err(format!("store {} leads region {region} but has not applied its latest change", behind.store)))
        }
        (None, None) if picture.sightings.is_empty() && picture.unreachable.is_empty() => Err(unknown(region, picture)),
        (None, None) => {
            let unreachable: Vec<_> =
                picture.unreachable.iter().map(|(store, why)| format!("store {store}: {why}")).collect();
            let unreachable =
                if unreachable.is_empty() { String::new() } else { format!(" ({})", unreachable.join("; ")) };
            Ok(Err(format!("region {region} has no leader{unreachable}")))
        }
    }
}

/// The peer of a region on a store.
pub(crate) fn peer_on(region: &metapb::Region, store: u64) -> Option<&metapb::Peer> {
    region.peers.iter().find(|peer| peer.store_id == store)
}

pub(crate) fn no_peer(region: &metapb::Region, store: u64) -> Failure {
    let peers: Vec<_> = region.peers.iter().map(|peer| format!("{} on store {}", peer.id, peer.store_id)).collect();
    refused(&format!("region {} has no peer on store {store}; its peers: {}", region.id, peers.join(", ")))
}

pub(crate) fn refused(why: &str) -> Failure {
    Failure { advice: Some("nothing was changed".to_owned()), ..Failure::error(why) }
}

fn unknown(region: u64, picture: &Picture) -> Failure {
    let unreachable: Vec<_> = picture.unreachable.iter().map(|(store, why)| format!("store {store}: {why}")).collect();
    let failure = if unreachable.is_empty() {
        Failure::not_found(format_args!("region {region}"))
    } else {
        let text = format!("region {region} not found on any reachable store; unreachable: {}", unreachable.join("; "));
        Failure::error(tag(ErrorCode::Unavailable, text))
    };
    failure.with_advice("list the regions with `nokv regions`")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn any_failure_is_undetermined_once_a_change_was_sent() {
        let why = String::new;
        for (first, exit) in [
            (Taken::NotYet(why()), Exit::Error),
            (Taken::Unknown(why()), Exit::Undetermined),
            (Taken::Done, Exit::Undetermined),
        ] {
            for last in [Ok(Taken::Refused(why())), Err(refused(""))] {
                let mut steps = vec![last, Ok(first.clone())];
                let step = async |_| steps.pop().unwrap().map(ControlFlow::Continue);
                let failure = drive_until_done::<()>(Instant::now() + Duration::from_secs(5), step).await.unwrap_err();
                assert_eq!(failure.exit, exit, "{first:?}");
            }
        }
    }
}
