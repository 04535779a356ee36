//! `nokv cert`: the certificates of a cluster, made and changed as files in a directory. No node has to run.
//! What has to be copied to whom afterwards, each command says itself.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use nokv_transport::tls::CertFiles;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::certs::{CertError, Certificate, CertsDir, Created, Host, NODE, UserName};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::table::Table;

/// For the end of `nokv cert --help`.
const STEPS: &str = "\
A cluster needs a CA, a certificate for each node, and one for each user:
  nokv cert create-ca --certs-dir certs --ca-key ca.key
  nokv cert create-node 10.0.0.1 db1.example.com --certs-dir certs --ca-key ca.key
  nokv cert create-client alice --certs-dir certs --ca-key ca.key

A node gets ca.crt, node.crt and node.key; a user gets ca.crt and the two files with the name. Both get ca.crl if there
is one. Keep the CA's key, with KEY.issued and KEY.revoked beside it, away from the nodes: the key can sign a
certificate for any node.

To replace the CA: create-ca with a new key file; copy ca.crt to all; make and copy new certificates of nodes and users
(--overwrite); drop-ca; copy ca.crt again.";

/// See [`STEPS`].
#[derive(Clone, Debug, Args)]
#[command(after_help = STEPS)]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
    /// The directory with the certificates; or set NOKV_CERTS_DIR
    #[arg(long, value_name = "DIR", global = true)]
    certs_dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum CertCommand {
    /// Make a CA, valid for ten years; if there is one, it stays valid beside the new one
    CreateCa {
        /// Where the new CA's private key goes: outside of the directory with the certificates
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
        /// Replace a key that is there; its CA can neither sign nor revoke from then on
        #[arg(long)]
        overwrite: bool,
    },
    /// Make a node's certificate, valid for a year: node.crt and node.key
    ///
    /// Name all that others dial the node by (--addr, --advertise-addr). localhost, 127.0.0.1 and ::1 are added, so
    /// that commands on the node's own machine work. For the next node, move the two files away first, or name another
    /// directory that has ca.crt.
    CreateNode {
        /// A host name or an address of the node, without port; *.example.com stands for all names of that form
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<Host>,
        #[command(flatten)]
        signing: Signing,
    },
    /// Make a gateway's certificate, valid for a year: gateway.crt and gateway.key
    ///
    /// With them, `nokv gateway --certs-dir` speaks TLS on its own ports. Name all that its callers dial it by;
    /// localhost, 127.0.0.1 and ::1 are added.
    CreateGateway {
        /// A host name or an address of the gateway, without port; *.example.com stands for all names of that form
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<Host>,
        /// The user that the gateway is to the cluster
        #[arg(long, value_name = "NAME", default_value = "gateway")]
        name: UserName,
        #[command(flatten)]
        signing: Signing,
    },
    /// Make a user's certificate, valid for a year: client.NAME.crt and client.NAME.key
    CreateClient {
        /// The user's name, by which nodes know who calls
        name: UserName,
        #[command(flatten)]
        signing: Signing,
    },
    /// Show all certificates in the directory; exit code 1 if one has expired or cannot be used
    List,
    /// Revoke certificates: writes ca.crl, which every node and client needs
    Revoke {
        /// A certificate's file, a user's name, a node's host or address, or a serial number
        #[arg(required = true, value_name = "CERTIFICATE")]
        certificates: Vec<String>,
        /// The private key of the CA that has signed them
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
    },
    /// Bring ca.crl up to date with all revocations of the CA
    ///
    /// Merges the directory's ca.crl with KEY.revoked, the record beside the CA's key, and writes both. The commands
    /// that create and revoke certificates do this too.
    UpdateCrl {
        /// The private key of the CA
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
    },
    /// Trust a CA no longer: the last step of replacing it
    DropCa {
        /// Its name, as `list` shows it; the oldest by default
        name: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
struct Signing {
    /// The private key of the CA, as create-ca has made it
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// Replace the files that are there
    #[arg(long)]
    overwrite: bool,
}

pub(crate) fn run(args: &CertArgs) -> Result<Answer, Failure> {
    let path = args.certs_dir.clone().or_else(CertFiles::environments_directory);
    let path = path.ok_or_else(|| Failure::usage("name the directory: --certs-dir DIR"))?;
    let dir = CertsDir::new(path);
    match &args.command {
        CertCommand::CreateCa { ca_key, overwrite } => {
            let created = dir.create_ca(ca_key, *overwrite)?;
            let next = match created.older.as_slice() {
                [] => "nodes and users need ca.crt; keep the key where no node is".to_owned(),
                older => format!(
                    "{} is trusted as before; copy ca.crt to all nodes and users before you make new certificates",
                    older.join(" and ")
                ),
            };
            Ok(show(created, Some(next), args.json))
        }
        CertCommand::CreateNode { hosts, signing } => {
            Ok(show(dir.create_node(hosts, &signing.ca_key, signing.overwrite)?, None, args.json))
        }
        CertCommand::CreateGateway { hosts, name, signing } => {
            let created = dir.create_gateway(name, hosts, &signing.ca_key, signing.overwrite)?;
            Ok(show(created, None, args.json))
        }
        CertCommand::CreateClient { name, signing } => {
            Ok(show(dir.create_client(name, &signing.ca_key, signing.overwrite)?, None, args.json))
        }
        CertCommand::List => list(&dir, args.json),
        CertCommand::Revoke { certificates, ca_key } => {
            let revoked = dir.revoke(certificates, ca_key)?;
            let lines =
                revoked.certificates.iter().map(|(serial, names)| format!("revoked: {serial} {}\n", names.join(" ")));
            let text = lines.collect::<String>() + "copy ca.crl to every node and client";
            let json = revoked.certificates.iter().map(|(serial, names)| json!({ "serial": serial, "names": names }));
            let answer = said(args.json, text, &json!({ "revoked": json.collect::<Value>() }));
            Ok(with_notes(answer, revoked.notes))
        }
        CertCommand::UpdateCrl { ca_key } => {
            let updated = dir.update_crl(ca_key)?;
            let text = match (updated.revoked, updated.is_changed) {
                (0, _) => "no certificate is revoked".to_owned(),
                (count, true) => format!("ca.crl is updated; revoked: {count}; copy it to every node and client"),
                (count, false) => format!("ca.crl is up to date; revoked: {count}"),
            };
            let json = json!({ "revoked": updated.revoked, "changed": updated.is_changed });
            Ok(with_notes(said(args.json, text, &json), updated.notes))
        }
        CertCommand::DropCa { name } => {
            let (dropped, trusted) = dir.drop_ca(name.as_deref())?;
            let text =
                format!("{dropped} is dropped, {} stays; copy ca.crt to every node and user", trusted.join(" and "));
            Ok(said(args.json, text, &json!({ "dropped": dropped, "trusted": trusted })))
        }
    }
}

fn show(created: Created, next: Option<String>, json: bool) -> Answer {
    let Created { certificate, files, notes, older } = created;
    let [cert_file, key_file] = &files;
    let (names, until) = (certificate.names().join(" "), certificate.not_after.date());
    let text = format!("{}, with the key {}: {names}, valid until {until}", cert_file.display(), key_file.display());
    let text = [text].into_iter().chain(next).collect::<Vec<_>>().join("\n");
    let mut value = certificate_json(&certificate);
    if let Some(object) = value.as_object_mut() {
        object.insert("files".to_owned(), json!(files.each_ref().map(|file| file.display().to_string())));
        object.insert("older_cas".to_owned(), json!(older));
    }
    with_notes(said(json, text, &value), notes)
}

fn with_notes(answer: Answer, notes: Vec<String>) -> Answer {
    if notes.is_empty() { answer } else { answer.with_note(notes.join("; ")) }
}

fn list(dir: &CertsDir, json: bool) -> Result<Answer, Failure> {
    let entries = dir.list()?;
    let exit = if entries.iter().any(|entry| entry.problem.is_some()) { Exit::Error } else { Exit::Ok };
    if json {
        let entries = entries.iter().map(|entry| {
            let mut value = entry.certificate.as_ref().map_or_else(|| json!({}), certificate_json);
            if let Some(object) = value.as_object_mut() {
                object.insert("file".to_owned(), json!(entry.file));
                object.insert("problem".to_owned(), json!(entry.problem));
            }
            value
        });
        return Ok(Answer::json(&entries.collect()).with_exit(exit));
    }
    let node = entries.iter().find(|entry| entry.file == "node.crt").and_then(|entry| entry.certificate.as_ref());
    let other_name = node.map(|node| &node.common_name).filter(|name| *name != NODE);
    let notes = other_name.map(|name| format!("node.crt has the common name {name:?}; all nodes need it in --node-cn"));
    let mut table = Table::new(&["FILE", "NAMES", "ISSUER", "DAYS LEFT", "PROBLEM"]);
    for entry in entries {
        let (names, issuer, days) = entry.certificate.as_ref().map_or_else(Default::default, |certificate| {
            (certificate.names().join(","), certificate.issuer.clone(), days_left(certificate).to_string())
        });
        table.row([entry.file, names, issuer, days, entry.problem.unwrap_or_default()]);
    }
    Ok(with_notes(Answer::ok(table.render()).with_exit(exit), notes.into_iter().collect()))
}

fn certificate_json(certificate: &Certificate) -> Value {
    json!({
        "names": certificate.names(), "issuer": certificate.issuer, "serial": certificate.serial,
        "not_before": certificate.not_before.unix_timestamp(), "not_after": certificate.not_after.unix_timestamp(),
        "days_left": days_left(certificate),
    })
}

/// Whole days; negative once it has expired.
fn days_left(certificate: &Certificate) -> i64 {
    (certificate.not_after - OffsetDateTime::now_utc()).whole_days()
}

impl From<CertError> for Failure {
    fn from(error: CertError) -> Self {
        Failure::error(error.to_string())
    }
}
