//! A report over many keys while they change: a named snapshot keeps one moment readable, and a stream reads it without
//! holding it in memory.
//!
//! ```sh
//! cargo run -p nokv-client --example report -- 127.0.0.1:20160     # any node of a running cluster
//! ```

use nokv_client::{Client, Mutation, Options, Refusal, Result};

const ORDERS: u64 = 5_000;

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:20160".to_owned());
    let client = Client::connect_to_cluster([address], Options::default());
    client.write_together((0..ORDERS).map(|order| Mutation::put(key(order), "1")).collect()).await?;

    let month = client.create_snapshot("month").await?;
    // What comes later is not in it.
    client.write_together((0..ORDERS).map(|order| Mutation::put(key(order), "1000")).collect()).await?;

    let (mut orders, mut sum) = (0, 0);
    let mut pairs = month.scan_stream("order/".."order0");
    while let Some(pair) = pairs.next().await {
        let (_, amount) = pair?;
        orders += 1;
        sum += String::from_utf8_lossy(&amount).parse::<u64>().unwrap_or(0);
    }
    println!("{orders} orders, {sum} in total");
    for (key, amount) in client.scan_reverse("order/".."order0", 3).await? {
        println!("among the newest: {} = {}", key.escape_ascii(), amount.escape_ascii());
    }

    client.drop_snapshot("month").await?;
    if let Err(error) = month.get(key(0)).await {
        match error.refusal() {
            Some(Refusal::SnapshotTooOld { .. }) => println!("the month's versions have been garbage collected"),
            _ => return Err(error),
        }
    }
    client.drain().await;
    Ok(())
}

fn key(order: u64) -> String {
    format!("order/{order:08}")
}
