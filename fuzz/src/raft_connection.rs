//! A connection that carries Raft messages: its preface, its hello and its frames.
//! The input goes through a socket on loopback to the receiving side of a store's network, all in the caller's thread.

use std::cell::RefCell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use nokv_proto::nokvpb::Hello;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_proto::tikvpb::BatchRaftMessage;
use nokv_transport::grpc::{Arrivals, GrpcNetwork, GrpcOptions, sort};
use nokv_transport::{AddressBook, Inbox, Poller as _, SnapshotSink, StoreId};
use prost::Message;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::server::TcpIncoming;

const STORE: StoreId = StoreId(1);
/// A frame's buffer is reserved from its length, so the limit is low enough to tell that from a leak.
const FRAME_BYTES_MAX: usize = 64 << 10;
/// Only a receiver that hangs takes this long.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// tokio catches the panics of its tasks.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RECEIVER: RefCell<Receiver> = RefCell::new(Receiver::start().expect("a socket on loopback"));
}

/// The bytes of a connection behind the zero that marks it as Raft's. The receiver closes it after the last of them.
pub fn connection(input: &[u8]) {
    deliver(input);
}

/// Examples of [`connection`]: with a hello and, as from release 0.1, without one.
pub fn examples() -> Vec<Vec<u8>> {
    fn frame(message: &impl Message) -> Vec<u8> {
        [&(message.encoded_len() as u32).to_be_bytes()[..], &message.encode_to_vec()].concat()
    }
    let envelopes = crate::wire::envelope_examples();
    let msgs: Vec<_> = envelopes.iter().filter_map(|bytes| RaftMessage::decode(&bytes[..]).ok()).take(2).collect();
    let batch = frame(&BatchRaftMessage { msgs, ..BatchRaftMessage::default() });
    let hello = frame(&Hello { store_id: 2, to_store_id: STORE.0, process_id: 9, ..Hello::default() });
    let examples =
        vec![[&b"NoKV\0r2"[..], &hello, &batch, &batch].concat(), [&b"NoKV\0r1"[..], &batch, &batch].concat()];
    assert!(examples.iter().all(|example| deliver(example) == 4), "the examples are valid");
    examples
}

/// Returns the number of messages that reached the store.
fn deliver(input: &[u8]) -> usize {
    let delivered = RECEIVER.with_borrow_mut(|receiver| receiver.receive(input)).expect("a connection on loopback");
    assert!(!HAS_PANICKED.load(Ordering::Relaxed), "a task panicked: {}", input.escape_ascii());
    delivered
}

struct Receiver {
    address: SocketAddr,
    arrivals: Arrivals,
    inbox: Arc<Counter>,
    runtime: Runtime,
}

impl Receiver {
    fn start() -> io::Result<Self> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let earlier = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                HAS_PANICKED.store(true, Ordering::Relaxed);
                earlier(panic);
            }));
        });
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (message_bytes_max, batch_bytes_max) = (FRAME_BYTES_MAX, FRAME_BYTES_MAX);
        let options = GrpcOptions { message_bytes_max, batch_bytes_max, ..GrpcOptions::default() };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let network = GrpcNetwork::start(STORE, AddressBook::new(), options, runtime.handle().clone(), &logger);
        let inbox = Arc::new(Counter::default());
        let (service, arrivals) = network.attach(inbox.clone())?;
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;
        runtime.spawn(async move {
            // It accepts connections as long as this exists.
            let _others = sort(TcpIncoming::from(listener), service);
            std::future::pending::<()>().await;
        });
        Ok(Self { address, arrivals, inbox, runtime })
    }

    fn receive(&mut self, input: &[u8]) -> io::Result<usize> {
        self.runtime.block_on(async {
            let (mut stream, began) = (TcpStream::connect(self.address).await?, Instant::now());
            // The receiver may close the connection at any byte.
            let _ = stream.write_all(&[&[0], input].concat()).await;
            let _ = stream.shutdown().await;
            loop {
                match stream.try_read(&mut [0; 1_024]) {
                    Ok(1..) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Ok(0) | Err(_) => return Ok(self.inbox.0.swap(0, Ordering::Relaxed)),
                }
                assert!(began.elapsed() < GIVE_UP_AFTER, "the connection stays open: {}", input.escape_ascii());
                std::thread::yield_now();
                tokio::task::yield_now().await;
                self.arrivals.sleep(Duration::ZERO);
                self.arrivals.take_in();
            }
        })
    }
}

/// Counts the messages of a store.
#[derive(Debug, Default)]
struct Counter(AtomicUsize);

impl Inbox for Counter {
    fn raft_message(&self, message: RaftMessage) {
        assert_eq!(message.to_peer.map(|peer| peer.store_id), Some(STORE.0));
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn unreachable(&self, _: StoreId) {}

    fn snapshot(&self, _: RaftMessage) -> Result<Box<dyn SnapshotSink>, String> {
        Err("snapshots have their own target".to_owned())
    }
}
