//! The flags of servers from variables and from a configuration file.
//! The command line is the model: the other sources must give what it gives.

use clap::{ArgMatches, Command, FromArgMatches as _};
use nokv::node::ServeArgs;
use tempfile::NamedTempFile;

use super::every_command::accepts;
use super::{parse, raw};

fn with_file(line: &str, variables: &[(&str, &str)], content: impl AsRef<[u8]>) -> Result<ArgMatches, String> {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    parse(&format!("{line} --config-file {}", file.path().display()), variables)
}

/// `required` are the flags that the server needs, with those that its other flags need.
fn compare_sources(server: &Command, required: &[&str]) {
    for arg in server.get_arguments().filter(|it| it.get_long() != Some("config-file")) {
        let (name, choices) = (arg.get_long().unwrap(), arg.get_possible_values());
        let mut samples = choices.iter().map(|it| it.get_name()).chain(["7", "77", "7777", "h:7", "7=h:7"]);
        let value = samples.find(|it| accepts(arg, it)).expect(name);
        let flag = if arg.get_action().takes_values() { format!("--{name} {value}") } else { format!("--{name}") };
        let lines = required.iter().map(|flags| {
            let others = flags.split(' ').filter(|it| *it != name);
            others.fold(server.get_name().to_owned(), |line, other| format!("{line} --{other} x:1"))
        });
        let mut valid = lines.filter_map(|line| Some((parse(&format!("{line} {flag}"), &[]).ok()?, line)));
        let (expected, line) = valid.next().expect(name);
        let variable = format!("NOKV_{}_{name}", server.get_name()).replace('-', "_").to_uppercase();
        for got in [parse(&line, &[(&variable, value)]), with_file(&line, &[], format!("{name} = '{value}'"))] {
            let (got, id) = (got.unwrap(), arg.get_id().as_str());
            assert_eq!((raw(&got, id), got.value_source(id)), (raw(&expected, id), expected.value_source(id)), "{id}");
        }
    }
}

#[test]
fn every_flag_of_a_server_has_a_variable_and_a_key() {
    let root = nokv::cli::command();
    let of_node = ["workdir log-file", "workdir config ca-path cert-path key-path", "workdir join"];
    compare_sources(root.find_subcommand("serve").unwrap(), &of_node);
    compare_sources(root.find_subcommand("gateway").unwrap(), &["http log-file addr", "http"]);
}

#[test]
fn a_flag_replaces_a_variable_and_a_variable_the_file() {
    let file = "workdir = 'file'\ncores = 1\nreplicas = 0x5\nopen = true\nlabel = ['a=1']\njoin = ['f:1', 'g:1']";
    let variables = [
        ("NOKV_SERVE_WORKDIR", "variable\r"),
        ("NOKV_SERVE_CORES", "2"),
        ("NOKV_SERVE_REPLICAS", ""),
        ("NOKV_SERVE_OPEN", "False"),
        ("NOKV_SERVE_LABEL", "b=2, c=3"),
    ];
    let matches = with_file("serve --join h:1 --cores 3", &variables, file).unwrap();
    let values = ["workdir", "cores", "replicas", "open", "labels", "join"].map(|id| raw(&matches, id).join("|"));
    assert_eq!(values, ["variable", "3", "5", "false", "b=2|c=3", "h:1"]);
}

