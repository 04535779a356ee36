//! A TCP proxy on loopback in front of one node. Cutting it ends the connections to the node, and leaves those that the
//! node has opened.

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
    is_dropped: bool,
    connections: Vec<TcpStream>,
}

impl Proxy {
    /// A proxy that closes each connection until it has a target.
    pub fn new() -> Proxy {
        let listener = TcpListener::bind(reserved_address()).unwrap();
        let proxy = Proxy { address: listener.local_addr().unwrap().to_string(), state: Arc::default() };
        let state = proxy.state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().filter_map(Result::ok) {
                let mut state = state.lock().unwrap();
                if state.is_dropped {
                    return;
                }
                let target = state.target.as_ref().filter(|_| !state.is_cut);
                let Some(node) = target.and_then(|target| TcpStream::connect(target).ok()) else { continue };
                copy(&client, &node);
                copy(&node, &client);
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
        state.is_cut = is_cut;
        if is_cut {
            state.connections.drain(..).for_each(|connection| drop(connection.shutdown(Shutdown::Both)));
        }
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
fn copy(from: &TcpStream, to: &TcpStream) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    let _ = to.set_nodelay(true);
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    });
}
