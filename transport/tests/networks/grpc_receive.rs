//! The receiving side of the gRPC network: messages that it accepts, those that it rejects, and the texts. The bytes
//! are written by hand here, and share nothing with our sender.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use futures_util::stream;
use nokv_proto::raft_serverpb::{Done, RaftMessage};
use nokv_proto::tikvpb::BatchRaftMessage;
use nokv_transport::StoreId;
use nokv_transport::grpc::GrpcOptions;
use prost::Message;
use tonic::Code;

use crate::contract::{ONE, Rig, THREE, TWO};
use crate::grpc_rig::GrpcRig;
use crate::recorder::{message, sized_message};

/// Sends `batches` to `store`; returns the text with which it ends the connection, empty if it accepted all.
fn stream_to(rig: &GrpcRig, store: StoreId, batches: Vec<Vec<RaftMessage>>) -> String {
    let mut stream = TcpStream::connect(rig.address(store)).unwrap();
    stream.write_all(b"\0NoKV\0r1").unwrap();
    let mut welcome = [0];
    stream.read_exact(&mut welcome).unwrap();
    assert_eq!(welcome, [6]);
    for msgs in batches {
        let batch = BatchRaftMessage { msgs, ..BatchRaftMessage::default() }.encode_to_vec();
        stream.write_all(&(batch.len() as u32).to_be_bytes()).unwrap();
        stream.write_all(&batch).unwrap();
    }
    stream.shutdown(Shutdown::Write).unwrap();
    let mut words = String::new();
    stream.read_to_string(&mut words).unwrap();
    words
}

fn rig() -> GrpcRig {
    let mut rig = GrpcRig::new();
    rig.start(TWO);
    rig
}

#[test]
fn a_whole_stream_is_taken() {
    let rig = rig();
    let batches = vec![vec![message(ONE, TWO, 1), message(THREE, TWO, 2)], vec![], vec![message(ONE, TWO, 3)]];
    assert_eq!(stream_to(&rig, TWO, batches), "");
    assert_eq!(rig.inbox(TWO).numbers(), [1, 2, 3]);
}

#[test]
fn a_message_for_another_store_ends_the_stream_with_a_clear_text() {
    let rig = rig();
    let batches = vec![vec![message(ONE, TWO, 1), message(ONE, THREE, 2), message(ONE, TWO, 3)]];
    assert_eq!(stream_to(&rig, TWO, batches), "this is store 2, but a raft message is for store 3");
    assert_eq!(rig.inbox(TWO).numbers(), [1]);
    assert_eq!(rig.counter(TWO, "transport_refused_streams_total", Some("other_store")), 1);
}

#[test]
fn a_wrong_entry_in_the_address_book_is_reported_to_the_sender() {
    let mut rig = rig();
    rig.start(ONE);
    rig.book.set(THREE, &rig.address(TWO).to_string()).unwrap();
    rig.network(ONE).send(THREE, message(ONE, THREE, 1)).unwrap();
    let at_one = rig.inbox(ONE);
    rig.wait_until(|| at_one.unreachable_reports(THREE) == 1);
    assert_eq!(rig.inbox(TWO).numbers(), [0; 0]);
}

#[test]
fn an_envelope_that_is_not_whole_is_refused() {
    let whole = message(ONE, TWO, 1);
    let cases = [
        (RaftMessage { to_peer: None, ..whole.clone() }, "a raft message requires from_peer and to_peer"),
        (RaftMessage { from_peer: None, ..whole.clone() }, "a raft message requires from_peer and to_peer"),
        (RaftMessage { region_id: 0, ..whole }, "a raft message requires a region_id"),
    ];
    let rig = rig();
    for (broken, text) in cases {
        assert_eq!(stream_to(&rig, TWO, vec![vec![broken]]), text);
    }
    assert_eq!(rig.inbox(TWO).numbers(), [0; 0]);
}

#[test]
fn a_frame_over_the_limit_is_refused_and_one_at_the_limit_is_taken() {
    let options = GrpcOptions { message_bytes_max: 1000, batch_bytes_max: 2000, ..GrpcOptions::default() };
    let mut rig = GrpcRig::with(options);
    rig.start(TWO);
    let frame = |payload_bytes| vec![vec![sized_message(ONE, TWO, 1, payload_bytes)]];
    let around = BatchRaftMessage { msgs: frame(1500).concat(), ..BatchRaftMessage::default() }.encoded_len() - 1500;
    let at_the_limit = options.frame_bytes_max() - around;
    assert_eq!(stream_to(&rig, TWO, frame(at_the_limit)), "");
    assert_eq!(stream_to(&rig, TWO, frame(at_the_limit + 1)), "frame size too big");
    assert_eq!(rig.counter(TWO, "transport_refused_streams_total", Some("malformed")), 1);
    assert_eq!(rig.inbox(TWO).numbers(), [1]);
}

#[test]
fn tinykvs_raft_stream_is_taken_under_the_same_rules() {
    let rig = rig();
    let node = rig.node(TWO);
    let good = [message(ONE, TWO, 1), message(ONE, TWO, 2)].map(Ok);
    assert_eq!(node.runtime().block_on(node.service.accept_raft_stream(stream::iter(good))).unwrap(), Done {});
    let bad = [message(ONE, TWO, 3), message(ONE, THREE, 4), message(ONE, TWO, 5)].map(Ok);
    let status = node.runtime().block_on(node.service.accept_raft_stream(stream::iter(bad))).unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(rig.inbox(TWO).numbers(), [1, 2, 3]);
}

#[test]
fn tinykvs_snapshot_stream_is_refused_in_words() {
    let rig = rig();
    let status = rig.node(TWO).service.refuse_snapshot_stream();
    assert_eq!(status.code(), Code::Unimplemented);
    assert!(status.message().contains("raft snapshots"), "{}", status.message());
    assert_eq!(rig.counter(TWO, "transport_refused_streams_total", Some("snapshot")), 1);
}
