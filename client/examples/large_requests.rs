//! Requests that would take gigabytes, or whose responses would, without limits: `scripts/scenarios/large_requests.sh`
//! sends them to a node and watches its memory. Each must be served or refused with a reason, and all others served.
//!
//! ```text
//! large_requests ADDRESS CASE     repeated-key | slow-calls | slow-streams | locks | many-requests | many-ranges
//! ```

use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use nokv_proto::kvrpcpb::*;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{BatchScanRegionsRequest, GetRegionRequest, KeyRange, SplitRegionsRequest, TsoRequest};
use nokv_proto::tikvpb::BatchCommandsRequest;
use nokv_proto::tikvpb::batch_commands_request::{Request, request::Cmd};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use prost::Message;
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http;
use tonic::transport::Channel;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const MIB: usize = 1 << 20;
/// Maximum size of a response that clients decode here.
const ANSWER_BYTES_MAX: usize = 256 * MIB;

#[tokio::main]
async fn main() -> Fallible<()> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().ok_or("usage: large_requests ADDRESS CASE")?;
    let case = arguments
        .next()
        .ok_or("missing case: repeated-key, slow-calls, slow-streams, locks, many-requests or many-ranges")?;
    let channel = Channel::from_shared(format!("http://{address}"))?.connect().await?;
    let pd = PdClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
    let tikv = TikvClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let mut node = Node { address, pd, tikv };
    // A new node has to find that it leads.
    let mut tries = 0;
    while let Err(error) = node.raw_put("before", 1).await {
        tries += 1;
        if tries == 100 {
            return Err(error);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let began = Instant::now();
    let outcome = match case.as_str() {
        "repeated-key" => node.repeated_key().await?,
        "slow-calls" => node.slow(false).await?,
        "slow-streams" => node.slow(true).await?,
        "locks" => node.locks().await?,
        "many-requests" => node.many_requests().await?,
        "many-ranges" => node.many_ranges().await?,
        other => return Err(format!("unknown case {other}").into()),
    };
    println!("{case}: {outcome} ({:.1} s)", began.elapsed().as_secs_f64());
    node.raw_put("after", 1).await
}

struct Node {
    address: String,
    pd: PdClient<Channel>,
    tikv: TikvClient<Channel>,
}

/// A transactional key as regions are bounded.
fn encoded(key: &str) -> Bytes {
    nokv_percolator::Key::encode(key.as_bytes()).into_encoded()
}

/// Outcome of a call, in a few words.
fn outcome<T>(answer: Result<tonic::Response<T>, Status>, describe: impl FnOnce(T) -> String) -> String {
    match answer {
        Ok(answer) => format!("served, {}", describe(answer.into_inner())),
        Err(status) => format!("refused, {:?}: {}", status.code(), status.message()),
    }
}

impl Node {
    /// Context of the region that holds a key, encoded as region bounds are.
    async fn context(&mut self, region_key: Bytes) -> Fallible<Option<Context>> {
        let found = self.pd.get_region(GetRegionRequest { region_key, ..Default::default() }).await?.into_inner();
        let region = found.region.ok_or("placement returned no region")?;
        let (region_id, region_epoch) = (region.id, region.region_epoch);
        Ok(Some(Context { region_id, region_epoch, peer: found.leader, ..Default::default() }))
    }

    async fn now(&mut self) -> Fallible<u64> {
        let request = TsoRequest { count: 1, ..Default::default() };
        let answer = self.pd.tso(tokio_stream::iter([request])).await?.into_inner().message().await?;
        let now = answer.and_then(|answer| answer.timestamp).ok_or("placement returned no timestamp")?;
        Ok(u64::try_from(now.physical << 18 | now.logical)?)
    }

    async fn raw_put(&mut self, name: &str, bytes: usize) -> Fallible<()> {
        let key = Bytes::copy_from_slice(name.as_bytes());
        let context = self.context(key.clone()).await?;
        let request = RawPutRequest { context, key, value: vec![7; bytes].into(), ..Default::default() };
        let answer = self.tikv.raw_put(request).await?.into_inner();
        if answer == RawPutResponse::default() { Ok(()) } else { Err(format!("{answer:?}").into()) }
    }

    /// Locks keys, and returns the transaction.
    async fn lock(&mut self, keys: Vec<Bytes>, value: usize, primary: Bytes, others: Vec<Bytes>) -> Fallible<u64> {
        let mutation = |key| Mutation { op: Op::Put.into(), key, value: vec![7; value].into(), ..Default::default() };
        let start_version = self.now().await?;
        let request = PrewriteRequest {
            context: self.context(encoded("locked")).await?,
            mutations: keys.into_iter().map(mutation).collect(),
            primary_lock: primary,
            start_version,
            lock_ttl: 3_600_000,
            use_async_commit: !others.is_empty(),
            secondaries: others,
            ..Default::default()
        };
        let answer = self.tikv.kv_prewrite(request).await?.into_inner();
        let is_done = answer.errors.is_empty() && answer.region_error.is_none();
        if is_done { Ok(start_version) } else { Err(format!("{answer:?}").into()) }
    }

    async fn batch_get(&mut self, name: &'static str, times: usize) -> Fallible<String> {
        let (context, version) = (self.context(encoded(name)).await?, self.now().await?);
        let keys = vec![Bytes::from_static(name.as_bytes()); times];
        let answer = self.tikv.kv_batch_get(BatchGetRequest { context, keys, version, ..Default::default() }).await;
        Ok(outcome(answer, |answer| format!("{} pairs", answer.pairs.len())))
    }

    /// A batch get of 12 KB that names one key of 1 MiB 4,000 times.
    async fn repeated_key(&mut self) -> Fallible<String> {
        let key = Bytes::from_static(b"large");
        let start_version = self.lock(vec![key.clone()], MIB, key.clone(), Vec::new()).await?;
        let (context, commit_version) = (self.context(encoded("large")).await?, self.now().await?);
        let commit = CommitRequest { context, start_version, keys: vec![key], commit_version, ..Default::default() };
        self.tikv.kv_commit(commit).await?;
        self.batch_get("large", 4_000).await
    }

    /// Four connections that ask for 400 answers of 14 MiB each, and take none of them.
    async fn slow(&mut self, by_streams: bool) -> Fallible<String> {
        for number in 0..14 {
            self.raw_put(&format!("scanned {number:02}"), MIB).await?;
        }
        let context = self.context("scanned".into()).await?;
        let scan = RawScanRequest { context, start_key: "scanned".into(), limit: 14, ..Default::default() };
        let mut slow = Vec::new();
        for _ in 0..4 {
            let mut client = SlowClient::connect(&self.address).await?;
            if by_streams {
                let requests = vec![Request { cmd: Some(Cmd::RawScan(scan.clone())) }; 400];
                let frame = BatchCommandsRequest { requests, request_ids: (0..400).collect(), ..Default::default() };
                client.ask("BatchCommands", frame.encode_to_vec()).await?;
            } else {
                for _ in 0..400 {
                    client.ask("RawScan", scan.encode_to_vec()).await?;
                }
            }
            slow.push(client);
        }
        // Others go on, with small requests and with large ones.
        let (began, mut longest, mut scans) = (Instant::now(), Duration::ZERO, 0);
        while began.elapsed() < Duration::from_secs(20) {
            let asked = Instant::now();
            self.raw_put("beside", 100).await?;
            longest = longest.max(asked.elapsed());
            let answer = self.tikv.raw_scan(scan.clone()).await?.into_inner();
            scans += u32::from(answer.kvs.len() == 14);
        }
        drop(slow);
        Ok(format!("other clients completed {scans} large scans meanwhile, and small requests within {longest:?}"))
    }

    /// A lock that names 300,000 keys, asked for 4,000 times; 2,000 locks with a primary of 60 KiB.
    async fn locks(&mut self) -> Fallible<String> {
        let primary = Bytes::from_static(b"locked");
        let secondaries = (0..300_000).map(|number| format!("key {number:06}").into()).collect();
        self.lock(vec![primary.clone()], 1, primary, secondaries).await?;
        let many = self.batch_get("locked", 4_000).await?;
        for part in 0..20 {
            let keys = (0..100).map(|number| format!("locked {part:02} {number:02}").into()).collect();
            self.lock(keys, 1, vec![b'p'; 60 << 10].into(), Vec::new()).await?;
        }
        let (context, version) = (self.context(encoded("locked")).await?, self.now().await?);
        let start_key = "locked ".into();
        let request =
            ScanRequest { context: context.clone(), start_key, limit: u32::MAX, version, ..Default::default() };
        let scan = outcome(self.tikv.kv_scan(request).await, |answer| format!("{} pairs", answer.pairs.len()));
        let request = ScanLockRequest { context, max_version: version, ..Default::default() };
        let locks = outcome(self.tikv.kv_scan_lock(request).await, |answer| format!("{} locks", answer.locks.len()));
        Ok(format!("batch get {many}; scan {scan}; locks {locks}"))
    }

    /// A frame of 7 MB with 2.4 million empty requests.
    async fn many_requests(&mut self) -> Fallible<String> {
        const COUNT: usize = 2_400_000;
        let mut frame = [0x0a, 0].repeat(COUNT);
        frame.push(0x12);
        prost::encoding::encode_varint(COUNT as u64, &mut frame);
        frame.resize(frame.len() + COUNT, 1);
        let mut client = SlowClient::connect(&self.address).await?;
        client.ask("BatchCommands", frame).await?;
        let answer = client.answers.remove(0).await?;
        let mut body = answer.into_body();
        while let Some(data) = body.data().await {
            body.flow_control().release_capacity(data?.len())?;
        }
        let trailers = body.trailers().await?.unwrap_or_default();
        Ok(format!("refused, {:?}", trailers.get("grpc-message")))
    }

    /// 100,000 times the whole range of 2,000 regions with long bounds.
    async fn many_ranges(&mut self) -> Fallible<String> {
        let long = |number: usize| encoded(&format!("{number:04}{}", "x".repeat(500)));
        for part in 0..20 {
            let split_keys = (0..100).map(|number| long(part * 100 + number)).collect();
            self.pd.split_regions(SplitRegionsRequest { split_keys, ..Default::default() }).await?;
        }
        let ranges = vec![KeyRange::default(); 100_000];
        let answer = self.pd.batch_scan_regions(BatchScanRegionsRequest { ranges, ..Default::default() }).await;
        Ok(outcome(answer, |answer| format!("{} regions", answer.regions.len())))
    }
}

/// A client that reads nothing unless it is asked to: HTTP/2's first window is all that it lets a server send.
struct SlowClient {
    sender: SendRequest<Bytes>,
    answers: Vec<ResponseFuture>,
}

impl SlowClient {
    async fn connect(address: &str) -> Fallible<SlowClient> {
        let (sender, connection) = h2::client::handshake(TcpStream::connect(address).await?).await?;
        tokio::spawn(connection);
        Ok(SlowClient { sender, answers: Vec::new() })
    }

    async fn ask(&mut self, call: &str, message: Vec<u8>) -> Fallible<()> {
        let mut sender = self.sender.clone().ready().await?;
        let uri = format!("http://node/tikvpb.Tikv/{call}");
        let head = http::Request::post(uri).header("content-type", "application/grpc").header("te", "trailers");
        let (answer, mut body) = sender.send_request(head.body(())?, false)?;
        let mut bytes = BytesMut::with_capacity(5 + message.len());
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(message.len())?);
        bytes.put_slice(&message);
        body.send_data(bytes.freeze(), true)?;
        self.answers.push(answer);
        Ok(())
    }
}
