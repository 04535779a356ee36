//! Opens a store, writes, reads, and finds everything again the next time.
//!
//! ```sh
//! cargo run -p nokv-embedded --example quickstart
//! ```

use nokv_embedded::{Db, Result};

fn main() -> Result<()> {
    let db = Db::open(std::env::temp_dir().join("nokv-hello"))?;
    let visits = db.update(|txn| {
        let visits = txn.get_for_update("visits")?.map_or(0, |value| value.len()) + 1;
        txn.put("visits", vec![b'|'; visits])?;
        txn.put(format!("visitor/{visits:03}"), "was here")?;
        Ok(visits)
    })?;
    println!("visit number {visits}; run me again");

    println!("the last three:");
    for pair in db.snapshot().prefix("visitor/").rev().take(3) {
        let (key, value) = pair?;
        println!("  {} {}", key.escape_ascii(), value.escape_ascii());
    }
    db.close()
}