#[test]
fn a_file_is_read_as_editors_save_it_and_never_panics() {
    let text = "\u{feff}# größe\r\nworkdir = \"-dä ta\"\r\nblock_cache_mib = 1_024 # MiB\r\n";
    let utf_16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
    for bytes in [text.into(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
        let matches = with_file("serve", &[], bytes).unwrap();
        assert_eq!([raw(&matches, "workdir"), raw(&matches, "block_cache_mib")], [["-dä ta"], ["1024"]]);
    }
    for at in 0..text.len() {
        let mut damaged = Vec::from(text);
        damaged[at] = 0;
        assert!(with_file("serve", &[], damaged).is_err(), "byte {at}");
    }
}

#[test]
fn a_mistake_is_named_with_its_place() {
    for (file, said) in [
        ("\njion = 'a:1'", ":2: unknown key \"jion\"; did you mean \"join\"?"),
        ("[storage]\ncores = 1", ":1: unknown section"),
        ("cores = 1\ngc-life = 24h", ":2: invalid TOML"),
        ("gc-life = 1\ngc_life = 2", ":2: gc-life is also set by"),
        ("cores = [1, 2]", "takes one value"),
        ("[label]\nzone = 'a'\ncores = 1", "expected label = [\"NAME=VALUE\", ...]"),
        ("log-level = 'loud'", ":1: invalid value \"loud\" for log-level: expected one of"),
        ("open = 'maybe'", "expected true or false"),
        ("config-file = 'x'", "cannot name another"),
        ("join = []", ":1: join is empty"),
        ("cores\u{a0}= 1", "replace U+00A0"),
        ("{}", "--config"),
        ("placement = true\nno-placement = true", "--no-placement is set by /"),
    ] {
        let error = with_file("serve --workdir d", &[], file).unwrap_err();
        assert!(error.contains(said), "{file}: {error}");
    }
    for (variable, said) in [
        (("NOKV_SERVE_CERT_DIR", "c"), "did you mean NOKV_SERVE_CERTS_DIR?"),
        (("NOKV_SERVER_JOIN", "x:1"), "did you mean NOKV_SERVE_JOIN?"),
        (("NOKV_SERVE_MEMORY_LIMIT", "2147483648"), "append B"),
        (("NOKV_SERVE_JOIN", ""), "join is empty"),
        (("NOKV_SERVE_CERTS_DIR", ""), "certs-dir is empty"),
        (("NOKV_SERVE_CONFIG_FILE", ""), "config-file is empty"),
        (("NOKV_SERVE_CORES", "0"), "NOKV_SERVE_CORES: invalid value \"0\""),
        (("NOKV_SERVE_CONFIG_FILE", "missing.toml"), "configuration file missing.toml"),
    ] {
        let error = parse("serve --workdir d", &[variable]).unwrap_err();
        assert!(error.contains(said), "{error}");
        assert!(parse("serve --help", &[variable]).unwrap_err().contains("Usage:"));
    }
}

#[test]
fn the_standalone_address_gives_way_to_every_source() {
    for (variable, advertised) in [
        (("NOKV_SERVE_CORES", "1"), Some("alone:1")),
        (("NOKV_SERVE_ADVERTISE_ADDR", "named:1"), Some("named:1")),
        (("NOKV_SERVE_INITIAL_CLUSTER", "1=listed:1"), Some("listed:1")),
        (("NOKV_SERVE_JOIN", "other:1"), None),
        (("NOKV_SERVE_PEER", "2=other:1"), None),
    ] {
        let matches = parse("serve --workdir d --store-id 1 --addr 0.0.0.0:1 --standalone-addr alone:1", &[variable]);
        let options = ServeArgs::from_arg_matches(&matches.unwrap()).unwrap().options().unwrap();
        assert_eq!(options.advertise.as_deref(), advertised, "{variable:?}");
    }
}

#[test]
fn an_empty_list_of_nodes_sends_no_gateway_to_the_default_address() {
    for parsed in [parse("gateway --http x:1", &[("NOKV_GATEWAY_ADDR", "")]), with_file("gateway", &[], "addr = []")] {
        let error = parsed.unwrap_err();
        assert!(error.contains("addr is empty"), "{error}");
    }
    parse("serve --workdir d", &[("NOKV_SERVE_ADDR", "")]).unwrap();
}

#[test]
fn a_gateway_does_not_wait_for_a_name_that_no_cluster_can_have() {
    let error = parse("gateway --cluster-name shop/eu", &[]).unwrap_err();
    assert!(error.contains("letters, digits"), "{error}");
}
