//! The handshake between stores: each says which directory it has, and each remembers that of the others for good. So a
//! store that comes with a new directory learns that it was here before with another one, even if its operator does not
//! know.
//!
//! Why it matters: a replica's votes and log entries are promises, and a directory that is gone cannot keep them. What
//! begins anew under the same peer ids would take them back without anybody noticing, and acknowledged writes with
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_engine::{Engine, WriteBatch};
use nokv_proto::nokvpb::{HandshakeRequest, HandshakeResponse, Problem, StoreAddress};
use nokv_raftstore::{StoreError, StoreId, StoreIdent, ident};
use nokv_transport::AddressBook;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::fence::StoreFence;

/// One store's side of the handshake: its own identity, and the directories of the others. Clones share both.
pub struct StoreHandshake<E: Engine> {
    pub(super) shared: Arc<Shared<E>>,
}

pub(super) struct Shared<E: Engine> {
    pub(super) engine: E,
    ident: Mutex<StoreIdent>,
    pub(super) book: AddressBook,
    /// Stores that answered last time where the book has them.
    reached: Mutex<BTreeSet<StoreId>>,
    /// Where others are said to be. Nobody is sent anything there before he was reached.
    claims: Mutex<BTreeMap<StoreId, String>>,
    /// HOST:PORT at which others reach this store.
    address: Mutex<String>,
    /// This node began a cluster of its own, and nobody has said that it should be a new one.
    began_alone: AtomicBool,
    /// Why this node's cluster is not the one that it should belong to.
    pub(super) second_cluster: Mutex<Option<Problem>>,
    /// Drawn for each life of this process.
    pub(super) process: u64,
    /// Why this store takes part no more.
    pub(super) end: watch::Sender<Option<PartEnded>>,
    /// Somebody said what only a store can say that knows an earlier directory: the others are to be asked at once.
    pub(super) doubt: Notify,
    /// What this store knows of recoveries.
    pub(super) fence: StoreFence<E>,
}

/// Why a store takes no part in the cluster any more, in words for its operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartEnded {
    /// It has left the cluster: the node may go on, and serves nothing.
    Left(String),
    /// The node must not go on: what it answers would be wrong.
    Mistaken(String),
}

impl<E: Engine> StoreHandshake<E> {
    /// A store with the identity that `engine` holds. Where others listen who are not in `book` is entered there.
    ///
    /// # Errors
    /// The directory has no identity, or it cannot be read.
    pub fn new(engine: E, book: AddressBook) -> Result<Self, StoreError> {
        let no_ident = || StoreError::Mismatch("the data directory is not initialized yet".to_owned());
        let ident = StoreIdent::load(&engine)?.ok_or_else(no_ident)?;
        Ok(Self {
            shared: Arc::new(Shared {
                fence: StoreFence::load(engine.clone())?,
                engine,
                ident: Mutex::new(ident),
                book,
                reached: Mutex::default(),
                claims: Mutex::default(),
                address: Mutex::default(),
                began_alone: AtomicBool::new(false),
                second_cluster: Mutex::default(),
                process: rand::random(),
                end: watch::Sender::new(None),
                doubt: Notify::new(),
            }),
        })
    }

    /// This store's identity.
    pub fn ident(&self) -> StoreIdent {
        *self.shared.ident.lock()
    }

    /// What this store knows of recoveries.
    pub fn fence(&self) -> &StoreFence<E> {
        &self.shared.fence
    }

    /// A number of this process's own.
    pub fn process(&self) -> u64 {
        self.shared.process
    }

    /// Where others reach this store.
    pub fn address(&self) -> String {
        self.shared.address.lock().clone()
    }

    /// Notes where others reach this store.
    pub fn listens_on(&self, address: String) {
        *self.shared.address.lock() = address;
    }

    /// Notes that this node is a cluster of its own by default only: nobody has named it one.
    pub fn begins_alone(&self) {
        self.shared.began_alone.store(true, Ordering::Relaxed);
    }

