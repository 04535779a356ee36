//! A node's handshakes with the other stores: before it takes part in anything if its directory is new, and again and
//! again as long as it runs, so that stores that come later learn of it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_engine::{Engine, RaftLog};
use nokv_proto::nokvpb::{HandshakeRequest, HandshakeResponse};
use nokv_raftstore::{PeerId, StoreId, succeed};
use nokv_server::admin::{PartEnded, StoreHandshake, shake_hands};
use nokv_server::region_ids::RegionIds;
use nokv_transport::AddressBook;
use nokv_transport::grpc::GrpcNetwork;
use nokv_transport::tls::Tls;
use slog::{Logger, warn};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{NodeError, OnFatal};

/// Pauses until somebody has answered, and afterwards.
const PAUSE_AT_FIRST: Duration = Duration::from_secs(1);
const PAUSE_LATER: Duration = Duration::from_secs(30);

/// Makes the handshakes of one node.
pub(super) struct Handshaker<E: Engine> {
    pub(super) handshake: StoreHandshake<E>,
    pub(super) book: AddressBook,
    /// HOST:PORT of further nodes, as the flags have them.
    pub(super) named: Vec<String>,
    pub(super) tls: Option<Tls>,
    /// Placement gives the cluster its id.
    pub(super) has_placement: bool,
    pub(super) log: Logger,
}

impl<E: Engine> Handshaker<E> {
    /// Before a new directory takes part in anything: if another store knows an earlier one of this store, this one
    /// begins without regions and refuses the earlier one's peers.
    ///
    /// # Errors
    /// It is one and cannot: the text says what to do.
    pub(super) async fn before_first_part(
        &self,
        engine: &E,
        raft_log: &dyn RaftLog,
        ids: Option<&RegionIds>,
    ) -> Result<(), NodeError> {
        if self.handshake.ident().is_known {
            return Ok(());
        }
        let answers = self.ask_all(0).await;
        let Some((other, earlier)) = self.earlier(&answers) else {
            if !answers.is_empty() {
                self.handshake.note_known()?;
            }
            return Ok(());
        };
        let store = self.handshake.ident().store;
        let floor = match ids {
            Some(ids) => ids.draw(1).await.map_err(|error| lost(store, other, &error.to_string()))?,
            None => return Err(lost(store, other, "no timestamp server is configured")),
        };
        let floor = floor.first().copied().unwrap_or(u64::MAX);
        succeed(engine, raft_log, PeerId(floor))?;
        self.handshake.reload()?;
        self.ask_all(earlier).await;
        warn!(self.log, "this store previously ran with another data directory, whose Raft state is lost; starting \
                         without regions; recreate its peers with `nokv region refill`";
              "store" => store.0, "says" => format!("store {other}"));
        Ok(())
    }

    /// Repeats the handshakes until `stopping`. If this store's part is over, it sees to it that it takes none.
    pub(super) async fn go_on(self, mut stopping: watch::Receiver<bool>, network: Arc<GrpcNetwork>, on_fatal: OnFatal) {
        // Also in the middle of a round: its responses could arrive after the storage is closed.
        tokio::select! {
            biased;
            // An error means that the node is gone.
            _ = stopping.wait_for(|stop| *stop) => {}
            () = self.repeat(&network, &on_fatal) => {}
        }
    }

    async fn repeat(&self, network: &GrpcNetwork, on_fatal: &OnFatal) {
        loop {
            let answers = self.ask_all(0).await;
            if let Some((other, earlier)) = self.earlier(&answers) {
                if self.handshake.ident().peer_floor > PeerId(0) {
                    // It took the earlier one's place while that store was away.
                    self.ask_all(earlier).await;
                } else {
                    self.handshake.end_part(PartEnded::Mistaken(emptied_meanwhile(other)));
                }
            }
            let agreed = if self.has_placement { Ok(()) } else { self.handshake.agree_on_cluster(&answers) };
            let noted = if answers.is_empty() { Ok(()) } else { self.handshake.note_known() };
            if let Err(error) = agreed.and(noted) {
                on_fatal(&error);
                return;
            }
            let pause = if answers.len() < self.others() { PAUSE_AT_FIRST } else { PAUSE_LATER };
            tokio::select! {
                ended = self.handshake.part_ended() => return self.end(&ended, network, on_fatal),
                () = self.handshake.doubted() => {}
                () = sleep(pause) => {}
            }
        }
    }

    fn end(&self, ended: &PartEnded, network: &GrpcNetwork, on_fatal: &OnFatal) {
        network.shutdown();
        match ended {
            PartEnded::Mistaken(why) => on_fatal(why),
            PartEnded::Left(why) => {
                warn!(self.log, "this store is no longer a member of the cluster; stop its node"; "why" => why);
            }
        }
    }

    /// Who knows another directory of this store, and which.
    fn earlier(&self, answers: &[HandshakeResponse]) -> Option<(u64, u64)> {
        let mine = self.handshake.ident().directory;
        let knows = answers.iter().find(|answer| mine != 0 && answer.known_directory_id != mine)?;
        Some((knows.store_id, knows.known_directory_id))
    }

    /// How many others are known.
    fn others(&self) -> usize {
        let me = self.handshake.ident().store;
        self.book.entries().iter().filter(|(store, _)| *store != me).count()
    }

    async fn ask_all(&self, succeeds_directory_id: u64) -> Vec<HandshakeResponse> {
        let ident = self.handshake.ident();
        let request = HandshakeRequest {
            store_id: ident.store.0,
            directory_id: ident.directory,
            succeeds_directory_id,
            address: self.handshake.address(),
            cluster_id: ident.cluster,
        };
        // Whoever is reached says who he is: addresses change hands.
        let mut addresses = self.handshake.addresses();
        addresses.extend(self.named.iter().map(|address| Arc::from(address.as_str())));
        let asked = addresses.into_iter().map(|address| {
            let request = request.clone();
            async move { (shake_hands(&address, request, self.tls.as_ref()).await, address) }
        });
        let (mut answers, mut reached) = (Vec::new(), Vec::new());
        for (answer, address) in join_all(asked).await {
            // What cannot be kept now comes again.
            let Some(answer) = answer.filter(|answer| self.handshake.hear(answer).unwrap_or(false)) else { continue };
            if self.handshake.is_home(&answer, &address) {
                reached.push((StoreId(answer.store_id), address));
            }
            answers.push(answer);
        }
        self.handshake.were_reached(&reached);
        answers.sort_by_key(|answer| answer.store_id);
        answers.dedup_by_key(|answer| answer.store_id);
        answers
    }
}

fn emptied_meanwhile(says: u64) -> String {
    format!(
        "this store previously ran with another data directory (reported by store {says}), whose Raft state is lost, \
         and has since taken part in Raft with this one; move this directory aside, and start the store while other \
         stores are running"
    )
}

fn lost(store: StoreId, says: u64, why: &str) -> NodeError {
    NodeError::Flags(format!(
        "store {store} previously ran with another data directory (reported by store {says}), whose Raft state is \
         lost; it needs new peer ids to start over, and none can be allocated ({why}); start it with a store id that \
         was never used"
    ))
}
