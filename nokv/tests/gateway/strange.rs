//! Keys and values that programs rarely have, through every protocol: what one has written the others read, byte by
//! byte, and what one refuses the others refuse as well.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use bytes::Bytes;
use nokv_proto::gateway::kv_client::KvClient;
use nokv_proto::gateway::{GetKeyRequest, PutKeyRequest};
use serde_json::json;
use tonic::Code;

use super::served::Served;
use crate::harness::Gateway;

const VALUE_BYTES_MAX: usize = 4 << 20;

/// All but letters percent-encoded, as a careful program does.
fn path(key: &[u8]) -> String {
    key.iter().fold("/kv/".to_owned(), |mut path, byte| {
        match byte {
            b'a'..=b'z' => path.push(char::from(*byte)),
            _ => write!(path, "%{byte:02X}").unwrap(),
        }
        path
    })
}

/// The reply to one request of the Redis protocol: a string without its length, or the line.
fn redis(address: &str, words: &[&[u8]]) -> Vec<u8> {
    let mut stream = BufReader::new(TcpStream::connect(address).unwrap());
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        request.extend(format!("${}\r\n", word.len()).bytes().chain(word.iter().copied()).chain(*b"\r\n"));
    }
    // Who refuses a long string may not read it to its end.
    let _ = stream.get_mut().write_all(&request);
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    let Some(length) = line.strip_prefix('$').and_then(|length| length.trim_end().parse().ok()) else {
        return line.trim_end().into();
    };
    let mut value = vec![0; length];
    stream.read_exact(&mut value).unwrap();
    value
}

#[tokio::test(flavor = "multi_thread")]
async fn every_protocol_keeps_every_byte() {
    let served = Served::start(1);
    let gateway = Gateway::with(&served.node.address, &["--redis", "127.0.0.1:0"]);
    let redis_address = gateway.redis.clone();
    let grpc = KvClient::connect(format!("http://{}", gateway.address)).await.unwrap();
    // By default clients take no message as large as the largest value.
    let mut grpc = grpc.max_decoding_message_size(VALUE_BYTES_MAX + 1_024);
    let binary: Vec<u8> = (0..=u8::MAX).collect();
    let long = vec![b'k'; 60_000];
    let pairs: [(&[u8], Vec<u8>); 10] = [
        (b"empty", vec![]),
        (&binary, binary.clone()),
        (b"\0", vec![0]),
        (b"..", b"a path's own word".to_vec()),
        (b"/a//b/", b"slashes".to_vec()),
        ("schlüssel 🔑".as_bytes(), "wert\r\n".into()),
        (b"a b+c%20?d#e", b"*3\r\n$3\r\nSET".to_vec()),
        (b"\xff\xff", b"behind all".to_vec()),
        (b"<script>", b"<script>alert(1)</script>".to_vec()),
        (&long, vec![b'v'; VALUE_BYTES_MAX]),
    ];
    for (key, value) in &pairs {
        let (name, key_bytes) = (key.escape_ascii().to_string(), Bytes::copy_from_slice(key));
        assert_eq!(gateway.ask("PUT", &path(key), &[], value).status, 204, "{name:.40}");
        let found = grpc.get_key(GetKeyRequest { key: key_bytes.clone(), ..Default::default() }).await.unwrap();
        assert!(found.get_ref().found && found.get_ref().value == value, "{name:.40}");
        let turned: Bytes = value.iter().rev().copied().collect();
        let put = PutKeyRequest { key: key_bytes, value: turned.clone(), ..Default::default() };
        grpc.put_key(put).await.unwrap();
        assert!(gateway.ask("GET", &path(key), &[], "").body == turned, "{name:.40}");
        // Values of the Redis protocol have a few bytes of their own.
        let value = &value[..value.len().min(VALUE_BYTES_MAX - 1_024)];
        assert_eq!(redis(&redis_address, &[b"SET", key, value]), b"+OK", "{name:.40}");
        assert!(redis(&redis_address, &[b"GET", key]) == value, "{name:.40}");
    }

    let (too_long, too_large) = (vec![b'k'; 70_000], vec![b'v'; VALUE_BYTES_MAX + 1]);
    for (key, value) in [(&too_long[..], &b"1"[..]), (b"a", &too_large)] {
        // No path has so many characters.
        let pair = json!({"key": str::from_utf8(key).unwrap(), "value": str::from_utf8(value).unwrap()});
        let body = json!({"then": [{"put": pair}]}).to_string();
        assert_eq!(gateway.ask("POST", "/txn", &["Content-Type: application/json"], body).status, 413);
        let put = PutKeyRequest { key: key.to_vec().into(), value: value.to_vec().into(), ..Default::default() };
        let code = grpc.put_key(put).await.unwrap_err().code();
        assert!([Code::InvalidArgument, Code::OutOfRange].contains(&code), "{code:?}");
        let reply = redis(&redis_address, &[b"SET", key, value]);
        assert!(reply.starts_with(b"-ERR "), "{}", reply.escape_ascii());
    }
    assert_eq!(gateway.ask("PUT", "/kv/", &[], "1").status, 400);
    let nameless = grpc.put_key(PutKeyRequest { value: "1".into(), ..Default::default() }).await.unwrap_err();
    assert_eq!(nameless.code(), Code::InvalidArgument);
    assert_eq!(redis(&redis_address, &[b"SET", b"", b"1"]), b"+OK", "Redis has such a key");
    assert_eq!(redis(&redis_address, &[b"GET", b""]), b"1");
}
