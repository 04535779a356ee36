//! Where others reach this node, clients and stores alike: what `--advertise-addr` says, else the address that the
//! topology file has for this store, else the one on which it listens.
//!
//! An address that means "every address of this machine" can be listened on, but nobody can dial it from elsewhere. So
//! it is never advertised: a node that knows no better one does not start.

use std::net::{IpAddr, SocketAddr};

use nokv_proto::values::connectable_address;

use super::{NodeError, NodeOptions};

/// The advertised addresses of a node, both HOST:PORT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Advertised {
    /// For gRPC.
    pub(super) address: String,
    /// For status pages, if there are any.
    pub(super) status: Option<String>,
}

/// Refuses a node whose address others could not be given. To be asked before it listens.
///
/// # Errors
/// [`NodeError::Flags`], which says what to give.
pub(super) fn check(options: &NodeOptions) -> Result<(), NodeError> {
    // Nodes that are named to each other by --peer know it from there.
    let is_advertised = options.placement.is_some() || !options.join.is_empty();
    if is_advertised && named(options).is_none() && is_everywhere(&options.listen) {
        return Err(nowhere(&options.listen));
    }
    Ok(())
}

/// The advertised addresses of a node that listens at `bound`, and with its status pages at `status`.
pub(super) fn addresses(options: &NodeOptions, bound: SocketAddr, status: Option<SocketAddr>) -> Advertised {
    // A name that was given to be listened on is also how others find it, unless it means every address or any port.
    let given = (!bound.ip().is_unspecified() && !options.listen.ends_with(":0")).then(|| options.listen.clone());
    let address = named(options).or(given).unwrap_or_else(|| bound.to_string());
    let address = with_port(&address, bound.port());
    let status = status.map(|status| {
        let listens_elsewhere = status.ip() != bound.ip() && !status.ip().is_unspecified();
        let host = host_of(&address).filter(|_| !listens_elsewhere);
        host.map_or_else(|| status.to_string(), |host| format!("{host}:{}", status.port()))
    });
    Advertised { address, status }
}

/// What flags or the topology file say.
fn named(options: &NodeOptions) -> Option<String> {
    let of_topology = || options.stores.iter().find(|(store, _)| *store == options.store);
    options.advertise.clone().or_else(|| of_topology().map(|(_, address)| address.clone()))
}

/// Port 0 stands for the one that the system gave.
fn with_port(address: &str, port: u16) -> String {
    match address.strip_suffix(":0") {
        Some(host) => format!("{host}:{port}"),
        None => address.to_owned(),
    }
}

fn host_of(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(host, _)| host)
}

/// Whether an address means every address of this machine.
pub(super) fn is_everywhere(address: &str) -> bool {
    let host = host_of(address).unwrap_or(address).trim_matches(['[', ']']);
    host == "*" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

fn nowhere(listen: &str) -> NodeError {
    NodeError::Flags(format!(
        "{listen} is a wildcard address, which clients and other stores cannot connect to; specify a reachable address \
         with --advertise-addr HOST:PORT"
    ))
}

/// A value of `--advertise-addr`.
pub(super) fn parse(text: &str) -> Result<String, String> {
    connectable_address(text)
        .map_err(|why| format!("{why}; expected HOST:PORT, where port 0 is the listening port"))?;
    if is_everywhere(text) {
        return Err(
            "a wildcard address cannot be advertised; specify an address at which this store is reachable".to_owned()
        );
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use nokv_placement::state::Settings;
    use nokv_transport::StoreId;

    use super::*;

    fn listening(listen: &str) -> NodeOptions {
        NodeOptions { placement: Some(Settings::initial()), ..NodeOptions::new(StoreId(1), "", listen) }
    }

    fn of(options: &NodeOptions, bound: &str) -> Advertised {
        let bound: SocketAddr = bound.parse().unwrap();
        addresses(options, bound, Some(SocketAddr::new(bound.ip(), 21_160)))
    }

    #[test]
    fn every_address_of_a_machine_is_none_to_advertise() {
        for listen in ["0.0.0.0:20160", "[::]:20160", "[::ffff:0.0.0.0]:1", "*:1", "0.0.0.0:0"] {
            let refused = check(&listening(listen)).unwrap_err().to_string();
            assert!(refused.contains("--advertise-addr") && refused.contains(listen), "{refused}");
            let advertised = NodeOptions { advertise: Some("db-1:20160".to_owned()), ..listening(listen) };
            check(&advertised).unwrap();
            // Nobody learns where such a store is.
            check(&NodeOptions { placement: None, ..listening(listen) }).unwrap();
        }
        for listen in ["127.0.0.1:0", "[::1]:20160", "db-1:20160"] {
            check(&listening(listen)).unwrap();
        }
    }

    #[test]
    fn what_is_advertised_is_what_was_said_of_this_store() {
        let plain = listening("localhost:20160");
        assert_eq!(of(&plain, "127.0.0.1:20160").address, "localhost:20160");
        assert_eq!(of(&listening("localhost:0"), "127.0.0.1:4711").address, "127.0.0.1:4711");
        assert_eq!(of(&listening("[::1]:0"), "[::1]:4711").address, "[::1]:4711");
        let topology = NodeOptions { stores: vec![(StoreId(1), "db-1:20160".to_owned())], ..listening("0.0.0.0:1") };
        check(&topology).unwrap();
        assert_eq!(of(&topology, "0.0.0.0:1").address, "db-1:20160");
        let flag = NodeOptions { advertise: Some("10.0.0.7:0".to_owned()), ..topology };
        let advertised = of(&flag, "0.0.0.0:4711");
        assert_eq!((&*advertised.address, advertised.status.as_deref()), ("10.0.0.7:4711", Some("10.0.0.7:21160")));
        let elsewhere = addresses(&flag, "10.0.0.7:1".parse().unwrap(), Some("127.0.0.1:2".parse().unwrap()));
        assert_eq!(elsewhere.status.as_deref(), Some("127.0.0.1:2"), "status pages that listen elsewhere are there");
    }

    #[test]
    fn an_address_to_advertise_is_one_that_can_be_dialled() {
        for right in ["db-1:20160", "10.0.0.7:0", "[fe80::1]:20160"] {
            assert_eq!(parse(right).as_deref(), Ok(right));
        }
        for wrong in [
            "",
            "db-1",
            ":20160",
            "db-1:",
            "db-1:70000",
            "fe80::1:20160",
            "a b:1",
            "http://db-1:1",
            "0.0.0.0:1",
            "[::]:1",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
