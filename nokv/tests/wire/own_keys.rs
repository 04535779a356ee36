//! The keys of spaces do not exist for the clients of TiKV and TinyKV, however their ranges and the regions lie.
//! The tests pose as such a client by its user agent.

use bytes::Bytes;
use nokv_client::ScanRange;
use nokv_proto::kvrpcpb::{
    Context, DeleteRangeRequest, Mutation, PrewriteRequest, ScanRequest, UnsafeDestroyRangeRequest,
};
use nokv_proto::pb::{self, pd_client::PdClient};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use crate::harness::{Node, until_async};

const PLAIN: [&[u8]; 5] = [b"apple", b"\xffNJ", b"\xffNK\x06", b"\xffNK\x9a random", b"\xff\xff"];
const BOUNDS: [&[u8]; 7] = [b"", b"b", b"\xffNK", b"\xffNK\x01", b"\xffNK\x06", b"\xffNK\x07", b"\xffNL"];

/// A program that uses client-go, on a node that has a space.
struct Program {
    node: Node,
    channel: Channel,
}

impl Program {
    async fn start(dir: &TempDir) -> Self {
        let node = Node::start(dir.path(), &["--status-addr", "off", "--region-min-mib", "0"]);
        node.does(&["space", "create", "carts"]);
        node.does(&["put", "--space", "carts", "ann", "3"]);
        let endpoint = Channel::from_shared(format!("http://{}", node.address)).unwrap();
        let channel = endpoint.user_agent("grpc-go/1.63.2").unwrap().connect().await.unwrap();
        Self { node, channel }
    }

    async fn fill(&self) {
        let writer = self.node.client();
        for key in PLAIN {
            writer.put(key, "plain").await.unwrap();
        }
    }

    /// Every key, as NoKV's own client sees them.
    async fn stored(&self) -> Vec<Bytes> {
        self.node.client().scan(ScanRange::all(), 100).await.unwrap().into_iter().map(|(key, _)| key).collect()
    }

    /// Splits the region of `key` there, and waits until placement knows.
    async fn split(&self, key: &'static [u8]) {
        let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        let region = self.region_of(key).await.id.to_string();
        self.node.does(&["region", "split", &region, &format!("hex:{hex}")]);
        until_async("placement knows the split", async || {
            (self.region_of(key).await.start_key == key).then_some(()).ok_or("not yet")
        })
        .await;
    }

    async fn region_of(&self, key: &[u8]) -> pb::RegionMeta {
        until_async("placement knows the region", async || {
            let request = pb::GetRegionByKeyRequest { key: Bytes::copy_from_slice(key) };
            let found = PdClient::new(self.channel.clone()).get_region_by_key(request).await.unwrap();
            found.into_inner().region.ok_or("no region")
        })
        .await
    }

    /// A range cut at the bounds of regions.
    async fn parts(&self, start: &'static [u8], end: &'static [u8]) -> Vec<(Option<Context>, Bytes, Bytes)> {
        let (mut start, mut parts) = (Bytes::from(start), Vec::new());
        loop {
            let region = self.region_of(&start).await;
            let context = Some(Context { region_id: region.id, ..Context::default() });
            if region.end_key.is_empty() || (!end.is_empty() && region.end_key >= end) {
                parts.push((context, start, end.into()));
                return parts;
            }
            parts.push((context, std::mem::replace(&mut start, region.end_key.clone()), region.end_key));
        }
    }

    async fn scan(&self, start: &'static [u8], end: &'static [u8], limit: usize, reverse: bool) -> Vec<Bytes> {
        let (mut parts, mut found) = (self.parts(start, end).await, Vec::new());
        if reverse {
            parts.reverse();
        }
        for (context, lower, upper) in parts {
            let (start_key, end_key) = if reverse { (upper, lower) } else { (lower, upper) };
            let (limit, version) = (u32::try_from(limit - found.len()).unwrap(), u64::MAX);
            let request = ScanRequest { context, start_key, end_key, limit, version, reverse, ..Default::default() };
            let pairs = until_async("the region has a leader", async || {
                let page = self.store().kv_scan(request.clone()).await.unwrap().into_inner();
                page.region_error.map_or(Ok(page.pairs), |error| Err(error.message))
            });
            found.extend(pairs.await.into_iter().map(|pair| pair.key));
        }
        found
    }

