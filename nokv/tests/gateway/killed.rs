//! Clients count while gateways are killed, and repeat what gets no answer: the counter is what they were acknowledged.
//! `scripts/scenarios/gateway.sh` does the same for longer, and kills nodes as well.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::served::Served;
use crate::harness::{Answer, Gateway, try_request};

/// Sends a request until somebody answers it.
fn ask(addresses: &Mutex<Vec<String>>, turn: &mut usize, method: &str, headers: &[&str], body: &str) -> Answer {
    loop {
        *turn += 1;
        let address = {
            let addresses = addresses.lock().unwrap();
            addresses[*turn % addresses.len()].clone()
        };
        match try_request(&address, method, "/kv/count", headers, body.as_bytes()) {
            Ok(answer) if answer.status < 500 => return answer,
            _ => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

#[test]
fn what_is_repeated_under_its_key_counts_once_whoever_is_killed() {
    let mut served = Served::start(3);
    served.ask("PUT", "/kv/count", &[], "0");
    let addresses = Mutex::new(served.gateways.iter().map(|gateway| gateway.address.clone()).collect::<Vec<_>>());
    let (is_over, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for client in 0..4 {
            let (addresses, is_over, acknowledged) = (&addresses, &is_over, &acknowledged);
            scope.spawn(move || {
                let (mut turn, mut number) = (client, 0);
                while !is_over.load(Ordering::Relaxed) {
                    let now = ask(addresses, &mut turn, "GET", &[], "");
                    let count: u64 = String::from_utf8(now.body.clone()).unwrap().parse().unwrap();
                    number += 1;
                    let condition = format!("If-Match: {}", now.header("etag"));
                    let key = format!("Idempotency-Key: {client}-{number}");
                    let put = ask(addresses, &mut turn, "PUT", &[&condition, &key], &(count + 1).to_string());
                    assert!(matches!(put.status, 204 | 412), "{put:?}");
                    acknowledged.fetch_add(u64::from(put.status == 204), Ordering::Relaxed);
                }
            });
        }
        for killed in [0, 1, 2, 0] {
            std::thread::sleep(Duration::from_millis(500));
            let new = Gateway::start(&served.node.address);
            addresses.lock().unwrap()[killed] = new.address.clone();
            // The old one is killed as it is dropped.
            served.gateways[killed] = new;
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let count = String::from_utf8(served.ask("GET", "/kv/count", &[], "").body).unwrap();
    assert_eq!(count, acknowledged.load(Ordering::Relaxed).to_string());
    assert_ne!(count, "0");
}
