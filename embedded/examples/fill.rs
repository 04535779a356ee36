//! Fills a directory with keys, a hundred in each commit: `fill DIR KEYS`. `scripts/scenarios/embedded_to_cluster.sh`
//! begins with it, and goes on with `nokv serve --workdir DIR`.

use nokv_embedded::{Db, Result};

const KEYS_PER_COMMIT: usize = 100;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, keys] = &arguments[..] else {
        eprintln!("usage: fill DIR KEYS");
        std::process::exit(2);
    };
    let keys: usize = keys.parse().unwrap_or_else(|_| {
        eprintln!("fill: {keys:?} is not a number");
        std::process::exit(2);
    });
    let db = Db::open(dir)?;
    for first in (0..keys).step_by(KEYS_PER_COMMIT) {
        db.update(|txn| {
            for key in first..keys.min(first + KEYS_PER_COMMIT) {
                txn.put(format!("key {key:08}"), format!("value of {key}"))?;
            }
            Ok(())
        })?;
    }
    db.close()
}
