//! Snapshots over a link that is slow, or breaks more often than one takes.
//! Where each connection is cut is drawn from a seed.

use std::io::{Read as _, copy};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use nokv_transport::grpc::GrpcOptions;
use nokv_transport::{OutgoingSnapshot, SnapshotReport, SnapshotSource};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::contract::{ONE, Rig as _, TWO};
use crate::grpc_rig::GrpcRig;
use crate::recorder::message;

const CHUNK_BYTES: usize = 100_000;

#[derive(Debug)]
struct Source {
    chunks: Vec<Bytes>,
    next: usize,
    rewinds: bool,
}

impl SnapshotSource for Source {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.next += 1;
        Ok(self.chunks.get(self.next - 1).cloned())
    }

    fn rewind(&mut self) -> bool {
        self.next = 0;
        self.rewinds
    }
}

/// Listens, and cuts each connection to `to` after the bytes of a few chunks.
fn breaking_link(to: SocketAddr, mut random: StdRng) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for near in listener.incoming().map(Result::unwrap) {
            let (far, bytes) = (TcpStream::connect(to).unwrap(), random.random_range(0..12 * CHUNK_BYTES as u64));
            let (mut from_far, mut to_near) = (far.try_clone().unwrap(), near.try_clone().unwrap());
            thread::spawn(move || copy(&mut from_far, &mut to_near));
            thread::spawn(move || {
                let _ = copy(&mut (&near).take(bytes), &mut &far);
                [near, far].iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
            });
        }
    });
    address
}

/// Whether the receiver has the snapshot. As raft does, it begins anew after a failure: there is nothing
/// to resume if the first connection has brought no chunk.
fn arrives(seed: u64, rewinds: bool) -> bool {
    let mut rig = GrpcRig::new();
    rig.start(ONE);
    rig.start_unlisted(TWO);
    rig.book.set(TWO, &breaking_link(rig.address(TWO), StdRng::seed_from_u64(seed)).to_string()).unwrap();
    let chunks = (0..60).map(|number| vec![number; CHUNK_BYTES].into()).chain([Bytes::from_static(b"end")]);
    let chunks = Vec::from_iter(chunks);
    let is_sent = (0..10).any(|_| {
        let (source, (reporter, outcome)) =
            (Box::new(Source { chunks: chunks.clone(), next: 0, rewinds }), mpsc::channel());
        let report = SnapshotReport::new(move |sent| drop(reporter.send(sent)));
        rig.network(ONE).send_snapshot(TWO, message(ONE, TWO, 1), OutgoingSnapshot { source, report });
        outcome.recv().unwrap().is_ok()
    });
    let received = rig.inbox(TWO).snapshots();
    assert!(received.iter().all(|(_, arrived)| *arrived == chunks), "seed {seed}: it arrived with a gap");
    is_sent && !received.is_empty()
}

#[test]
fn a_snapshot_arrives_over_connections_that_each_take_a_part() {
    for seed in 0..8 {
        assert!(arrives(seed, true), "seed {seed}");
    }
}

#[test]
fn a_source_that_cannot_go_back_leaves_no_gap() {
    // It arrives only if no chunk that was read is lost with a connection.
    assert!(!arrives(0, false));
}

#[test]
fn a_slow_snapshot_does_not_time_out_while_it_advances() {
    let (snapshot_timeout, snapshot_bytes_per_s_max) = (Duration::from_secs(3), 1_000);
    let mut rig = GrpcRig::with(GrpcOptions { snapshot_timeout, snapshot_bytes_per_s_max, ..GrpcOptions::default() });
    rig.start(ONE);
    rig.start(TWO);
    // At that rate, these take four seconds.
    let chunks = vec![Bytes::from(vec![7; 1_000]); 4].into_iter().chain([Bytes::from_static(b"end")]).collect();
    let (source, (reporter, outcome)) = (Box::new(Source { chunks, next: 0, rewinds: true }), mpsc::channel());
    let report = SnapshotReport::new(move |sent| drop(reporter.send(sent)));
    rig.network(ONE).send_snapshot(TWO, message(ONE, TWO, 1), OutgoingSnapshot { source, report });
    assert_eq!(outcome.recv().unwrap(), Ok(()));
}
