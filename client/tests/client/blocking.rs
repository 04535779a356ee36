//! The client without async, on threads of its own: the same operations with the same results.
//! Time is real here, for whoever blocks a thread cannot have it stand still.

use nokv_client::blocking::Client;
use nokv_client::{Error, Options};

use crate::cluster::Cluster;
use crate::scans::shown;

#[test]
fn a_program_without_a_runtime_reads_writes_and_begins_again() {
    let cluster = Cluster::new();
    let client = Client::over(cluster.client_with(Options::default())).unwrap();
    client.put("visits", "1").unwrap();
    let other = client.clone();
    let attempts = client.run(|transaction, attempt| {
        let known = transaction.get("visits")?.unwrap();
        if attempt < 3 {
            other.put("visits", [&known[..], b"1"].concat())?;
        }
        transaction.put("visits", [&known[..], b"!"].concat())?;
        Ok::<_, Error>(attempt)
    });
    assert_eq!(attempts, Ok(3));
    let snapshot = client.snapshot().unwrap();
    client.update(|transaction| transaction.delete("visits")).unwrap();
    assert_eq!(client.get("visits").unwrap(), None);
    let rows: Vec<_> = snapshot.range(..).collect::<Result<_, _>>().unwrap();
    assert_eq!(shown(&rows), ["visits=111!"]);
    assert_eq!(snapshot.scan_reverse("a".."z", 10).unwrap(), rows);
    client.drain();
}

#[test]
fn locks_end_with_their_transaction_without_a_runtime_too() {
    let cluster = Cluster::new();
    let client = Client::over(cluster.client()).unwrap();
    let mut transaction = client.begin_pessimistic().unwrap();
    assert_eq!(transaction.get_for_update("apple").unwrap(), None);
    assert_eq!(cluster.locked(), ["apple"]);
    drop(transaction);
    client.drain();
    assert_eq!(cluster.locked(), [""; 0]);
}

#[tokio::test]
async fn a_blocking_client_may_be_dropped_in_async_code() {
    let cluster = Cluster::new();
    let client = Client::over(cluster.client()).unwrap();
    let client = tokio::task::spawn_blocking(move || client.put("apple", "1").map(|_| client)).await.unwrap().unwrap();
    drop(client);
    assert_eq!(cluster.committed("apple").as_deref(), Some("1"));
}
