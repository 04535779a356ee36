//! The memory of responses: clients that ask for much and take it slowly, or never, against a node that has little of
//! it. Everybody is served in the end, others meanwhile, and until then the node holds no more than it may.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::future::join_all;
use h2::client::{ResponseFuture, SendRequest};
use nokv_proto::kvrpcpb::{BatchGetRequest, BatchGetResponse, RawGetRequest, RawScanRequest, RawScanResponse};
use nokv_proto::tikvpb::batch_commands_request::{Request, request::Cmd};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_proto::tikvpb::{BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsResponse};
use nokv_server::executor::ExecutorOptions;
use nokv_server::response_memory::ResponseMemory;
use prost::Message;
use tokio::net::TcpStream;
use tonic::Code;
use tonic::codegen::http;

use super::rig::{Rig, bytes_of, connect, context, key};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Eight values of 128 KiB.
const SCAN_BYTES: usize = MIB;

async fn rig_with(memory: &ResponseMemory) -> Rig {
    let rig = Rig::start_with(ExecutorOptions::default(), memory.clone()).await;
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        rig.put_raw(name, vec![7; SCAN_BYTES / 8]).await;
    }
    rig
}

fn scan() -> RawScanRequest {
    RawScanRequest { context: Some(context(1)), limit: 8, ..Default::default() }
}

/// A client that reads nothing but what it says: HTTP/2's first window is all that it lets a server send.
struct SlowClient {
    sender: SendRequest<Bytes>,
    answers: Vec<ResponseFuture>,
}

impl SlowClient {
    async fn connect(rig: &Rig) -> SlowClient {
        let stream = TcpStream::connect(rig.address).await.unwrap();
        let (sender, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        SlowClient { sender, answers: Vec::new() }
    }

    async fn ask(&mut self, call: &str, message: &impl Message) {
        let mut sender = self.sender.clone().ready().await.unwrap();
        let uri = format!("http://node/{call}");
        let request = http::Request::post(uri).header("content-type", "application/grpc").header("te", "trailers");
        let (answer, mut body) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(framed(message), true).unwrap();
        self.answers.push(answer);
    }

    /// Reads everything after all, whichever comes first: the window is one for all.
    async fn read<M: Message + Default>(self) -> Vec<M> {
        let read = async |answer: ResponseFuture| {
            let mut body = answer.await.unwrap().into_body();
            let mut bytes = BytesMut::new();
            while let Some(data) = body.data().await {
                let data = data.unwrap();
                body.flow_control().release_capacity(data.len()).unwrap();
                bytes.extend_from_slice(&data);
            }
            M::decode(&bytes[5..]).unwrap()
        };
        join_all(self.answers.into_iter().map(read)).await
    }
}

fn framed(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.encoded_len()).unwrap());
    message.encode(&mut bytes).unwrap();
    bytes.freeze()
}

