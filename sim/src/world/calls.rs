//! Calls of generated gRPC clients to the real services of nodes, without HTTP/2 and sockets. A call may be delayed,
//! lost, cancelled or late. It breaks when either process dies, or when pings would go unanswered.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use nokv_client::PlacementLink;
use nokv_server::service::RequestScope;
use nokv_transport::{Carrier, StoreId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;

use super::link::{LATE_MS_MAX, PLACEMENT_CLIENTS, STORE_CLIENTS};
use super::{ClientLink, Node, Slot, World};

/// Faults are this many times rarer than for a client's request: a store needs six calls in a row to register.
const RARER: u64 = 8;
/// Parts of a response that may be under way.
const WINDOW: usize = 8;

/// A part of a response, in the order in which they are sent.
enum Part {
    Head(Response<()>),
    Frame(Result<Frame<Bytes>, Status>),
    End,
}

type Sent = (Instant, Part);

/// The connection of one call.
struct Wire {
    from: Arc<ClientLink>,
    /// The world of the node that is called.
    world: Arc<World>,
    to: StoreId,
    silence_max: Duration,
}

impl World {
    /// The address of a node of this world.
    pub fn address(&self, store: StoreId) -> String {
        format!("{}-{store}:1", if self.options.hosts.is_some() { "placement" } else { "store" })
    }

    /// True if client number `who` is a store, or its oracle's link, and cannot call placement's node `to`.
    pub(super) fn is_cut_from_placement(&self, who: u64, to: StoreId) -> bool {
        let stores = [who.wrapping_sub(STORE_CLIENTS), u64::MAX - who];
        stores.into_iter().any(|store| self.weather.lock().placement_partitions.contains(&(store, to.0)))
    }

    /// The link of client number `who` to the services of this cluster; `None` if it has no placement.
    pub fn placement_link(self: &Arc<Self>, who: u64) -> Option<PlacementLink> {
        self.options.placement.as_ref().and_then(|_| ClientLink::new(self, who).placement_link())
    }
}

impl ClientLink {
    /// This client's link to the services of its cluster; `None` if that has no placement.
    pub fn placement_link(self: &Arc<Self>) -> Option<PlacementLink> {
        let placement = self.world.options.placement.as_ref()?;
        let addresses = placement.all_slots().iter().map(|slot| placement.address(slot.store));
        let link = PlacementLink::new(addresses).with_carrier(self.clone());
        link.is_of_cluster(self.world.cluster_id());
        Some(link)
    }

    fn node_at(&self, address: &str, path: &str) -> Option<(Arc<World>, StoreId)> {
        let (kind, number) = address.trim_end_matches(":1").split_once('-')?;
        let world = match kind {
            "placement" => self.world.options.placement.clone()?,
            // A search for placement's leader asks the stores too.
            "store" if !path.starts_with("/pdpb.PD/") => self.world.clone(),
            _ => return None,
        };
        Some((world, StoreId(number.parse().ok()?)))
    }
}

impl Carrier for ClientLink {
    fn send(
        self: Arc<Self>,
        address: &str,
        silence_max: Duration,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        let node = self.node_at(address, request.uri().path());
        Box::pin(async move {
            self.may_send().await;
            if let Err(denial) = self.admit(request.uri().path()) {
                return denial.into_http();
            }
            let Some((world, to)) = node else { return Status::unavailable("connection refused").into_http() };
            let wire = Arc::new(Wire { from: self, world, to, silence_max });
            wire.call(request).await.unwrap_or_else(Status::into_http)
        })
    }
}

fn broken() -> Status {
    Status::unavailable("the connection broke")
}

impl Wire {
    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let delay = self.delay().await?;
        let (sender, mut parts) = mpsc::channel(WINDOW);
        tokio::spawn(self.clone().deliver(delay, request, sender));
        let Part::Head(head) = self.receive(&mut parts).await? else { return Err(broken()) };
        let frames = stream::try_unfold((self, parts), |(wire, mut parts)| async move {
            match wire.receive(&mut parts).await? {
                Part::Frame(frame) => Ok::<_, Status>(Some((frame?, (wire, parts)))),
                Part::Head(_) | Part::End => Ok(None),
            }
        });
        Ok(head.map(|()| Body::new(StreamBody::new(frames))))
    }

    /// Takes a request to its node, even if nobody waits for it any more.
    async fn deliver(self: Arc<Self>, delay: Duration, request: Request<Body>, sender: mpsc::Sender<Sent>) {
        let is_late = self.chance(self.from.world.weather.lock().late_permille / RARER);
        let late = if is_late { self.from.random.lock().millis(0, LATE_MS_MAX) } else { Duration::ZERO };
        sleep(delay + late).await;
        let Some(node) = self.node() else { return };
        self.world.note(format_args!("client {}: {} at store {}", self.from.client, request.uri().path(), self.to));
        let wire = self.clone();
        let carry = move |(number, frame): (usize, Result<Frame<Bytes>, Status>)| {
            let wire = wire.clone();
            async move {
                // The first one has travelled with the head.
                if number > 0 {
                    sleep(wire.delay().await?).await;
                }
                frame
            }
        };
        let request = request.map(|body| Body::new(StreamBody::new(BodyStream::new(body).enumerate().then(carry))));
        node.spawn(&self.world, serve(node.routes(), request, sender, self.chance(500)));
    }

    async fn receive(&self, parts: &mut mpsc::Receiver<Sent>) -> Result<Part, Status> {
        let (sent, part) = loop {
            match timeout(self.silence_max, parts.recv()).await {
                Ok(part) => break part.ok_or_else(broken)?,
                Err(_) if self.is_cut() || self.node().is_none_or(|it| it.process.is_paused()) => return Err(broken()),
                Err(_) => {}
            }
        };
        let arrives = sent + self.delay().await?;
        if arrives > Instant::now() {
            sleep_until(arrives).await;
        }
        Ok(part)
    }

    /// The delay of one message. A lost one is noticed at once, or by the next ping.
    async fn delay(&self) -> Result<Duration, Status> {
        let faults = self.from.world.weather.lock().client_links;
        if self.is_cut() || self.chance(u64::from(faults.drop_permille) / RARER) {
            sleep(if self.chance(500) { Duration::from_millis(5) } else { self.silence_max / 2 }).await;
            return Err(broken());
        }
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1);
        let delay = self.from.random.lock().micros(micros(faults.delay_min), micros(faults.delay_max));
        Ok(delay + self.from.world.distance_of(self.from.client).delay)
    }

    fn is_cut(&self) -> bool {
        let Self { from, world, to, .. } = self;
        if world.options.hosts.is_none() {
            return from.is_dead() || from.is_cut_from(*to);
        }
        let host = from.client.checked_sub(PLACEMENT_CLIENTS).and_then(|id| world.slot(StoreId(id)));
        from.is_dead()
            || from.world.distance_of(from.client).is_cut
            || from.world.is_cut_from_placement(from.client, *to)
            || host.is_some_and(|host| world.network.is_partitioned(host.store, *to))
    }

    fn node(&self) -> Option<Arc<Node>> {
        self.world.slot(self.to).and_then(Slot::node)
    }

    fn chance(&self, permille: u64) -> bool {
        self.from.random.lock().chance(permille)
    }
}