    pub(super) fn began_alone(&self) -> bool {
        self.shared.began_alone.load(Ordering::Relaxed)
    }

    /// Reads the identity anew, after it was changed.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn reload(&self) -> Result<(), StoreError> {
        if let Some(ident) = StoreIdent::load(&self.shared.engine)? {
            *self.shared.ident.lock() = ident;
        }
        Ok(())
    }

    /// Notes that some store knew of this directory, and of no other.
    ///
    /// # Errors
    /// The disk fails.
    pub fn note_known(&self) -> Result<(), StoreError> {
        self.change(|ident| ident.is_known = true)
    }

    /// Whether this directory is of that cluster, or of none yet.
    pub fn may_belong_to(&self, cluster: u64) -> bool {
        is_one_cluster(self.ident().cluster, cluster)
    }

    /// Notes the cluster of this directory, if none is known yet: somebody who knows its stores has taken it. Whether
    /// it is that one.
    ///
    /// # Errors
    /// The disk fails.
    pub fn belongs_to(&self, cluster: u64) -> Result<bool, StoreError> {
        self.change(|ident| {
            if ident.cluster == 0 {
                ident.cluster = cluster;
            }
        })?;
        Ok(self.ident().cluster == cluster)
    }

    /// In a cluster without placement nobody gives it an id: the store with the lowest id draws one, once all others
    /// have answered and none of them has one; the others take over what they hear. Whoever comes later does, too.
    ///
    /// # Errors
    /// The disk fails.
    pub fn agree_on_cluster(&self, answers: &[HandshakeResponse]) -> Result<(), StoreError> {
        let others = self.shared.book.entries().into_iter().map(|(store, _)| store);
        self.change(|ident| {
            if ident.cluster != 0 || answers.is_empty() {
                return;
            }
            let cluster = answers.iter().map(|answer| answer.cluster_id).find(|cluster| *cluster != 0);
            let others: Vec<StoreId> = others.filter(|store| *store != ident.store).collect();
            let is_heard = |store: &StoreId| answers.iter().any(|answer| answer.store_id == store.0);
            let begins = others.iter().all(|store| *store > ident.store && is_heard(store));
            ident.cluster = cluster.unwrap_or(if begins { rand::random::<u64>() >> 1 | 1 } else { 0 });
        })
    }

    /// Changes the identity, on disk first. Nothing is written if it is the same.
    fn change(&self, change: impl FnOnce(&mut StoreIdent)) -> Result<(), StoreError> {
        let mut ident = self.shared.ident.lock();
        let mut changed = *ident;
        change(&mut changed);
        if changed != *ident {
            let mut batch = WriteBatch::new();
            changed.put(&mut batch);
            self.shared.engine.write(&batch, true)?;
            *ident = changed;
        }
        Ok(())
    }

    /// Takes in who another store is, and says who this one is and which directory is known of the other.
    ///
    /// # Errors
    /// The disk fails.
    pub fn answer(&self, other: &HandshakeRequest) -> Result<HandshakeResponse, StoreError> {
        let (store, engine) = (StoreId(other.store_id), &self.shared.engine);
        let me = self.ident();
        let mut answer = HandshakeResponse {
            store_id: me.store.0,
            directory_id: me.directory,
            known_directory_id: other.directory_id,
            cluster_id: me.cluster,
            stores: Vec::new(),
            process_id: self.shared.process,
        };
        if !is_one_cluster(me.cluster, other.cluster_id) || me.cluster == 0 && self.is_strange(other) {
            return Ok(answer);
        }
        if store != me.store && other.directory_id != 0 {
            // Two at a time must not both be the first.
            let _one = self.shared.ident.lock();
            let mut known = ident::known_directory(engine, store, other.directory_id)?;
            if known != other.directory_id && known == other.succeeds_directory_id {
                ident::note(engine, store, other.directory_id)?;
                known = other.directory_id;
            }
            answer.known_directory_id = known;
        }
        if answer.known_directory_id == other.directory_id && store != me.store {
            answer.stores = self.whereabouts();
            if self.is_said_to_be(store, &other.address) {
                self.shared.doubt.notify_one();
            }
        }
        Ok(answer)
    }

    /// Whether a cluster that has begun asks one that has not, from where none of its own stores is: it remembers who
    /// was at this address before.
    fn is_strange(&self, other: &HandshakeRequest) -> bool {
        let known = self.shared.book.get(StoreId(other.store_id));
        other.cluster_id != 0 && known.is_some_and(|known| *known != *other.address)
    }

    /// Takes in who answered. Whether it is who it says, as far as is known: what another says is of no interest.
    ///
    /// # Errors
    /// The disk fails.
    pub fn hear(&self, answer: &HandshakeResponse) -> Result<bool, StoreError> {
        let (store, directory, me) = (StoreId(answer.store_id), answer.directory_id, self.ident());
        if !is_one_cluster(me.cluster, answer.cluster_id) || store == me.store {
            return Ok(false);
        }
        if directory != 0 && self.known_directory(store, directory)? != directory {
            return Ok(false);
        }
        for StoreAddress { store_id, address } in answer.stores.iter().filter(|it| it.store_id != me.store.0) {
            self.is_said_to_be(StoreId(*store_id), address);
        }
        Ok(true)
    }

    /// The directory that is known of a store: this one, if it is the first.
    pub(super) fn known_directory(&self, store: StoreId, directory: u64) -> Result<u64, StoreError> {
        // Two at a time must not both be the first.
        let _one = self.shared.ident.lock();
        ident::known_directory(&self.shared.engine, store, directory)
    }

    /// Takes in who was reached at which address, of all that were asked: the book is right for them from then on.
    pub fn were_reached(&self, reached: &[(StoreId, Arc<str>)]) {
        let mut stores = BTreeSet::new();
        for (store, address) in reached {
            let known = self.shared.book.get(*store);
            let is_right = reached.iter().any(|(other, at)| other == store && known.as_ref() == Some(at));
            if is_right || self.shared.book.set(*store, address).is_ok() {
                stores.insert(*store);
            }
        }
        *self.shared.reached.lock() = stores;
    }

    /// Whether a store answered last time where the book has it.
    pub fn is_reached(&self, store: StoreId) -> bool {
        self.shared.reached.lock().contains(&store)
    }

    /// All addresses at which others may be.
    pub fn addresses(&self) -> BTreeSet<Arc<str>> {
        let me = self.ident().store;
        let known =
            self.shared.book.entries().into_iter().filter(|(store, _)| *store != me).map(|(_, address)| address);
        known.chain(self.shared.claims.lock().values().map(|address| Arc::from(address.as_str()))).collect()
    }

    /// Whether the store that gave `answer` at `address` may be recorded there. A name that it does not advertise may
    /// be another node's and stale, or stand for several nodes.
    #[doc(hidden)]
    pub fn is_home(&self, answer: &HandshakeResponse, address: &str) -> bool {
        let advertised = answer.stores.iter().find(|it| it.store_id == answer.store_id);
        advertised.is_none_or(|it| it.address == address)
            || address.parse::<std::net::SocketAddr>().is_ok()
            || self.shared.book.get(StoreId(answer.store_id)).as_deref() == Some(address)
    }

    /// Whether `address` is that of another store than `me`.
    pub(crate) fn is_anothers(&self, address: &str, me: StoreId) -> bool {
        address != self.address() && self.shared.book.entries().iter().any(|(id, at)| *id != me && **at == *address)
    }

    /// The addresses of the stores that were reached, and this store's own.
    fn whereabouts(&self) -> Vec<StoreAddress> {
        let own = StoreAddress { store_id: self.ident().store.0, address: self.address() };
        let own = (!own.address.is_empty()).then_some(own);
        let reached = self.shared.reached.lock();
        let known = self.shared.book.entries().into_iter().filter(|(store, _)| reached.contains(store));
        let known = known.map(|(store, address)| StoreAddress { store_id: store.0, address: address.to_string() });
        known.chain(own).collect()
    }

    /// Notes where a store is said to be. Whether that is news.
    fn is_said_to_be(&self, store: StoreId, address: &str) -> bool {
        match self.shared.book.get(store) {
            Some(known) if *known == *address => false,
            Some(_) => self.shared.claims.lock().insert(store, address.to_owned()).as_deref() != Some(address),
            // One that is no address is of no use, and its own store's to correct.
            None => self.shared.book.set(store, address).is_ok(),
        }
    }
}

