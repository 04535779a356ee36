//! Many buyers, few seats: whoever wants a seat locks the counter first, so that nobody fails at the commit and nobody
//! gets a seat that is taken.
//!
//! ```sh
//! cargo run -p nokv-client --example seats -- 127.0.0.1:20160     # any node of a running cluster
//! ```

use nokv_client::{Client, Error, Result};

const SEATS: u32 = 10;
const BUYERS: u32 = 25;

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:20160".to_owned());
    let client = Client::open([address]);
    client.put("seats/free", SEATS.to_string()).await?;

    let buyers: Vec<_> = (0..BUYERS).map(|buyer| tokio::spawn(buy(client.clone(), buyer))).collect();
    let mut sold = 0;
    for buyer in buyers {
        if let Some(seat) = buyer.await.map_err(|error| Error::Protocol(error.to_string()))?? {
            sold += 1;
            println!("seat {seat} is sold");
        }
    }
    println!("{sold} of {BUYERS} buyers got a seat; waited for locks {} times", client.stats().lock_waits);
    client.drain().await;
    Ok(())
}

/// The number of the seat, or `None` if all are taken.
async fn buy(client: Client, buyer: u32) -> Result<Option<u32>> {
    let bought = client.transact_pessimistic(async |transaction| {
        // Others wait here until this transaction has ended, and then see what it wrote.
        let free = transaction.get_for_update("seats/free").await?.unwrap_or_default();
        let free: u32 = String::from_utf8_lossy(&free).parse().unwrap_or(0);
        if free == 0 {
            return Ok(None);
        }
        transaction.put("seats/free", (free - 1).to_string())?;
        transaction.put(format!("seats/sold/{free:02}"), format!("buyer {buyer}"))?;
        Ok(Some(free))
    });
    bought.await
}
