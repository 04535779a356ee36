//! The stores that are compared, behind one interface.
//! Each has the options that come nearest to those of ours: a cache of 256 MiB, and the same durability.

pub mod fjall;
pub mod lmdb;
pub mod nokv;
pub mod redb;
pub mod rocks;
pub mod sqlite;

/// Size of the cache.
pub const CACHE_BYTES: usize = 256 << 20;

/// A key and a value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// An open store. Failures end the program.
pub trait Store: Sync {
    /// Commits pairs in one transaction; with `sync`, they are on disk when it returns.
    fn commit(&self, pairs: &[Pair], sync: bool);
    /// True if the key is there. The value is read.
    fn get(&self, key: &[u8]) -> bool;
    /// Reads a value, changes it and writes it back, in one transaction that nobody else may come in between.
    fn change(&self, key: &[u8]);
    /// Reads rows from a key on, and returns how many there were.
    fn scan(&self, from: &[u8], rows: usize) -> usize;
    /// The fastest way to load pairs that are in order, into a range where nothing is; prepared, and to be called once.
    fn loader(&self, pairs: Vec<Pair>) -> Box<dyn FnOnce() + '_> {
        Box::new(move || pairs.chunks(1_000).for_each(|chunk| self.commit(chunk, false)))
    }
}

/// The change that [`Store::change`] makes.
pub fn changed(value: &[u8]) -> Vec<u8> {
    let mut value = value.to_vec();
    value[0] = value[0].wrapping_add(1);
    value
}
