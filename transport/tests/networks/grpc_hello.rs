//! The handshake of connections: each node sends its identity, and is admitted or gets the reason why not; older nodes,
//! which close a connection that begins with a hello, are spoken to as they expect.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use nokv_proto::nokvpb::Hello;
use nokv_proto::tikvpb::BatchRaftMessage;
use nokv_transport::{Doorkeeper, StoreId};
use prost::Message as _;

use crate::contract::{ONE, Rig, THREE, TWO};
use crate::grpc_rig::GrpcRig;
use crate::recorder::message;

/// Doorkeeper that admits the nodes of the test's choice, and has the identity of process `process`.
#[derive(Debug)]
struct Porter {
    store: StoreId,
    process: u64,
    refuses: Mutex<Option<&'static str>>,
    recovery_number: Mutex<u64>,
}

impl Porter {
    fn of(rig: &GrpcRig, store: StoreId, process: u64) -> Arc<Porter> {
        let porter = Arc::new(Porter { store, process, refuses: Mutex::new(None), recovery_number: Mutex::new(0) });
        rig.node(store).network.guard(porter.clone());
        porter
    }
}

impl Doorkeeper for Porter {
    fn introduce(&self, to: StoreId) -> Result<Hello, String> {
        let (store_id, to_store_id) = (self.store.0, to.0);
        Ok(Hello { cluster_id: 7, store_id, to_store_id, process_id: self.process, ..Hello::default() })
    }

    fn admit(&self, _: &Hello) -> Result<(), String> {
        self.refuses.lock().unwrap().map_or(Ok(()), |why| Err(why.to_owned()))
    }

    fn recovery_number(&self) -> u64 {
        *self.recovery_number.lock().unwrap()
    }
}

/// Sends a hello to `store`; returns the first byte of the response, and the text that follows a rejection.
fn say(rig: &GrpcRig, store: StoreId, hello: &Hello) -> (TcpStream, u8, String) {
    let mut stream = TcpStream::connect(rig.address(store)).unwrap();
    let hello = hello.encode_to_vec();
    stream.write_all(b"\0NoKV\0r2").unwrap();
    stream.write_all(&(hello.len() as u32).to_be_bytes()).unwrap();
    stream.write_all(&hello).unwrap();
    let (mut answer, mut words) = ([0], String::new());
    stream.read_exact(&mut answer).unwrap();
    if answer[0] != 6 {
        stream.read_to_string(&mut words).unwrap();
    }
    (stream, answer[0], words)
}

#[test]
fn who_does_not_belong_gets_the_reason_and_nothing_is_taken() {
    let mut rig = GrpcRig::new();
    rig.start(ONE);
    rig.start(TWO);
    let porter = Porter::of(&rig, TWO, 2);
    *porter.refuses.lock().unwrap() = Some("not here");
    let hello = Hello { store_id: 3, to_store_id: 2, ..Hello::default() };
    assert_eq!(say(&rig, TWO, &hello).2, "not here");

    let (one, at_one) = (rig.network(ONE), rig.inbox(ONE));
    one.send(TWO, message(ONE, TWO, 1)).unwrap();
    rig.wait_until(|| at_one.unreachable_reports(TWO) == 1);
    assert_eq!(rig.counter(TWO, "transport_refused_streams_total", Some("stranger")), 2);
    assert_eq!(rig.inbox(TWO).numbers(), [0; 0]);

    *porter.refuses.lock().unwrap() = None;
    let at_two = rig.inbox(TWO);
    while at_two.count() == 0 {
        let _until_the_pause_ends = one.send(TWO, message(ONE, TWO, 2));
        rig.tick();
    }
}

#[test]
fn messages_are_of_whom_the_connection_speaks_for() {
    let mut rig = GrpcRig::new();
    rig.start(TWO);
    let (mut stream, answer, _) = say(&rig, TWO, &Hello { store_id: 1, to_store_id: 2, ..Hello::default() });
    assert_eq!(answer, 6);
    let batch = BatchRaftMessage { msgs: vec![message(ONE, TWO, 1), message(THREE, TWO, 2)], ..Default::default() };
    let batch = batch.encode_to_vec();
    stream.write_all(&(batch.len() as u32).to_be_bytes()).unwrap();
    stream.write_all(&batch).unwrap();
    let mut words = String::new();
    stream.read_to_string(&mut words).unwrap();
    assert_eq!(words, "a raft message on this connection has a different sender: store 3");
    assert_eq!(rig.inbox(TWO).numbers(), [1]);
}

