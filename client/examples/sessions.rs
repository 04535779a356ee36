//! Sessions that end, as in the example of `nokv-embedded`: each has a time to live, and is prolonged whenever it is
//! used.
//!
//! ```sh
//! cargo run -p nokv-client --example sessions -- 127.0.0.1:20160     # any node of a running cluster
//! ```

use std::time::Duration;

use nokv_client::blocking::{Client, Space};
use nokv_client::{Options, Result};

const IDLE_MAX: Duration = Duration::from_secs(1);

/// The user of a session, which is prolonged; nobody, if it has ended.
fn user_of(client: &Client, sessions: &Space, token: &str) -> Result<String> {
    client.update(|transaction| {
        let mut sessions = transaction.space(sessions);
        let Some(user) = sessions.get(token)? else { return Ok("nobody".to_owned()) };
        sessions.put_with_ttl(token, user.clone(), IDLE_MAX)?;
        Ok(String::from_utf8_lossy(&user).into_owned())
    })
}

fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:20160".to_owned());
    let client = Client::connect_to_cluster([address], Options::default())?;
    let sessions = client.space("sessions")?;
    // Real tokens cannot be guessed.
    for (token, user) in [("token 1", "alice"), ("token 2", "bob")] {
        sessions.put_with_ttl(token, user, IDLE_MAX)?;
    }
    for _ in 0..4 {
        std::thread::sleep(IDLE_MAX / 2);
        println!("token 1 belongs to {}", user_of(&client, &sessions, "token 1")?);
    }
    println!("token 2, which was not used, belongs to {}", user_of(&client, &sessions, "token 2")?);
    println!("expired entries removed: {}", client.sweep_spaces()?);
    client.drain();
    Ok(())
}