    fn store(&self) -> TikvClient<Channel> {
        TikvClient::new(self.channel.clone())
    }
}

fn ranges() -> impl Iterator<Item = (&'static [u8], &'static [u8])> {
    let all = BOUNDS.into_iter().flat_map(|start| BOUNDS.map(|end| (start, end)));
    all.filter(|(start, end)| end.is_empty() || start < end)
}

fn plain_keys(start: &[u8], end: &[u8]) -> Vec<&'static [u8]> {
    PLAIN.into_iter().filter(|key| *key >= start && (end.is_empty() || *key < end)).collect()
}

#[tokio::test]
async fn scans_pass_over_them() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    program.fill().await;
    assert!(program.stored().await.len() > PLAIN.len());
    for split in [None, Some(&b"\xffNK\x02"[..]), Some(b"\xffNK\x00\x01")] {
        if let Some(key) = split {
            program.split(key).await;
        }
        for ((start, end), reverse) in ranges().flat_map(|range| [(range, false), (range, true)]) {
            let mut expected = plain_keys(start, end);
            if reverse {
                expected.reverse();
            }
            for limit in [9, 3, 2] {
                expected.truncate(limit);
                let found = program.scan(start, end, limit, reverse).await;
                assert_eq!(found, expected, "{start:x?}..{end:x?}, reverse: {reverse}, split: {split:x?}");
            }
        }
    }
}

/// client-rust with the tonic of NoKV's releases 0.1 to 0.3.
#[tokio::test]
async fn a_client_that_resembles_an_old_release_sees_them_only_until_the_guess_is_turned_off() {
    for (flags, sees_them) in [(&[][..], true), (&["--no-old-clients"], false)] {
        let dir = TempDir::new().unwrap();
        let node = Node::start(dir.path(), &[&["--status-addr", "off"], flags].concat());
        node.does(&["space", "create", "carts"]);
        let channel = Channel::from_shared(format!("http://{}", node.address)).unwrap().connect().await.unwrap();
        let program = Program { node, channel };
        assert_eq!(program.scan(b"", b"", 9, false).await.is_empty(), !sees_them, "{flags:?}");
        assert!(!program.stored().await.is_empty(), "NoKV's client declares itself");
    }
}

#[tokio::test]
async fn range_deletions_leave_them() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    program.split(b"\xffNK\x01").await;
    for ((start, end), destroys) in ranges().flat_map(|range| [(range, false), (range, true)]) {
        program.fill().await;
        let mut expected = program.stored().await;
        expected.retain(|key| !plain_keys(start, end).contains(&&key[..]));
        if destroys {
            let request = UnsafeDestroyRangeRequest { start_key: start.into(), end_key: end.into(), context: None };
            assert_eq!(program.store().unsafe_destroy_range(request).await.unwrap().into_inner(), Default::default());
        } else {
            for (context, start_key, end_key) in program.parts(start, end).await {
                let request = DeleteRangeRequest { context, start_key, end_key, ..Default::default() };
                assert_eq!(program.store().kv_delete_range(request).await.unwrap().into_inner(), Default::default());
            }
        }
        assert_eq!(program.stored().await, expected, "{start:x?}..{end:x?}, destroys: {destroys}");
    }
}

#[tokio::test]
async fn writes_to_them_are_refused() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    let prewrite = async |key: Bytes| {
        let context = Some(Context { region_id: program.region_of(&key).await.id, ..Context::default() });
        let mutations = vec![Mutation { key: key.clone(), value: "v".into(), ..Default::default() }];
        let start_version = program.node.client().timestamp().await.unwrap().0;
        let request = PrewriteRequest { context, mutations, primary_lock: key, start_version, ..Default::default() };
        program.store().kv_prewrite(request).await.map(tonic::Response::into_inner)
    };
    let own = program.stored().await;
    assert!(!own.is_empty());
    for key in own {
        let refusal = prewrite(key).await.unwrap_err();
        assert_eq!(refusal.code(), Code::InvalidArgument);
        assert!(refusal.message().contains("reserved; use another key"), "{refusal}");
    }
    for key in PLAIN {
        assert_eq!(prewrite(key.into()).await.unwrap(), Default::default());
    }
}