/// Answers a request. When the caller goes away a stream ends, and so does the handler if the node `notices` in time.
async fn serve(mut routes: Routes, mut request: Request<Body>, sender: mpsc::Sender<Sent>, notices: bool) {
    *request.extensions_mut() = RequestScope::unrestricted().request(()).into_parts().1;
    let Ok(response) = tokio::select! {
        biased;
        response = routes.call(request) => response,
        () = sender.closed(), if notices => return,
    };
    let (head, mut body) = response.into_parts();
    let mut part = Part::Head(Response::from_parts(head, ()));
    loop {
        let is_last = matches!(part, Part::End | Part::Frame(Err(_)));
        if sender.send((Instant::now(), part)).await.is_err() || is_last {
            return;
        }
        part = match select(body.frame(), pin!(sender.closed())).await {
            Either::Left((frame, _)) => frame.map_or(Part::End, Part::Frame),
            Either::Right(_) => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::pdpb::TsoRequest;

    use super::*;
    use crate::random::Random;
    use crate::run::{RunOptions, world_options};
    use crate::scenario::WITH_PLACEMENT;
    use crate::trace::Sink;
    use crate::world::{Loss, WorldOptions};

    #[tokio::test(start_paused = true)]
    async fn a_stream_breaks_when_either_process_dies_or_the_node_is_paused() {
        for fault in ["the caller dies", "the node dies", "the node is paused"] {
            let options = RunOptions { seed: 0, scenario: WITH_PLACEMENT[0], seconds: 0, sink: Sink::Hash };
            let hosts = crate::placement_world::world(&options);
            let options = world_options(&options, &mut Random::new(0, fault));
            let world = World::new(WorldOptions { placement: Some(hosts.clone()), ..options });
            hosts.start_all();
            sleep(Duration::from_secs(10)).await;
            let caller = ClientLink::new(&world, 1);
            let mut client = caller.placement_link().unwrap().leader().await.unwrap().client();
            let requests = stream::iter([TsoRequest { count: 1, ..TsoRequest::default() }]).chain(stream::pending());
            let mut responses = client.tso(requests).await.unwrap().into_inner();
            assert!(responses.message().await.unwrap().is_some());
            assert!(timeout(Duration::from_secs(10), responses.message()).await.is_err(), "an idle stream stays open");
            match fault {
                "the caller dies" => caller.die(),
                "the node dies" => hosts.nodes().iter().for_each(|node| hosts.kill(node.store, Loss::Nothing, None)),
                _ => hosts.nodes().iter().for_each(|node| node.process.pause()),
            }
            let ended = timeout(Duration::from_secs(10), responses.message()).await.expect(fault);
            assert_eq!(ended.unwrap_err().code(), tonic::Code::Unavailable, "{fault}");
            hosts.end();
        }
    }
}
