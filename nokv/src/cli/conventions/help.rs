//! The groups of `--help`: of commands, and of flags.
//! A flag that is not listed here may name its group with `help_heading`; otherwise it is under "Options".

use clap::{Arg, Command};

/// Headings, and the names under each.
type Groups = [(&'static str, &'static str)];

const COMMANDS: &Groups = &[
    ("Servers", "serve gateway tso"),
    ("Data", "get scan count put delete txn shell load export changes space bucket keyspace snapshot locate"),
    ("Cluster", "cluster store regions region operator job gc config"),
    ("Monitoring", "health doctor stats slow support-bundle bench"),
    ("Backup and recovery", "backup restore recover replication two-way"),
    ("Security", "cert auth user role token"),
    ("Data directories", "db manifest vlog"),
    ("Reference", "completions man"),
];

/// Flags of `nokv serve` alone.
const NODE_FLAGS: &Groups = &[
    ("Identity and addresses", "workdir store-id addr advertise-addr status-addr join initial-cluster peer"),
    ("Static clusters", "config scope tso later-commits"),
    ("Memory and threads", "memory-limit block-cache-mib write-buffer-mib response-memory-mib response-max-mib"),
    ("Memory and threads", "cores rpc-threads read-threads background-jobs max-open-tables raft-loops"),
    ("Disk and regions", "disk-reserve-mib blob-value-min-kib region-max-mib max-writes-per-key hibernate-after"),
    ("Disk and regions", "check-interval check-rate-mib check-auto-replace"),
    ("Placement service", "placement no-placement label"),
    ("Clients", "no-old-clients"),
    ("Settings of a new cluster", "replicas location-labels store-down-after min-free-percent region-min-mib"),
    ("Settings of a new cluster", "hot-flow-kib gc-life move-pause"),
];

const FLAGS: &Groups = &[
    ("Connection", "addr cluster-name config scope tso timeout"),
    ("TLS and access control", "certs-dir ca-path cert-path key-path user token-file"),
    ("TLS and access control", "tls tls-client-auth node-cn cert-allowed-cn auth-file audit-log"),
    ("The other cluster", "peer-addr peer-certs-dir peer-ca-path peer-cert-path peer-key-path"),
    ("The other cluster", "peer-cluster-name peer-user peer-token-file"),
    ("Gateway", "redis http open replay-window expiry-interval request-memory-mib request-read-timeout"),
    ("Gateway", "account-requests account-bytes address-requests address-bytes"),
    ("Backup", "backup-location backup-rate-limit backup-key-file s3-credentials-file s3-instance-credentials"),
    ("Logging", "log-format log-level log-file log-max-mib log-keep redact-keys slow-request-ms"),
];

fn heading(groups: &Groups, name: &str) -> Option<&'static str> {
    groups.iter().find(|(_, names)| names.split(' ').any(|it| it == name)).map(|(heading, _)| *heading)
}

pub(super) fn group_flag(arg: Arg, of_node: bool) -> Arg {
    let Some(name) = arg.get_long().filter(|_| arg.get_help_heading().is_none()) else { return arg };
    let heading = heading(NODE_FLAGS, name).filter(|_| of_node).or_else(|| heading(FLAGS, name));
    arg.help_heading(heading)
}

/// clap has only one heading for commands, so the list is a part of the template.
pub(super) fn group_commands(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in COMMANDS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}
