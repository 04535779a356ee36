//! The node's memory by hand: connections that take, give back and wait.
//! Time is the test's own.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::poll_immediate;
use tokio::time::{Instant, advance, timeout};

use super::connection::Count;
use super::*;

const KIB: usize = 1 << 10;

fn count(connection: &Arc<Connection>, state: State, bytes: usize) -> Count {
    let mut count = Count::new(connection.clone(), state);
    count.set(bytes);
    count
}

#[tokio::test]
async fn a_connection_has_as_much_as_it_leaves() {
    let memory = ResponseMemory::new(200);
    let (one, other) = (memory.connection(None), memory.connection(None));
    let _first = count(&one, State::Unsent, 49);
    assert!(one.has_room(false));
    let second = count(&one, State::Unsent, 1);
    assert!(!one.has_room(false) && other.has_room(false));
    let _others = count(&other, State::Unsent, 30);
    assert!(!other.has_room(false) && !other.has_room(true), "20 are left, and it has 30");
    drop(second);
    assert!(!one.has_room(false), "21 are left, and it has 49");
    assert_eq!(memory.in_use(), (0, 79));
}

#[tokio::test]
async fn who_waits_goes_on_when_something_is_given_back() {
    let memory = ResponseMemory::new(200);
    let connection = memory.connection(None);
    let mut unsent = count(&connection, State::Unsent, 80);
    let (mut first, mut second) = (pin!(connection.room(false)), pin!(connection.room(false)));
    assert!(poll_immediate(&mut first).await.is_none() && poll_immediate(&mut second).await.is_none());
    unsent.set(60);
    assert!(poll_immediate(&mut first).await.is_none(), "still too much");
    unsent.set(10);
    // Whichever is woken wakes the other.
    let (first, second) = tokio::join!(first, second);
    assert!(first.unwrap().is_none() && second.unwrap().is_none());
}

#[tokio::test]
async fn of_those_that_wait_for_each_other_one_goes_on() {
    let memory = ResponseMemory::new(200);
    let connection = memory.connection(None);
    let counts = [count(&connection, State::Unfinished, 50), count(&connection, State::Unfinished, 50)];
    let permit = connection.room(false).await.unwrap().expect("it may go beyond the bound");
    let mut next = pin!(connection.room(false));
    assert!(poll_immediate(&mut next).await.is_none(), "one at a time");
    drop(permit);
    assert!(next.await.unwrap().is_some());
    drop(counts);
    assert_eq!(memory.in_use(), (0, 0));
}

#[tokio::test]
async fn nobody_goes_beyond_the_bound_for_a_client_that_does_not_read() {
    let memory = ResponseMemory::new(200);
    let connection = memory.connection(None);
    let _partial = count(&connection, State::Unfinished, 100);
    let permit = connection.room(false).await.unwrap().expect("the first may");
    let mut next = pin!(connection.room(false));
    assert!(poll_immediate(&mut next).await.is_none());
    let whole = count(&connection, State::Unsent, 50);
    drop(permit);
    assert!(poll_immediate(&mut next).await.is_none(), "what the first did is not taken yet");
    drop(whole);
    assert!(next.await.unwrap().is_some());
}

#[tokio::test]
async fn small_reads_of_others_do_not_wait() {
    let memory = ResponseMemory::new(200);
    let (slow, other) = (memory.connection(None), memory.connection(None));
    let _unsent = count(&slow, State::Unsent, 100);
    assert!(other.has_room(true) && !other.has_room(false) && !slow.has_room(true));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_takes_nothing_is_given_up_once_others_wait() {
    let memory = ResponseMemory::new(200);
    let (slow, other) = (memory.connection(None), memory.connection(None));
    let unsent = count(&slow, State::Unsent, 100);
    advance(Duration::from_secs(100)).await;
    assert!(!slow.taken.is_given_up(), "nobody needs its memory");
    let began = Instant::now();
    let mut waiting = pin!(other.room(false));
    while !slow.taken.is_given_up() {
        assert!(timeout(Duration::from_millis(100), &mut waiting).await.is_err());
    }
    assert!((4..8).contains(&began.elapsed().as_secs()));
    // Its connection ends, and with it all that waits there.
    drop(unsent);
    waiting.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_takes_little_by_little_is_waited_for_and_then_others_get_an_error() {
    let memory = ResponseMemory::new(200);
    let (slow, other) = (memory.connection(None), memory.connection(None));
    let _unsent = count(&slow, State::Unsent, 100);
    let mut waiting = pin!(other.room(false));
    let error = loop {
        slow.taken.add(100 * KIB);
        if let Ok(ended) = timeout(Duration::from_millis(500), &mut waiting).await {
            break ended.unwrap_err();
        }
    };
    assert!(!slow.taken.is_given_up());
    assert!(error.to_string().contains("clients that are not reading their responses"), "{error}");
}

#[tokio::test]
async fn a_count_lasts_as_long_as_the_responses_memory() {
    let memory = ResponseMemory::new(1_000_000);
    let connection = memory.connection(None);
    let mut within = Within::new(
        Some(connection),
        Box::pin(async {
            let mut answer = Growing::new(100_000);
            answer.room().await.unwrap();
            answer.add(1, 50_000).unwrap();
            let mut key = Bytes::from_static(b"key");
            answer.finish(Some(&mut key));
            let mut small = Growing::new(100_000);
            small.add(1, 100).unwrap();
            small.finish(Some(&mut Bytes::new()));
            assert_eq!(Growing::new(100_000).add(1, 100_001), Err(TooLarge(100_000)));
            key
        }),
    );
    let key = (&mut within).await;
    assert!(within.counting().is_some(), "its encoded bytes count, too");
    let (unfinished, unsent) = memory.in_use();
    assert!(unfinished == 0 && unsent >= 50_000 && key == "key");
    let part = key.slice(1..);
    drop(key);
    assert_eq!(memory.in_use(), (0, unsent));
    drop(part);
    assert_eq!(memory.in_use(), (0, 0));
    assert!(current().is_none());
}

#[tokio::test]
async fn only_a_scan_for_a_client_that_takes_it_exceeds_the_ordinary_limit() {
    let memory = ResponseMemory::with_response_max(256 << 20, 512 << 20);
    let add = |is_scan: bool, takes_small_only: bool, bytes: usize| {
        let connection = memory.connection(None);
        if takes_small_only {
            connection.keep_responses_small();
        }
        let response = Growing::new(usize::MAX);
        let mut response = if is_scan { response.of_scan() } else { response };
        Within::new(Some(connection), Box::pin(async move { response.add(1, bytes) }))
    };
    assert_eq!(add(true, false, 500 << 20).await, Ok(()));
    assert_eq!(add(true, false, 513 << 20).await, Err(TooLarge(512 << 20)));
    assert_eq!(add(false, false, 57 << 20).await, Err(TooLarge(CONTENT_BYTES_MAX)));
    assert_eq!(add(true, true, 57 << 20).await, Err(TooLarge(CONTENT_BYTES_MAX)));
}
