//! Sessions that end: each has a time to live, and is prolonged whenever it is used. Nobody has to remove them.
//!
//! ```sh
//! cargo run -p nokv-embedded --example session_store
//! ```

use std::time::Duration;

use nokv_embedded::{Bytes, Db, Result, Space};

const IDLE_MAX: Duration = Duration::from_millis(500);

/// Begins a session, and notes in the same transaction that the user was here.
fn log_in(db: &Db, sessions: &Space, user: &str) -> Result<String> {
    db.update(|txn| {
        let visits = txn.get_for_update(format!("visits/{user}"))?.map_or(0, |value| value.len()) + 1;
        txn.put(format!("visits/{user}"), vec![b'|'; visits])?;
        // A real one cannot be guessed.
        let token = format!("{user}-{visits}");
        txn.space(sessions).insert_with_ttl(&token, user.to_owned(), IDLE_MAX)?;
        Ok(token)
    })
}

/// The user of a session, which is prolonged. One that has ended does not come back.
fn user_of(db: &Db, sessions: &Space, token: &str) -> Result<Option<Bytes>> {
    db.update(|txn| {
        let Some(user) = txn.space(sessions).get(token)? else { return Ok(None) };
        txn.space(sessions).put_with_ttl(token, user.clone(), IDLE_MAX)?;
        Ok(Some(user))
    })
}

fn main() -> Result<()> {
    let db = Db::open(std::env::temp_dir().join("nokv-sessions"))?;
    let sessions = db.space("sessions")?;
    let (alice, bob) = (log_in(&db, &sessions, "alice")?, log_in(&db, &sessions, "bob")?);
    for _ in 0..4 {
        std::thread::sleep(IDLE_MAX / 2);
        assert_eq!(user_of(&db, &sessions, &alice)?.as_deref(), Some(&b"alice"[..]));
    }
    println!("session of alice (active) exists: {}", sessions.get(&alice)?.is_some());
    println!("session of bob (idle) exists: {}", sessions.get(&bob)?.is_some());
    for pair in sessions.iter() {
        let (token, user) = pair?;
        println!("  {} {}", token.escape_ascii(), user.escape_ascii());
    }
    drop(sessions);
    db.close()
}