/// Waits until the node holds as much for its clients as it does for one that takes nothing.
async fn until_full(memory: &ResponseMemory, bytes: usize) {
    while memory.in_use().1 < bytes {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_waits_for_itself_and_nobody_else_does() {
    let memory = ResponseMemory::new(16 * MIB);
    let rig = rig_with(&memory).await;
    let mut slow = SlowClient::connect(&rig).await;
    for _ in 0..60 {
        slow.ask("tikvpb.Tikv/RawScan", &scan()).await;
    }
    until_full(&memory, 4 * MIB).await;
    // Another is served as before, large answers too, by calls and by streams.
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", rig.address)).unwrap();
    let mut other = TikvClient::new(channel.connect().await.unwrap()).max_decoding_message_size(64 * MIB);
    for _ in 0..20 {
        assert_eq!(other.raw_scan(scan()).await.unwrap().into_inner().kvs.len(), 8);
        let (unfinished, unsent) = memory.in_use();
        assert!(unfinished <= 8 * MIB && unsent <= 8 * MIB, "{unfinished} and {unsent} bytes");
    }
    // And the slow one gets all that it asked for once it reads.
    let answers: Vec<RawScanResponse> = slow.read().await;
    let whole = |answer: &RawScanResponse| answer.kvs.iter().map(|pair| pair.value.len()).sum::<usize>() == SCAN_BYTES;
    assert!(answers.len() == 60 && answers.iter().all(whole));
    drop(other);
    rig.stop().await;
    assert_eq!(memory.in_use(), (0, 0));
}

#[tokio::test]
async fn a_stream_of_batches_that_nobody_reads_waits_as_well() {
    let memory = ResponseMemory::new(16 * MIB);
    let rig = rig_with(&memory).await;
    let mut slow = SlowClient::connect(&rig).await;
    let requests = vec![Request { cmd: Some(Cmd::RawScan(scan())) }; 60];
    let frame = BatchCommandsRequest { requests, request_ids: (0..60).collect(), ..Default::default() };
    slow.ask("tikvpb.Tikv/BatchCommands", &frame).await;
    until_full(&memory, 4 * MIB).await;
    let (unfinished, unsent) = memory.in_use();
    assert!(unfinished <= 8 * MIB && unsent <= 8 * MIB, "{unfinished} and {unsent} bytes");
    let mut client = rig.client.clone().max_decoding_message_size(64 * MIB);
    let get = RawGetRequest { context: Some(context(1)), key: key("a"), ..Default::default() };
    assert_eq!(client.raw_get(get).await.unwrap().into_inner().value.len(), SCAN_BYTES / 8);

    let mut body = slow.answers.remove(0).await.unwrap().into_body();
    let (mut bytes, mut answered) = (BytesMut::new(), 0);
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        bytes.extend_from_slice(&data);
        while let Some(head) = bytes.first_chunk::<5>() {
            let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
            if bytes.len() < 5 + length {
                break;
            }
            let frame = BatchCommandsResponse::decode(bytes.split_to(5 + length).split_off(5)).unwrap();
            assert!(frame.refusals.is_empty(), "{:?}", frame.refusals);
            answered += frame.responses.len();
        }
    }
    assert_eq!(answered, 60);
    drop((client, body, slow));
    rig.stop().await;
}

#[tokio::test]
async fn one_key_named_very_often_is_refused_before_it_is_collected() {
    let memory = ResponseMemory::new(16 * MIB);
    let mut rig = Rig::start_with(ExecutorOptions::default(), memory.clone()).await;
    rig.write(1, 10, 20, &[("k", &"v".repeat(MIB))]).await;
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", rig.address)).unwrap();
    let mut client = TikvClient::new(channel.connect().await.unwrap()).max_decoding_message_size(64 * MIB);
    let named = |times| BatchGetRequest {
        context: Some(context(1)),
        keys: vec![key("k"); times],
        version: 30,
        ..Default::default()
    };
    let refused = client.kv_batch_get(named(4_000)).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    assert!(refused.message().contains("request less data at a time"), "{refused:?}");
    let BatchGetResponse { pairs, .. } = client.kv_batch_get(named(3)).await.unwrap().into_inner();
    assert_eq!(pairs.len(), 3, "each is answered, as by TiKV");
    drop(client);
    rig.stop().await;
}

/// What client-go asks for by default: 256 pairs, which it cannot ask for in parts.
#[tokio::test]
async fn a_scan_of_twenty_megabytes_is_served() {
    let rig = Rig::start().await;
    for number in 0..200 {
        rig.put_raw(&format!("key {number:03}"), vec![7; 100 * KIB]).await;
    }
    let mut client = connect(rig.address).await.max_decoding_message_size(64 * MIB);
    let request = nokv_proto::tinykvpb::RawScanRequest { context: Some(context(1)), limit: 256, ..Default::default() };
    assert_eq!(client.raw_scan(request).await.unwrap().into_inner().kvs.len(), 200);
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_frame_of_very_many_requests_ends_its_stream_and_nothing_else() {
    let rig = Rig::start().await;
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", rig.address)).unwrap();
    let mut client = TikvClient::new(channel.connect().await.unwrap());
    let frame = |count: u64| BatchCommandsRequest {
        requests: vec![Request { cmd: Some(Cmd::Empty(BatchCommandsEmptyRequest::default())) }; count as usize],
        request_ids: (0..count).collect(),
        ..Default::default()
    };
    let mut answers = client.batch_commands(tokio_stream::iter([frame(70_000)])).await.unwrap().into_inner();
    let ended = answers.message().await.unwrap_err();
    assert!(ended.code() == Code::ResourceExhausted && ended.message().contains("send several"), "{ended:?}");
    let mut answers = client.batch_commands(tokio_stream::iter([frame(3)])).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap().unwrap().responses.len(), 3);
    let missing = BatchGetRequest { context: Some(context(1)), keys: bytes_of(&["a"]), ..Default::default() };
    assert!(client.kv_batch_get(missing).await.unwrap().into_inner().pairs.is_empty());
    drop((client, answers));
    rig.stop().await;
}
