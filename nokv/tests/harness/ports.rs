//! Addresses that belong to one test before its server starts and after it is killed.
//!
//! A reservation is a socket with `SO_REUSEADDR` that is bound and never listens. Linux gives its port neither to a
//! bind to port 0 nor to an outgoing connection, but lets a server that names the port listen there. Without a server,
//! connections are refused. Other systems would refuse the server too, so there the port is released at once.

use std::cell::RefCell;
use std::collections::VecDeque;

use tokio::net::TcpSocket;

/// For a listener that nobody dials before its start or after its end.
pub const ANY_PORT: &str = "127.0.0.1:0";
/// More than a test needs at once. It bounds the open files if all tests run on one thread.
const RESERVED_MAX: usize = if cfg!(target_os = "linux") { 128 } else { 0 };

thread_local! {
    static RESERVED: RefCell<VecDeque<TcpSocket>> = const { RefCell::new(VecDeque::new()) };
}

/// A loopback address that is reserved until the calling thread ends.
pub fn reserved_address() -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(ANY_PORT.parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    RESERVED.with_borrow_mut(|reserved| {
        reserved.push_front(socket);
        reserved.truncate(RESERVED_MAX);
    });
    address
}

pub fn reserved_addresses<const COUNT: usize>() -> [String; COUNT] {
    std::array::from_fn(|_| reserved_address())
}
