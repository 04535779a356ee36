//! The store's directory, from the moment in which it is this process's alone to that in which it fits the store.
//! It is taken before anything else, and given something only when all else is known to be right.

use std::net::SocketAddr;
use std::sync::Arc;

use nokv_client::{PlacementLink, TimestampOracle};
use nokv_engine::{EmbeddedRecord, Engine as _, FileLogOptions, FileRaftLog, RaftLog, RocksEngine, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_proto::version::Version;
use nokv_raftstore::{ClusterVersion, RegionExt as _, StoreIdent, bootstrap_as, ident, load_regions, take_over};
use nokv_server::admin::{StoreHandshake, emptied};
use nokv_server::fence::{DiskParts, StoreFence};
use nokv_server::pd_client::KeptAddresses;
use nokv_transport::{AddressBook, StoreId};
use slog::{Logger, warn};

use super::consistency::Parts;
use super::disk_watch::Anchor;
use super::formation::Formation;
use super::handshaker::Handshaker;
use super::identity::Identifying;
use super::interim::Interim;
use super::placement_role::{self, myself};
use super::{NodeError, NodeOptions, embedded, layout};

/// A directory that is this process's alone, and has been given nothing yet.
pub(super) struct OpenDirectory {
    engine: RocksEngine,
    log: Arc<dyn RaftLog>,
    anchor: Anchor,
    /// Of a directory that was used without a server.
    embedded: Option<EmbeddedRecord>,
    /// A region of it has taken part in replication.
    has_history: bool,
}

/// A directory that fits the store.
pub(super) struct Disk {
    pub(super) engine: RocksEngine,
    pub(super) log: Arc<dyn RaftLog>,
    pub(super) anchor: Anchor,
    /// Of its bootstrap, or of the topology file.
    pub(super) regions: Vec<Region>,
    /// Where the stores listen.
    pub(super) book: AddressBook,
    /// Where they listened when the cluster reported it last.
    pub(super) addresses: Arc<KeptAddresses<RocksEngine>>,
    /// It is bootstrapped by this start.
    pub(super) is_new: bool,
    /// Up to where a program has handed out timestamps that had the directory before, in milliseconds.
    pub(super) timestamps_from_ms: u64,
}

impl OpenDirectory {
    /// Opens it, made if missing; `options.workdir` is absolute afterwards.
    ///
    /// # Errors
    /// It is none, is in use, is damaged, or has data that does not fit `options`. None of its files has changed then.
    pub(super) fn open(options: &mut NodeOptions) -> Result<Self, NodeError> {
        Self::open_as(options, false)
    }

    /// The same for `nokv recover placement`, which may continue where it was interrupted.
    pub(super) fn open_for_recovery(options: &mut NodeOptions) -> Result<DiskParts<RocksEngine>, NodeError> {
        Self::open_as(options, true).map(|opened| (opened.engine, opened.log))
    }

    fn open_as(options: &mut NodeOptions, is_recovery: bool) -> Result<Self, NodeError> {
        let refuse = |reason: String| NodeError::Workdir { path: options.workdir.display().to_string(), reason };
        if options.workdir.exists() && !options.workdir.is_dir() {
            return Err(refuse("not a directory".to_owned()));
        }
        let workdir = std::path::absolute(&options.workdir).map_err(|error| refuse(error.to_string()))?;
        let check = |engine: Option<&RocksEngine>| -> Result<_, NodeError> {
            let parts = Parts::read(&workdir, engine)?;
            let Some(engine) = engine.filter(|_| !is_recovery) else { return Ok((parts, None)) };
            parts.check_placement(engine, options)?;
            if let Some(reason) = StoreFence::load(engine.clone())?.refusal() {
                return Err(refuse(reason));
            }
            Ok((parts, embedded::record(engine, options)?))
        };
        let (engine, (Parts { log, has_history, .. }, embedded)) =
            RocksEngine::open_checked(&options.workdir, &options.rocks, check)?;
        let log = FileRaftLog::resume(log, &FileLogOptions::default(), engine.clone())?;
        let anchor =
            Anchor::open(&workdir).map_err(|error| refuse(format!("cannot open its IDENTITY file: {error}")))?;
        options.workdir = workdir;
        Ok(Self { engine, log: Arc::new(log), anchor, embedded, has_history })
    }

    /// Finds out whose it is, and gives a new one its identity and its regions; `options.store` is known afterwards.
    ///
    /// # Errors
    /// It is not this store's, or the cluster does not take the store: then it has been given nothing.
    pub(super) async fn begin(
        self,
        options: &mut NodeOptions,
        (link, oracle): (Option<&PlacementLink>, Option<&Arc<dyn TimestampOracle>>),
        (formation, interim): (&Arc<Formation>, &Interim),
        address: SocketAddr,
        logger: &Logger,
    ) -> Result<Disk, NodeError> {
        let Self { engine, log, anchor, embedded, has_history } = self;
        // What it holds becomes the first region's.
        let to_take_over = embedded.filter(|record| !record.serves);
        if let (Some(record), Some(oracle), true) = (&to_take_over, oracle, options.tso.is_some()) {
            embedded::check_time(record, oracle).await?;
        }
        let book = AddressBook::new();
        let addresses = Arc::new(KeptAddresses::load(engine.clone())?);
        if let Some(link) = link {
            let recovery_number = StoreFence::load(engine.clone())?.number();
            link.require_recovery_number(recovery_number);
            // A node that once joined may be the only one that is left.
            let own = (recovery_number != 0).then(|| myself(options, options.store, address).address);
            remember(&addresses, own, link, &book);
        }
        let recorded = StoreIdent::load(&engine)?;
        let describe = |store| myself(options, store, address);
        let identifying = Identifying { options, link, formation, interim, describe, book: &book, log: logger };
        let ident = identifying.identify(&engine).await?;
        // The node may have waited for its cluster.
        anchor.check()?;
        options.store = ident.store;
        let was_interrupted = formation.is_listed() && !has_history && has_first_region(&engine, ident.store)?;
        if formation.founding().is_some() || was_interrupted {
            // From here on, a founder starts like a single node that was told to be a new cluster.
            options.join.clear();
            options.names_cluster = true;
        }
        let regions = match &options.regions {
            Some(regions) => regions.clone(),
            None => {
                let kept: Vec<Region> = load_regions(&engine)?.into_values().map(|record| record.region).collect();
                let mut begins = kept.is_empty() && options.join.is_empty();
                if begins && recorded.is_some_and(|recorded| recorded.cluster != 0 && recorded.store == ident.store) {
                    check_rejoins(&ident, options, &book)?;
                    begins = false;
                }
                if begins { vec![layout::whole_region(options.store, &options.peers)] } else { kept }
            }
        };
        // A mistake in the flags is found before a new directory is given its identity.
        enter_addresses(options, &regions, link.is_some(), &book)?;
        let is_new = match &to_take_over {
            Some(record) => take_over(log.as_ref(), &ident, &regions, record).map(|()| true)?,
            None => bootstrap_as(&engine, log.as_ref(), &ident, &regions)?,
        };
        if !is_new {
            check_wanted(&engine, &ident, options)?;
        }
        if link.is_some() {
            let others = book.entries().into_iter().filter(|(store, _)| *store != options.store);
            addresses.keep(others.map(|(store, address)| (store, address.to_string())).collect())?;
        }
        let timestamps_from_ms = embedded.map_or(0, |record| record.bound_ms);
        Ok(Disk { engine, log, anchor, regions, book, addresses, is_new, timestamps_from_ms })
    }
}

impl Disk {
    /// Makes the store's first handshakes, before it takes part in anything.
    ///
    /// # Errors
    /// Its directory is new, and an earlier one of it is known to them.
    pub(super) async fn introduce(
        &self,
        options: &NodeOptions,
        address: SocketAddr,
        log: &Logger,
    ) -> Result<Handshaker<RocksEngine>, NodeError> {
        self.log_stores(options.store, log);
        let handshake = StoreHandshake::new(self.engine.clone(), self.book.clone())?;
        handshake.listens_on(myself(options, options.store, address).address);
        if placement_role::bootstraps_alone(options) && !options.names_cluster {
            handshake.begins_alone();
            if self.is_new {
                handshake.record_first_address()?;
            }
        }
        let named = options.join.iter().chain(options.peers.iter().map(|peer| &peer.address)).cloned().collect();
        let has_placement = options.placement.is_some() || !options.join.is_empty();
        let (book, tls) = (self.book.clone(), options.tls.clone());
        let handshaker = Handshaker { handshake, book, named, tls, has_placement, log: log.clone() };
        // In a cluster with placement a store id belongs to one directory for ever.
        let ids = options.ids.as_ref().filter(|_| !has_placement);
        handshaker.before_first_part(&self.engine, self.log.as_ref(), ids).await?;
        Ok(handshaker)
    }

    /// A cluster that one store begins starts at this release. Placement's first heartbeat says so too, but until then
    /// the store would serve as one of release 0.2, and tell clients to finish an upgrade.
    pub(super) fn begin_version(&self, options: &NodeOptions) -> Result<(), NodeError> {
        let has_others = self.regions.iter().flat_map(|it| &it.peers).any(|peer| peer.store_id != options.store.0);
        if self.is_new && placement_role::bootstraps_alone(options) && !has_others {
            ClusterVersion::default().raise(&self.engine, Version::of_field(&options.version).min(Version::CURRENT))?;
        }
        Ok(())
    }

    /// Says which members of this store's regions nobody gave an address for.
    fn log_stores(&self, store: StoreId, log: &Logger) {
        let here = self.regions.iter().filter(|region| region.peer_on(store).is_some());
        let mut unknown: Vec<u64> = here
            .flat_map(|region| &region.peers)
            .map(|peer| peer.store_id)
            .filter(|member| *member != store.0 && self.book.get(StoreId(*member)).is_none())
            .collect();
        unknown.sort_unstable();
        unknown.dedup();
        if !unknown.is_empty() {
            warn!(log, "no address is known for these stores; messages to them are dropped"; "stores" => ?unknown);
        }
    }
}

/// Whether the directory holds just the region with which `store` creates a cluster.
fn has_first_region(engine: &RocksEngine, store: StoreId) -> Result<bool, NodeError> {
    Ok(load_regions(engine)?.into_values().map(|record| record.region).eq([layout::whole_region(store, &[])]))
}

/// Checks that a store which joined a cluster, has no regions yet and is restarted without `--join` can find that
/// cluster at the addresses in its directory. Otherwise it would bootstrap placement again, or run without it.
fn check_rejoins(ident: &StoreIdent, options: &NodeOptions, book: &AddressBook) -> Result<(), NodeError> {
    let knows_others = book.entries().iter().any(|(store, _)| *store != ident.store);
    if knows_others && placement_role::bootstraps_alone(options) {
        return Ok(());
    }
    Err(NodeError::Flags(format!(
        "store {} joined cluster {} and has no regions yet; start it with --join HOST:PORT of a node of that cluster",
        ident.store, ident.cluster
    )))
}

/// A directory that was in use before: keeps what is new of its identity, unless it was found to be one that an emptied
/// node began by mistake.
fn check_wanted(engine: &RocksEngine, ident: &StoreIdent, options: &NodeOptions) -> Result<(), NodeError> {
    if let Some(cluster) = ident::acquaintance(engine, ident.store)?
        && !options.names_cluster
    {
        return Err(NodeError::Joining(emptied(cluster, "")));
    }
    if StoreIdent::load(engine)? != Some(*ident) {
        let mut batch = WriteBatch::new();
        ident.put(&mut batch);
        engine.write(&batch, true)?;
    }
    Ok(())
}

/// Has what was kept stand in for what the cluster will say.
fn remember(addresses: &KeptAddresses<RocksEngine>, own: Option<String>, link: &PlacementLink, book: &AddressBook) {
    let kept = addresses.entries();
    for (store, address) in &kept {
        // One that is no address is its own store's to correct.
        let _ = book.set(*store, address);
    }
    link.learn(kept.into_values().chain(own));
}

/// Enters where the stores listen, as far as the topology file and the flags say. With placement, the flags of the
/// first start may name stores that have left since.
fn enter_addresses(
    options: &NodeOptions,
    regions: &[Region],
    has_placement: bool,
    book: &AddressBook,
) -> Result<(), NodeError> {
    for (store, address) in &options.stores {
        book.set(*store, address)?;
    }
    for (store, address) in layout::addresses(&options.peers, regions, has_placement)? {
        book.set(store, &address)?;
    }
    Ok(())
}
