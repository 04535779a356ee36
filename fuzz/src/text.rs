//! Text from people: the topology file, as a node and as a client read it, and keys and values on the command line; and
//! requests of the Redis protocol. For any input, the result is what it says or a text that says where it is wrong.

use bytes::BytesMut;
use nokv_client::Topology as ClientTopology;
use nokv_engine::WriteBatch;
use nokv_gateway::redis::{Decoder, Invalid, Request};
use nokv_placement::state::{Command, State};
use nokv_topology::{KeyText, Topology};

/// A topology file, a key, an address, or the position of a feed.
pub fn config(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Err(error) = Topology::parse("raft_config.json", &text) {
        assert!(!error.to_string().is_empty());
    }
    let _ = ClientTopology::from_config_json(&text);
    let _ = ClientTopology::parse_key(&text);
    let _ = text.parse::<nokv_client::FeedPosition>();
    let _ = nokv_proto::values::connectable_address(&text);
    if let Ok(key) = text.parse::<KeyText>() {
        let shown = KeyText::from_bytes(key.as_bytes()).to_string();
        assert_eq!(shown.parse::<KeyText>().ok().map(|again| again.as_bytes().to_vec()), Some(key.as_bytes().to_vec()));
    }
}

/// Examples of [`config`].
pub fn config_examples() -> Vec<Vec<u8>> {
    let example = include_bytes!("../../raft_config.example.json");
    vec![
        example.to_vec(),
        b"hex:6e6f6b76".to_vec(),
        b"plain".to_vec(),
        b"-".to_vec(),
        b"20-00000000000000ab-1f-2".to_vec(),
    ]
}

/// `NAME VALUE` of a cluster setting. A refusal writes nothing, and so does setting the value that is then shown.
pub fn setting(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (name, value) = text.split_once(' ').unwrap_or((&text, ""));
    let (mut state, mut batch) = (State::default(), WriteBatch::new());
    assert!(state.decide(Command::Initialize { cluster_id: 1 }, 0, &mut WriteBatch::new()).is_ok());
    if let Ok(response) = state.change_setting((name, value), "", 0, &mut batch) {
        batch = WriteBatch::new();
        let shown = response.setting.unwrap_or_default().value;
        assert!(state.change_setting((name, &shown), "", 0, &mut batch).is_ok());
    }
    assert!(batch.is_empty());
}

/// Examples of [`setting`].
pub fn setting_examples() -> Vec<Vec<u8>> {
    let examples =
        ["replicas 5", "gc-life 1d1.5h", "min-free-percent 2.5", "location-labels zone,host", "hot-flow-kib 1.5Mi"];
    examples.map(Vec::from).to_vec()
}

/// Requests to a gateway. In whatever pieces they come, they are the same; and sent as arrays they come back.
pub fn redis(input: &[u8]) {
    let (whole, end) = requests(input, input.len());
    for size in [1, 7] {
        assert_eq!(requests(input, size), (whole.clone(), end.clone()));
    }
    let mut sent = Vec::new();
    for request in &whole {
        sent.extend(format!("*{}\r\n", request.len()).into_bytes());
        for word in request {
            sent.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }
    assert_eq!(requests(&sent, sent.len()), (whole, None));
}

fn requests(input: &[u8], size: usize) -> (Vec<Request>, Option<Invalid>) {
    let (mut decoder, mut buffer, mut found) = (Decoder::default(), BytesMut::new(), Vec::new());
    for piece in input.chunks(size.max(1)) {
        buffer.extend_from_slice(piece);
        loop {
            match decoder.next(&mut buffer) {
                Ok(Some(request)) => found.push(request),
                Ok(None) => break,
                Err(invalid) => return (found, Some(invalid)),
            }
        }
    }
    (found, None)
}

/// Examples of [`redis`].
pub fn redis_examples() -> Vec<Vec<u8>> {
    let array = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\n1\r\n 2\r\n*0\r\n*1\r\n$4\r\nPING\r\n";
    vec![array.to_vec(), b"set 'a b' \"\\x41\\n\"\r\nget a\n".to_vec()]
}
