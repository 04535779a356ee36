//! One request over HTTP/1.1 on a connection of its own.
//! Bodies are bytes, not text.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use super::PATIENCE;

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

/// One GET: the status and the body.
#[track_caller]
pub fn get(address: &str, path: &str) -> (u16, String) {
    let answer = request(address, "GET", path, &[], "");
    (answer.status, answer.text())
}

#[track_caller]
pub fn request(address: &str, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Answer {
    try_request(address, method, path, headers, body.as_ref()).unwrap()
}

/// As [`request`], where the connection may break.
pub fn try_request(address: &str, method: &str, path: &str, headers: &[&str], body: &[u8]) -> io::Result<Answer> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let host = if headers.iter().any(|header| header.starts_with("Host:")) { "" } else { "Host: localhost\r\n" };
    let mut request = format!("{method} {path} HTTP/1.1\r\n{host}Connection: close\r\n");
    headers.iter().for_each(|header| request += &format!("{header}\r\n"));
    request += &format!("Content-Length: {}\r\n\r\n", body.len());
    stream.write_all(request.as_bytes())?;
    // A server that refuses a body may not read it to its end.
    let _ = stream.write_all(body);
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let head = String::from_utf8(answer[..end].to_vec()).unwrap();
    Ok(Answer { status: head[9..12].parse().unwrap(), body: answer.split_off(end + 4), head })
}

impl Answer {
    /// A header's value; empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(known, _)| known.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    /// The body of an answer that came in pieces.
    pub fn chunks(&self) -> Vec<u8> {
        assert_eq!(self.header("transfer-encoding"), "chunked", "{}", self.head);
        let (mut rest, mut whole) = (&self.body[..], Vec::new());
        loop {
            let end = rest.windows(2).position(|two| two == b"\r\n").expect("the length of a piece");
            let length = usize::from_str_radix(std::str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
            if length == 0 {
                return whole;
            }
            whole.extend(&rest[end + 2..end + 2 + length]);
            rest = &rest[end + 4 + length..];
        }
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn text(&self) -> String {
        let is_chunked = self.header("transfer-encoding") == "chunked";
        String::from_utf8(if is_chunked { self.chunks() } else { self.body.clone() }).unwrap()
    }
}