/// Whether two clusters can be the same: 0 is one whose id is not known.
pub(super) fn is_one_cluster(one: u64, other: u64) -> bool {
    one == 0 || other == 0 || one == other
}

impl<E: Engine> Clone for StoreHandshake<E> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<E: Engine> std::fmt::Debug for StoreHandshake<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreHandshake").field("ident", &self.ident()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{MemoryEngine, SharedRaftLog};
    use nokv_raftstore::bootstrap_as;

    use super::*;

    fn store_one() -> StoreHandshake<MemoryEngine> {
        let engine = MemoryEngine::new();
        let log = SharedRaftLog::new(engine.clone());
        bootstrap_as(&engine, &log, &StoreIdent::new(StoreId(1), 11), &[]).unwrap();
        StoreHandshake::new(engine, AddressBook::new()).unwrap()
    }

    fn hello(directory_id: u64, succeeds_directory_id: u64) -> HandshakeRequest {
        let address = "two:1".to_owned();
        HandshakeRequest { store_id: 2, directory_id, succeeds_directory_id, address, cluster_id: 0 }
    }

    #[test]
    fn a_store_is_not_recorded_under_the_stale_name_of_another() {
        let (asking, asked) = (store_one(), store_one());
        asked.listens_on("one:1".to_owned());
        let answer = asked.answer(&hello(21, 0)).unwrap();
        asking.shared.book.set(StoreId(1), "configured:1").unwrap();
        let is_home = ["one:1", "configured:1", "127.0.0.1:1", "three:1"].map(|at| asking.is_home(&answer, at));
        assert_eq!(is_home, [true, true, true, false]);
    }

    #[test]
    fn a_directory_belongs_to_one_cluster_for_ever() {
        let handshake = store_one();
        assert!(handshake.belongs_to(7).unwrap());
        assert!(!handshake.belongs_to(8).unwrap());
        handshake.reload().unwrap();
        assert_eq!(handshake.ident().cluster, 7);
    }

    #[test]
    fn a_store_of_another_cluster_leaves_no_trace_in_one_that_is_about_to_begin() {
        let handshake = store_one();
        handshake.shared.book.set(StoreId(2), "its-own-two:1").unwrap();
        let stranger = HandshakeRequest { cluster_id: 7, ..hello(99, 0) };
        assert_eq!(handshake.answer(&stranger).unwrap().known_directory_id, 99);
        let own = HandshakeRequest { address: "its-own-two:1".to_owned(), ..hello(21, 0) };
        assert_eq!(handshake.answer(&own).unwrap().known_directory_id, 21, "it is the first one known");
    }

    #[test]
    fn another_directory_of_a_known_store_learns_of_the_first_until_it_says_that_it_succeeds_it() {
        let handshake = store_one();
        let known = |request: &HandshakeRequest| handshake.answer(request).unwrap().known_directory_id;
        assert_eq!(known(&hello(21, 0)), 21);
        assert_eq!(known(&hello(21, 0)), 21);
        assert_eq!(known(&hello(22, 0)), 21, "the first one's promises are gone");
        assert_eq!(known(&hello(23, 99)), 21, "one that succeeds another knows nothing of it");
        assert_eq!(known(&hello(22, 21)), 22);
        assert_eq!(known(&hello(21, 0)), 22, "and the first one, should it turn up again, must not go on");
        assert_eq!(handshake.shared.book.get(StoreId(2)).as_deref(), Some("two:1"));
    }
}
