//! Fills a cluster with values that do not compress, and deletes them, for `scripts/scenarios/reclaim.sh`.
//!
//! ```text
//! reclaim_load ADDRESS keys|range COUNT BYTES
//! ```
//! It prints `filled`, and deletes after a line on standard input: key by key, or the whole range. It prints
//! `deleted`, and after another line checks that exactly the one key outside the range is left.

use nokv_client::blocking::Client;
use nokv_client::{Options, ScanRange};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Size of the values of one transaction.
const COMMIT_BYTES: usize = 1 << 20;

fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, how, count, bytes] = &arguments[..] else {
        return Err("usage: reclaim_load ADDRESS keys|range COUNT BYTES".into());
    };
    let (count, bytes): (usize, usize) = (count.parse()?, bytes.parse()?);
    let client = Client::connect_to_cluster([address.clone()], Options::default())?;
    let numbers: Vec<usize> = (0..count).collect();
    let commits = || numbers.chunks(COMMIT_BYTES.div_ceil(bytes.max(1)));
    let key = |number: &usize| format!("load/{number:010}");
    client.put("stays", value_of(count, bytes))?;
    for part in commits() {
        client.update(|txn| part.iter().try_for_each(|number| txn.put(key(number), value_of(*number, bytes))))?;
    }
    report("filled")?;
    match how.as_str() {
        "range" => client.block_on(destroy_range(address))?,
        "keys" => {
            for part in commits() {
                client.update(|txn| part.iter().try_for_each(|number| txn.delete(key(number))))?;
            }
        }
        other => return Err(format!("unknown delete mode {other}: keys or range").into()),
    }
    report("deleted")?;
    if client.scan(ScanRange::new("a", "z"), 2)? != [("stays".into(), value_of(count, bytes).into())] {
        return Err("the remaining keys are not the expected ones".into());
    }
    Ok(())
}

/// A range deletion in each region, as `KvDeleteRange` makes in one. `Client::delete_range` deletes key by key.
async fn destroy_range(address: &str) -> Fallible<()> {
    let (start_key, end_key) = ("load/".into(), "load0".into());
    let request = UnsafeDestroyRangeRequest { start_key, end_key, ..Default::default() };
    let mut store = TikvClient::connect(format!("http://{address}")).await?;
    let response = store.unsafe_destroy_range(request).await?.into_inner();
    if response != Default::default() {
        return Err(format!("the range was not deleted: {response:?}").into());
    }
    Ok(())
}

/// Prints a line, and waits for one.
fn report(step: &str) -> Fallible<()> {
    println!("{step}");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}

fn value_of(number: usize, bytes: usize) -> Vec<u8> {
    // Marsaglia's xorshift.
    let mut state = (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let word = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    std::iter::repeat_with(word).flatten().take(bytes).collect()
}
