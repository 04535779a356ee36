//! A TCP proxy on loopback in front of one node. Cutting it ends the connections to the node, and leaves those that the
//! node has opened.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use crate::harness::reserved_address;

pub struct Proxy {
    /// Where it listens.
    pub address: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    target: Option<String>,
    is_cut: bool,
    /// It is cut when clients have sent each of these, the last first.
    triggers: Vec<&'static [u8]>,
    is_dropped: bool,
    connections: Vec<TcpStream>,
}

impl State {
    fn cut(&mut self) {
        self.is_cut = true;
        self.connections.drain(..).for_each(|connection| drop(connection.shutdown(Shutdown::Both)));
    }

    fn lets_pass(&mut self, sent: &[u8]) -> bool {
        let is_hit = self.triggers.pop_if(|it| sent.windows(it.len()).any(|part| part == *it)).is_some()
            && self.triggers.is_empty();
        if is_hit {
            self.cut();
        }
        !is_hit
    }
}

impl Proxy {
    /// A proxy that closes each connection until it has a target.
    pub fn new() -> Proxy {
        let listener = TcpListener::bind(reserved_address()).unwrap();
        let proxy = Proxy { address: listener.local_addr().unwrap().to_string(), state: Arc::default() };
        let shared = proxy.state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().filter_map(Result::ok) {
                let (mut state, watching) = (shared.lock().unwrap(), shared.clone());
                if state.is_dropped {
                    return;
                }
                let target = state.target.as_ref().filter(|_| !state.is_cut);
                let Some(node) = target.and_then(|target| TcpStream::connect(target).ok()) else { continue };
                copy(&client, &node, move |sent| watching.lock().unwrap().lets_pass(sent));
                copy(&node, &client, |_| true);
                state.connections.retain(|connection| connection.peer_addr().is_ok());
                state.connections.push(client);
            }
        });
        proxy
    }

    pub fn forward_to(&self, target: &str) {
        self.state.lock().unwrap().target = Some(target.to_owned());
    }

    /// Closes new connections from now on, and leaves those that are open.
    pub fn forget_target(&self) {
        self.state.lock().unwrap().target = None;
    }

    pub fn set_cut(&self, is_cut: bool) {
        let mut state = self.state.lock().unwrap();
        if is_cut { state.cut() } else { state.is_cut = false }
    }

    /// Forwards until a client sends `trigger`, and is cut from then on. The client cannot tell whether that request
    /// has arrived.
    pub fn cut_at(&self, trigger: &'static [u8]) {
        let mut state = self.state.lock().unwrap();
        (state.is_cut, state.triggers) = (false, vec![trigger]);
    }

    /// Forwards the gRPC request that has `trigger`, and is cut by the next one.
    pub fn cut_after(&self, trigger: &'static [u8]) {
        // The type and flags of an HTTP/2 HEADERS frame, and the start of its stream id.
        const HEADERS: &[u8] = &[1, 4, 0, 0, 0];
        let mut state = self.state.lock().unwrap();
        (state.is_cut, state.triggers) = (false, vec![HEADERS, trigger]);
    }

    pub fn is_cut(&self) -> bool {
        self.state.lock().unwrap().is_cut
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.lock().unwrap().is_dropped = true;
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(&self.address);
    }
}

/// Copies in one direction until it ends, then closes both connections.
fn copy(from: &TcpStream, to: &TcpStream, lets_pass: impl Fn(&[u8]) -> bool + Send + 'static) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    let _ = to.set_nodelay(true);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        loop {
            match from.read(&mut buffer) {
                Ok(length @ 1..) if lets_pass(&buffer[..length]) && to.write_all(&buffer[..length]).is_ok() => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => break,
            }
        }
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    });
}
