//! Replicates the two-way space `tags`, whose values are sets of words. A conflict is settled by their union.
//!
//! ```sh
//! cargo run -p nokv-replication --example merge_tags -- 10.0.1.1:20160 10.0.2.1:20160
//! ```

use std::collections::BTreeSet;
use std::process::ExitCode;

use nokv_client::{Client, Options};
use nokv_replication::two_way::{Conflict, Entry, TwoWay};

fn union(conflict: &Conflict) -> Option<Entry> {
    let entries = [&conflict.first.entry, &conflict.second.entry].into_iter().flatten();
    let words: BTreeSet<&[u8]> = entries.flat_map(|entry| entry.value.split(|byte| *byte == b' ')).collect();
    Some(Entry::new(Vec::from_iter(words).join(&b' ')))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let connect = |address| Client::connect_to_cluster([address], Options::default());
    let Ok([first, second]) = <[Client; 2]>::try_from(std::env::args().skip(1).map(connect).collect::<Vec<_>>()) else {
        eprintln!("usage: merge_tags FIRST_ADDRESS SECOND_ADDRESS");
        return ExitCode::FAILURE;
    };
    let tags = TwoWay::new("tags", first, second).with_merge("union", union);
    let Err(error) = match tags.create(None).await {
        Ok(()) => tags.run(|event| eprintln!("{event}")).await,
        Err(error) => Err(error),
    };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}
