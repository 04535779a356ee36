//! Who may send raft messages to this store: nodes of its cluster, each with the directory that is known of its store.
//! Every connection begins with this. An address proves nothing: machines are emptied, exchanged, copied, and their
//! addresses given to others.

use nokv_engine::fail_point;
use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView as _};
use nokv_proto::nokvpb::Hello;
use nokv_proto::version::{Incompatible, RELEASE, Version};
use nokv_raftstore::{ClusterVersion, StoreError, StoreId, ident};
use nokv_transport::Doorkeeper;

use super::StoreHandshake;
use super::handshake::{PartEnded, is_one_cluster};

impl<E: Engine> Doorkeeper for StoreHandshake<E> {
    fn introduce(&self, to: StoreId) -> Result<Hello, String> {
        self.takes_part()?;
        let me = self.ident();
        let known = ident::acquaintance(&self.shared.engine, to).map_err(broken)?;
        Ok(Hello {
            cluster_id: me.cluster,
            store_id: me.store.0,
            directory_id: me.directory,
            process_id: self.shared.process,
            to_store_id: to.0,
            to_directory_id: known.unwrap_or(0),
            to_address: self.shared.book.get(to).as_deref().unwrap_or_default().to_owned(),
            address: self.address(),
            release: RELEASE.to_owned(),
            recovery_number: self.fence().number(),
        })
    }

    fn recovery_number(&self) -> u64 {
        self.fence().number()
    }

    fn admit(&self, caller: &Hello) -> Result<(), String> {
        self.takes_part()?;
        fail_point!(ADMIT_ANY_CALLER, return Ok(()));
        let me = self.ident();
        if !is_one_cluster(me.cluster, caller.cluster_id) {
            self.is_looked_for(caller).map_err(broken)?;
            return Err(format!(
                "cluster mismatch: this is store {} of cluster {}, but the caller is store {} of cluster {}; if a node \
                 lost its data, start it with an empty directory and --join; if the address was reassigned to another \
                 cluster, remove the store that had it",
                me.store, me.cluster, caller.store_id, caller.cluster_id
            ));
        }
        self.fence().admit(caller)?;
        if caller.to_store_id != me.store.0 {
            return Err(format!("store id mismatch: this is store {}, not store {}", me.store, caller.to_store_id));
        }
        if caller.store_id == me.store.0 {
            return Err(format!("duplicate store id: both nodes are store {}; give each node a unique id", me.store));
        }
        let version = ClusterVersion::stored(&self.shared.engine).map_err(broken)?;
        let release = Version::of_field(&caller.release);
        // Placement rejects nodes that are too new: this store's cluster version may lag.
        if release < version {
            return Err(Incompatible { node: release, cluster: version }.to_string());
        }
        if caller.to_directory_id != 0 && me.directory != 0 && caller.to_directory_id != me.directory {
            self.shared.doubt.notify_one();
            return Err(another_directory(me.store));
        }
        if self.recognise(caller).map_err(broken)? {
            return Ok(());
        }
        Err(another_directory(StoreId(caller.store_id)))
    }
}

impl<E: Engine> StoreHandshake<E> {
    /// Ends this store's part in the cluster: from now on it says nothing and takes nothing.
    pub fn end_part(&self, end: PartEnded) {
        self.shared.end.send_if_modified(|known| {
            let is_news = known.is_none();
            known.get_or_insert(end);
            is_news
        });
    }

    /// Waits until its part is over.
    pub async fn part_ended(&self) -> PartEnded {
        let mut end = self.shared.end.subscribe();
        let ended = end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        match ended {
            Some(end) => end,
            // This very handshake holds the sender.
            None => std::future::pending().await,
        }
    }

    /// Waits until somebody looks for another directory of this store.
    pub async fn doubted(&self) {
        self.shared.doubt.notified().await;
    }

    fn takes_part(&self) -> Result<(), String> {
        match &*self.shared.end.borrow() {
            None => Ok(()),
            Some(PartEnded::Left(why) | PartEnded::Mistaken(why)) => Err(why.clone()),
        }
    }

    /// Whether the caller has the directory that is known of its store; the first that is shown is.
    fn recognise(&self, caller: &Hello) -> Result<bool, StoreError> {
        let (store, directory) = (StoreId(caller.store_id), caller.directory_id);
        Ok(directory == 0 || self.known_directory(store, directory)? == directory)
    }

    /// Another cluster has a store at this address. If this node has just begun one of its own, and nobody has used it
    /// yet, then it was emptied: it would answer that nothing is there, and must not.
    fn is_looked_for(&self, caller: &Hello) -> Result<(), StoreError> {
        let me = self.ident();
        // The name of another node may still resolve to this one.
        let means_another = !caller.to_address.is_empty() && caller.to_address != self.address();
        if !self.began_alone() || means_another {
            return Ok(());
        }
        if me.is_known || self.holds_something()? {
            return self.suspect_second_cluster(caller);
        }
        ident::note(&self.shared.engine, me.store, caller.cluster_id)?;
        self.end_part(PartEnded::Mistaken(emptied(caller.cluster_id, &caller.address)));
        Ok(())
    }

