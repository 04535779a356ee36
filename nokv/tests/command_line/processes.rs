//! The conventions with running nodes and gateways.
//! No command here can connect to the default address.

use std::fs;
use std::net::TcpListener;

use tempfile::TempDir;

use super::words;
use crate::harness::{Certificates, Gateway, Node, finish, nokv, reserved_address, run, try_request};

#[test]
fn a_node_and_a_gateway_run_from_a_file_and_variables() {
    let folder = TempDir::new().unwrap();
    let (file, data) = (folder.path().join("nokv.toml"), folder.path().join("data"));
    fs::write(&file, format!("workdir = {data:?}\nstatus-addr = 'off'\ngc-life = '1h30m'\nmemory-limit = '2Gi'"))
        .unwrap();
    let mut serve = nokv(&["serve", "--addr", &reserved_address()]);
    serve.env("NOKV_REPLICAS", "1");
    let node = Node::spawn(serve.env("NOKV_SERVE_CONFIG_FILE", &file).env("NOKV_SERVE_BLOCK_CACHE_MIB", "32Mi"));
    assert!(node.does(&words("cluster set gc-life 1.5d")).contains("from 90m to 36h"));
    assert!(node.does(&words("store set 1 block-cache-mib 0.25Gi")).contains("from 32 to 256"));
    node.logs("its variable is NOKV_SERVE_REPLICAS");

    let mut gateway = Gateway::command(&node.address, &[]);
    for injected in ["PORT", "HTTP_PORT", "PORT_80_TCP_ADDR", "SERVICE_HOST", "REDIS_SERVICE_PORT", "1_ENV_HOME"] {
        gateway.env(format!("NOKV_GATEWAY_{injected}"), "tcp://service.invalid:80");
    }
    gateway.envs([("NOKV_GATEWAY_NAME", "/a/b"), ("NOKV_GATEWAY_URL", "x"), ("NOKV_GATEWAY_LOG_FORMAT", "json")]);
    let gateway = Gateway::spawn(gateway.env("NOKV_GATEWAY_TOKEN", "x"));
    gateway.logs("did you mean NOKV_GATEWAY_TOKEN_FILE?");
    assert!(gateway.logs("gateway started").starts_with('{'));
    let log = gateway.log();
    assert!(log.matches("is ignored").count() == 1 && log.contains("NOKV_GATEWAY_URL is ignored"), "{log}");
}

#[test]
fn a_node_with_a_memory_limit_uses_no_huge_pages() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--memory-limit", "512"]);
    node.logs("memory is limited");
    let status = fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}

#[test]
fn a_node_names_the_data_directories_that_it_does_not_use() {
    let folder = TempDir::new().unwrap();
    let [file, of_file, of_variable, used] = ["nokv.toml", "a", "b", "c"].map(|name| folder.path().join(name));
    fs::write(&file, format!("workdir = {of_file:?}")).unwrap();
    let mut serve = Node::command(&used, &["--config-file", file.to_str().unwrap()]);
    let log = Node::spawn(serve.env("NOKV_SERVE_WORKDIR", &of_variable)).stop();
    for (origin, ignored) in [("nokv.toml:1", of_file), ("NOKV_SERVE_WORKDIR", of_variable)] {
        let said = format!("{origin}: the data directory {} is ignored, because --workdir sets", ignored.display());
        assert!(log.contains(&said) && !ignored.exists(), "{log}");
    }
}

#[test]
fn commas_separate_labels() {
    let folder = TempDir::new().unwrap();
    let flags = ["--label", "zone=east, host=a7", "--label", "rack=1,2", "--location-labels", "zone, host"];
    let node = Node::start(folder.path(), &flags);
    node.does(&words("put k v"));
    let labels = node.json(&words("store list"))[0]["labels"].clone();
    for (key, value) in [("zone", "east"), ("host", "a7"), ("rack", "1,2")] {
        assert!(labels.as_array().unwrap().contains(&serde_json::json!({ "key": key, "value": value })), "{labels}");
    }
    assert!(!node.does(&words("cluster settings")).contains("zone, host"));
}

#[test]
fn commands_do_what_people_type() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.does(&words("put n -5 --timeout 1m"));
    let (_, out, error) = run(&["txn", "put", "a", "1", "--", "get", "n", "--addr", &node.address]);
    assert!(out.contains("n\t-5\n"), "{out} {error}");
    node.does(&words("space create s"));
    node.does(&words("put k v --space s --ttl 1h"));
    assert!(node.does(&words("cluster set hot-flow-kib 2Mi")).contains("to 2048"));
    assert!(node.run(&words("cluster set gc-life 24")).2.contains("expected a duration with the unit s, m, h or d"));
}