#[test]
fn nothing_is_read_from_a_connection_that_was_opened_before_a_recovery() {
    let mut rig = GrpcRig::new();
    rig.start(TWO);
    let (porter, inbox) = (Porter::of(&rig, TWO, 2), rig.inbox(TWO));
    let send = |stream: &mut TcpStream, number| {
        let batch = BatchRaftMessage { msgs: vec![message(ONE, TWO, number)], ..Default::default() }.encode_to_vec();
        stream.write_all(&[&(batch.len() as u32).to_be_bytes()[..], &batch].concat()).unwrap();
    };
    let hello = |recovery_number| Hello { store_id: 1, to_store_id: 2, recovery_number, ..Hello::default() };
    let (mut old, ..) = say(&rig, TWO, &hello(0));
    send(&mut old, 1);
    rig.wait_until(|| inbox.count() == 1);
    *porter.recovery_number.lock().unwrap() = 1;
    send(&mut old, 2);
    old.shutdown(std::net::Shutdown::Write).ok();
    old.read_to_end(&mut Vec::new()).ok();
    let (mut new, ..) = say(&rig, TWO, &hello(1));
    send(&mut new, 3);
    rig.wait_until(|| inbox.numbers().contains(&3));
    assert_eq!(inbox.numbers(), [1, 3]);
}

#[test]
fn while_a_process_speaks_for_a_store_no_other_does() {
    let mut rig = GrpcRig::with(nokv_transport::grpc::GrpcOptions {
        connect_timeout: std::time::Duration::from_secs(2),
        ..Default::default()
    });
    rig.start(TWO);
    let process = |process_id| Hello { store_id: 1, to_store_id: 2, process_id, ..Hello::default() };
    let (original, answer, _) = say(&rig, TWO, &process(7));
    assert_eq!(answer, 6);
    assert!(say(&rig, TWO, &process(8)).2.contains("one of the two directories is a copy"));
    // The same process may have several, and another takes over once they have ended.
    assert_eq!(say(&rig, TWO, &process(7)).1, 6);
    drop(original);
    while say(&rig, TWO, &process(8)).1 != 6 {
        rig.tick();
    }
}

#[test]
fn a_member_of_a_cluster_never_connects_without_its_hello() {
    let mut rig = GrpcRig::new();
    rig.start(ONE);
    Porter::of(&rig, ONE, 1);
    let closing = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    rig.book.set(TWO, &closing.local_addr().unwrap().to_string()).unwrap();
    let heard = std::thread::spawn(move || {
        [[0; 8]; 5].map(|mut preface| {
            closing.accept().unwrap().0.read_exact(&mut preface).unwrap();
            preface
        })
    });
    while !heard.is_finished() {
        let _until_the_pause_ends = rig.network(ONE).send(TWO, message(ONE, TWO, 1));
        rig.tick();
    }
    assert_eq!(heard.join().unwrap(), [*b"\0NoKV\0r2"; 5]);
}

#[test]
fn a_node_that_knows_no_hello_is_spoken_to_as_it_expects() {
    let mut rig = GrpcRig::new();
    rig.start(ONE);
    let older = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    rig.book.set(TWO, &older.local_addr().unwrap().to_string()).unwrap();
    let heard = std::thread::spawn(move || {
        loop {
            let (mut stream, _) = older.accept().unwrap();
            let mut preface = [0; 8];
            stream.read_exact(&mut preface).unwrap();
            if preface != *b"\0NoKV\0r1" {
                // It closes what it does not know, with the hello unread.
                continue;
            }
            stream.write_all(&[6]).unwrap();
            let mut length = [0; 4];
            stream.read_exact(&mut length).unwrap();
            let mut batch = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut batch).unwrap();
            return BatchRaftMessage::decode(batch.as_slice()).unwrap().msgs;
        }
    });
    while !heard.is_finished() {
        let _until_the_pause_ends = rig.network(ONE).send(TWO, message(ONE, TWO, 1));
        rig.tick();
    }
    let heard = heard.join().unwrap();
    assert!(!heard.is_empty() && heard.iter().all(|it| *it == message(ONE, TWO, 1)));
}

/// A node that stops closes its connections. The one that takes its place must still get the sender's identity.
#[test]
fn one_closed_connection_is_no_reason_to_leave_the_hello_out() {
    let mut rig = GrpcRig::new();
    rig.start(ONE);
    let node = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    rig.book.set(TWO, &node.local_addr().unwrap().to_string()).unwrap();
    let prefaces = std::thread::spawn(move || {
        [(); 2].map(|()| {
            let mut preface = [0; 8];
            node.accept().unwrap().0.read_exact(&mut preface).unwrap();
            preface
        })
    });
    while !prefaces.is_finished() {
        let _until_the_pause_ends = rig.network(ONE).send(TWO, message(ONE, TWO, 1));
        rig.tick();
    }
    assert_eq!(prefaces.join().unwrap(), [*b"\0NoKV\0r2"; 2]);
}