    fn holds_something(&self) -> Result<bool, StoreError> {
        let view = self.shared.engine.view();
        for cf in Cf::DATA {
            let mut cursor = view.cursor(cf, KeyRange::ALL)?;
            cursor.seek_to_first()?;
            if cursor.key().is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn broken(error: StoreError) -> String {
    format!("this node is unavailable: {error}")
}

fn another_directory(store: StoreId) -> String {
    format!(
        "store {store} is registered with another directory: its data directory was emptied or replaced, so it may \
         lack writes that it acknowledged; stop that node, and start it with its original directory, or with an empty \
         one and --join"
    )
}

/// Why a node does not begin a cluster of its own where another has a store.
pub fn emptied(cluster: u64, caller: &str) -> String {
    let join = if caller.is_empty() { "a node of that cluster" } else { caller };
    format!(
        "cluster {cluster} has a store at this address, but this data directory is new: if the node lost its data, \
         move the directory aside and start with --join {join}, or in a static cluster with its --config and \
         --store-id; to create a new cluster here, pass --store-id 1 --initial-cluster 1=HOST:PORT with this node's \
         address"
    )
}

#[cfg(test)]
mod tests {
    use nokv_engine::{MemoryEngine, SharedRaftLog, WriteBatch};
    use nokv_raftstore::{StoreIdent, bootstrap_as};
    use nokv_transport::AddressBook;

    use super::*;

    fn node(store: u64, directory: u64, cluster: u64) -> StoreHandshake<MemoryEngine> {
        let engine = MemoryEngine::new();
        let log = SharedRaftLog::new(engine.clone());
        let ident = StoreIdent { cluster, ..StoreIdent::new(StoreId(store), directory) };
        bootstrap_as(&engine, &log, &ident, &[]).unwrap();
        StoreHandshake::new(engine, AddressBook::new()).unwrap()
    }

    /// Whether `to` takes what `from` sends it as store `id`.
    fn sends(from: &StoreHandshake<MemoryEngine>, to: &StoreHandshake<MemoryEngine>, id: u64) -> Result<(), String> {
        to.admit(&from.introduce(StoreId(id))?)
    }

    fn refused(sent: Result<(), String>, why: &str) {
        let said = sent.unwrap_err();
        assert!(said.contains(why), "{said}");
    }

    #[test]
    fn an_emptied_store_is_not_who_it_was_in_either_direction() {
        let (one, two) = (node(1, 11, 0), node(2, 22, 0));
        sends(&one, &two, 2).unwrap();
        sends(&two, &one, 1).unwrap();
        let emptied = node(1, 12, 0);
        refused(sends(&emptied, &two, 2), "store 1 is registered with another directory");
        refused(sends(&two, &emptied, 1), "store 1 is registered with another directory");
        sends(&one, &two, 2).unwrap();
    }

    #[test]
    fn nodes_of_two_clusters_take_nothing_from_each_other_and_remember_nothing() {
        let (ours, theirs) = (node(1, 11, 7), node(2, 22, 8));
        refused(sends(&ours, &theirs, 2), "cluster 8, but the caller is store 1 of cluster 7");
        refused(sends(&theirs, &ours, 1), "cluster 7, but the caller is store 2 of cluster 8");
        sends(&node(2, 33, 7), &ours, 1).unwrap();
        sends(&node(3, 44, 0), &ours, 1).unwrap();
        refused(sends(&ours, &node(3, 44, 7), 2), "this is store 3, not store 2");
        refused(sends(&node(1, 55, 7), &ours, 1), "both nodes are store 1");
    }

    #[test]
    fn raft_messages_of_release_0_2_are_refused_after_the_upgrade() {
        let (one, two) = (node(1, 11, 7), node(2, 22, 7));
        let old = Hello { release: String::new(), ..one.introduce(StoreId(2)).unwrap() };
        two.admit(&old).unwrap();
        ClusterVersion::default().raise(&two.shared.engine, Version::CURRENT).unwrap();
        refused(two.admit(&old), "NoKV 0.2 is older than cluster version");
        sends(&one, &two, 2).unwrap();
    }

    #[test]
    fn a_second_cluster_is_reported_only_where_it_took_the_place_of_the_callers_store() {
        let is_reported = |created_at: &str, dialled: &str, store: u64| {
            let (member, used) = (node(2, 22, 7), node(1, 11, 8));
            used.begins_alone();
            used.note_known().unwrap();
            used.listens_on(created_at.to_owned());
            used.record_first_address().unwrap();
            used.listens_on("a:1".to_owned());
            member.shared.book.set(StoreId(store), dialled).unwrap();
            refused(sends(&member, &used, store), "of cluster 8");
            used.second_cluster().is_some()
        };
        assert!(is_reported("a:1", "a:1", 1));
        assert!(!is_reported("b:1", "a:1", 1), "it has moved to a freed address");
        assert!(!is_reported("a:1", "b:1", 1), "the caller's name is stale");
        assert!(!is_reported("a:1", "a:1", 3), "the caller looks for another store");
    }

    #[tokio::test]
    async fn a_new_cluster_where_another_has_a_store_ends_before_it_is_used_and_not_later() {
        let (member, used, unused) = (node(2, 22, 7), node(1, 11, 8), node(1, 12, 9));
        used.begins_alone();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, b"a", b"1");
        used.shared.engine.write(&batch, true).unwrap();
        refused(sends(&member, &used, 1), "of cluster 8");
        used.takes_part().unwrap();

        refused(sends(&member, &unused, 1), "of cluster 9");
        unused.takes_part().unwrap();
        unused.begins_alone();
        refused(sends(&member, &unused, 1), "of cluster 9");
        let PartEnded::Mistaken(why) = unused.part_ended().await else { panic!("the node must end") };
        assert!(why.contains("--join"), "{why}");
        assert_eq!(ident::acquaintance(&unused.shared.engine, StoreId(1)).unwrap(), Some(7));
        refused(sends(&unused, &member, 2), "--join");
    }
}