#[test]
fn an_unset_variable_widens_no_grant() {
    let folder = TempDir::new().unwrap();
    let (node, file) = (Node::start(&folder.path().join("data"), &[]), folder.path().join("roles.json"));
    let import = ["auth", "import", file.to_str().unwrap()];
    let role =
        |verb: &str, start: &str, end: &str| node.run(&["role", verb, "r", "read", "--start", start, "--end", end]);
    node.does(&words("role create r"));
    for (start, end, advice) in [("m", "", "--end -"), ("m", "hex:", "--end -"), ("", "m", "--start -")] {
        let (code, _, error) = role("grant", start, end);
        assert!(code == 2 && error.contains(advice), "{start:?} {end:?}: {error}");
    }
    for keys in [r#""prefix": """#, r#""prefix": "-""#, r#""prefix": null"#, r#""start": "m", "end": """#] {
        let grant = format!(r#"{{ "operation": "read", {keys} }}"#);
        fs::write(&file, format!(r#"{{ "roles": [{{ "name": "r", "grants": [{grant}] }}] }}"#)).unwrap();
        let (code, _, error) = node.run(&import);
        assert!(code == 2 && error.contains("omit the field"), "{keys}: {error}");
    }
    assert!(!node.does(&words("auth export")).contains("operation"));

    let (code, _, note) = role("grant", "m", "-");
    assert!(code == 0 && note.contains("includes all spaces"), "{note}");
    node.does(&words("role grant r write --all"));
    fs::write(&file, node.does(&words("auth export"))).unwrap();
    node.does(&import);
    assert_eq!(role("revoke", "m", "").0, 0);
}

#[test]
fn a_revocation_removes_every_copy_of_a_grant() {
    let folder = TempDir::new().unwrap();
    let (node, file) = (Node::start(&folder.path().join("data"), &[]), folder.path().join("roles.json"));
    let grants = r#"{ "operation": "read", "prefix": "a" }, { "operation": "read", "start": "a", "end": "b" }"#;
    fs::write(&file, format!(r#"{{ "roles": [{{ "name": "r", "grants": [{grants}] }}] }}"#)).unwrap();
    node.does(&["auth", "import", file.to_str().unwrap()]);
    let left = node.does(&words("role revoke r read --prefix a"));
    assert!(!left.contains("prefix a"), "{left}");
}

#[test]
fn an_import_refuses_a_name_that_is_defined_twice() {
    let folder = TempDir::new().unwrap();
    let (node, file) = (Node::start(&folder.path().join("data"), &[]), folder.path().join("users.json"));
    let import = ["auth", "import", file.to_str().unwrap()];
    let token = |digit: &str| serde_json::json!({ "name": "a", "user": "a", "sha256": digit.repeat(64) });
    let valid = serde_json::json!({ "roles": [{ "name": "a" }], "users": [{ "name": "a" }], "tokens": [token("1")] });
    let before = node.does(&words("auth export"));
    for (what, second) in [
        ("role", serde_json::json!({ "name": "a", "right": "admin" })),
        ("user", serde_json::json!({ "name": "a", "roles": ["root"] })),
        ("token", token("2")),
    ] {
        let mut table = valid.clone();
        table[format!("{what}s")].as_array_mut().unwrap().push(second);
        fs::write(&file, table.to_string()).unwrap();
        let (code, _, error) = node.run(&import);
        assert!(code == 2 && error.contains(&format!("duplicate {what} a")), "{what}: {code} {error}");
    }
    assert_eq!(node.does(&words("auth export")), before);
    fs::write(&file, valid.to_string()).unwrap();
    node.does(&import);
}

#[test]
fn an_import_names_the_revoked_tokens_that_it_brings_back() {
    let folder = TempDir::new().unwrap();
    let (node, file) = (Node::start(&folder.path().join("data"), &[]), folder.path().join("users.json"));
    let import = ["auth", "import", file.to_str().unwrap()];
    node.does(&words("user create ann"));
    node.does(&words("token create ann"));
    let exported = node.does(&words("auth export"));
    fs::write(&file, &exported).unwrap();
    let table: serde_json::Value = serde_json::from_str(&exported).unwrap();
    let name = table["tokens"][0]["name"].as_str().unwrap();
    node.does(&["token", "revoke", name]);

    let preview = node.json(&["auth", "import", file.to_str().unwrap(), "--dry-run"]);
    assert!(preview["tokens_to_add"] == 1 && preview["users_to_replace"] == 0, "{preview}");
    let (code, _, note) = node.run(&import);
    assert!(code == 0 && note.contains(name) && note.contains("valid again"), "{note}");
    assert!(!node.run(&import).2.contains("valid again"));
}

#[test]
fn a_snapshot_may_have_the_name_of_a_duration() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    for line in ["put k apple", "snapshot create 0m0s", "put k pear"] {
        node.does(&words(line));
    }
    assert_eq!(node.does(&words("get k --at 0m0s")), "apple\n");
    assert!(node.does(&words("changes --from 0m0s --no-follow")).contains("pear"));
    let (code, _, said) = node.run(&words("scan --at 0h0m"));
    assert!(code == 0 && said.contains("read as an age"), "{said}");
}

#[test]
fn the_search_for_a_cluster_ends_with_the_timeout() {
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = mute.local_addr().unwrap().to_string();
    let (code, _, error) = run(&["region", "show", "1", "--timeout", "50ms", "--addr", &address]);
    assert!(code == 1 && error.contains("no response within 0.05 s"), "{error}");
}

#[test]
fn a_script_destroys_nothing_at_the_default_address_by_accident() {
    // The missing certificates stop every command before it connects.
    let error = |line: &str| finish(nokv(&words(line)).args(["--certs-dir", "no-such-dir"]).env_remove("NOKV_ADDR")).2;
    for line in ["space drop s", "gc --before 1h", "delete --prefix a", "store remove 1", "auth disable"] {
        assert!(error(line).contains("no cluster was specified"), "{line}: {}", error(line));
    }
    for line in ["get k", "delete k", "health", "restore --status", "space drop s --yes", "space drop s --dry-run"] {
        assert!(error(line).contains("no-such-dir"), "{line}: {}", error(line));
    }
}

#[test]
fn an_empty_backup_location_is_not_silently_the_default() {
    // The missing certificates stop every command before it connects.
    let flags = ["--addr", &reserved_address(), "--certs-dir", "no-such-dir"];
    let error = |line: &[&str]| run(&[line, flags.as_slice()].concat()).2;
    assert!(error(&["restore", ""]).contains("the backup location is empty"));
    let said = error(&["backup", "create", "--location", ""]);
    assert!(said.contains("--location is empty") && said.contains("no-such-dir"), "{said}");
    assert!(!error(&["backup", "create"]).contains("is empty"));
}

#[test]
fn a_mounted_secret_serves_nodes_gateways_and_commands() {
    let (certificates, folder) = (Certificates::new(), TempDir::new().unwrap());
    for (from, to) in [("ca.crt", "ca.crt"), ("node.crt", "tls.crt"), ("node.key", "tls.key")] {
        std::os::unix::fs::symlink(certificates.path().join(from), folder.path().join(to)).unwrap();
    }
    let secret = folder.path().to_str().unwrap();
    let [node, other] = ["a", "b"].map(|name| Node::start(&folder.path().join(name), &["--certs-dir", secret]));
    let paths = format!("--ca-path {secret}/ca.crt --cert-path {secret}/tls.crt --key-path {secret}/tls.key");
    for flags in [&paths, &format!("--certs-dir {secret}")] {
        node.does(&words(&format!("put k v {flags}")));
        let peer = flags.replace("--", "--peer-");
        node.does(&words(&format!("replication start --dry-run {flags} --peer-addr {} {peer}", other.address)));
        let gateway = Gateway::with(&node.address, &words(flags));
        assert!(!try_request(&gateway.address, "GET", "/healthz", &[], b"").is_ok_and(|it| it.status == 200));
        assert!(!gateway.stop().contains("ports do not"));
    }
    let bench =
        format!("bench run --target nokv:{} --keys 1 --clients 1 --seconds 1s --warmup-seconds 0", node.address);
    let (code, _, error) = run(&words(&format!("{bench} {paths}")));
    assert_eq!(code, 0, "{error}");

    let ann = certificates.of_user("ann");
    let mut get = nokv(&["get", "k", "--addr", &node.address]);
    get.envs([("NOKV_CA_PATH", &ann.ca), ("NOKV_CERT_PATH", &ann.cert)]);
    assert!(finish(&mut get).2.contains("specify --key-path"));
    assert_eq!(finish(get.env("NOKV_KEY_PATH", &ann.key)).1, "v\n");
    assert!(finish(get.env("NOKV_CERTS_DIR", secret)).2.contains("are both set"));
    assert_eq!(finish(get.env("NOKV_KEY_PATH", "missing").args(["--certs-dir", secret])).1, "v\n");
}

#[test]
fn the_help_labels_the_experimental_features() {
    for (line, expected) in [("two-way", true), ("replication mode", true), ("replication start", false)] {
        let (code, help, _) = run(&words(&format!("{line} --help")));
        assert_eq!((code, help.contains("experimental")), (0, expected), "{line}: {help}");
    }
}
