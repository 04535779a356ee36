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

Copy ca.crt, node.crt and node.key to a node, and ca.crt, client.NAME.crt and client.NAME.key to a user. Both also need
ca.crl if it exists. Do not store the CA key, KEY.issued or KEY.revoked on a node: the key can sign a certificate for
any node. Keep these three files together.

To rotate the CA: run create-ca with a new key file; distribute ca.crt; create and distribute new node and client
certificates (--overwrite); run drop-ca; distribute ca.crt again.";

/// Arguments of `nokv cert`; [`STEPS`] describes the procedure.
#[derive(Clone, Debug, Args)]
#[command(after_help = STEPS)]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
    /// Certificate directory [default: NOKV_CERTS_DIR]
    #[arg(long, value_name = "DIR", global = true)]
    certs_dir: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum CertCommand {
    /// Create a CA, valid for ten years; an existing CA remains trusted
    CreateCa {
        /// File for the new CA's private key; must be outside the certificate directory
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
        /// Overwrite an existing key file; its CA can then neither sign nor revoke certificates
        #[arg(long)]
        overwrite: bool,
    },
    /// Create a node certificate, valid for one year: node.crt and node.key
    ///
    /// List every name and address used to connect to the node (--addr, --advertise-addr). localhost, 127.0.0.1 and ::1
    /// are added so that local commands work. For the next node, move the two files away first, or use another
    /// directory that contains ca.crt.
    CreateNode {
        /// Host names or IP addresses of the node, without port; wildcards such as *.example.com are allowed
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<Host>,
        #[command(flatten)]
        signing: Signing,
    },
    /// Create a gateway certificate, valid for one year: gateway.crt and gateway.key
    ///
    /// With these files, `nokv gateway --certs-dir` serves TLS on its own ports. List every name and address that
    /// clients use to connect to it; localhost, 127.0.0.1 and ::1 are added.
    CreateGateway {
        /// Host names or IP addresses of the gateway, without port; wildcards such as *.example.com are allowed
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<Host>,
        /// User name with which the gateway authenticates to the cluster
        #[arg(long, value_name = "NAME", default_value = "gateway")]
        name: UserName,
        #[command(flatten)]
        signing: Signing,
    },
    /// Create a client certificate, valid for one year: client.NAME.crt and client.NAME.key
    CreateClient {
        /// User name that the certificate authenticates
        name: UserName,
        #[command(flatten)]
        signing: Signing,
    },
    /// List the certificates in the directory; exit code 1 if any is expired or unusable
    List,
    /// Revoke certificates and write ca.crl, which must be copied to every node and client
    Revoke {
        /// Certificates to revoke, each given by file, user name, node host or address, or serial number
        #[arg(required = true, value_name = "CERTIFICATE")]
        certificates: Vec<String>,
        /// Private key of the CA that signed the certificates
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
    },
    /// Update ca.crl with all revocations of the CA
    ///
    /// Merges the directory's ca.crl with KEY.revoked, the record stored next to the CA key, and writes both. The
    /// commands that create and revoke certificates also do this.
    UpdateCrl {
        /// Private key of the CA
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
    },
    /// Stop trusting a CA; this is the last step of a CA rotation
    DropCa {
        /// Name of the CA, as shown by `list` [default: the oldest]
        name: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
struct Signing {
    /// Private key of the CA, as written by create-ca
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    overwrite: bool,
}

pub(crate) fn run(args: &CertArgs) -> Result<Answer, Failure> {
    let path = args.certs_dir.clone().or_else(CertFiles::environments_directory);
    let path = path.ok_or_else(|| Failure::usage("no certificate directory given; use --certs-dir DIR"))?;
    let dir = CertsDir::new(path);
    match &args.command {
        CertCommand::CreateCa { ca_key, overwrite } => {
            let created = dir.create_ca(ca_key, *overwrite)?;
            let next = match created.older.as_slice() {
                [] => "copy ca.crt to all nodes and users; do not store the key on a node".to_owned(),
                older => format!(
                    "{} is still trusted; copy ca.crt to all nodes and users before you create new certificates",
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
            Ok(answer.with_notes(revoked.notes))
        }
        CertCommand::UpdateCrl { ca_key } => {
            let updated = dir.update_crl(ca_key)?;
            let text = match (updated.revoked, updated.is_changed) {
                (0, _) => "no certificate is revoked".to_owned(),
                (count, true) => format!("ca.crl is updated; revoked: {count}; copy it to every node and client"),
                (count, false) => format!("ca.crl is up to date; revoked: {count}"),
            };
            let json = json!({ "revoked": updated.revoked, "changed": updated.is_changed });
            Ok(said(args.json, text, &json).with_notes(updated.notes))
        }
        CertCommand::DropCa { name } => {
            let (dropped, trusted) = dir.drop_ca(name.as_deref())?;
            let text = format!(
                "dropped {dropped}, still trusting {}; copy ca.crt to every node and user",
                trusted.join(" and ")
            );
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
    said(json, text, &value).with_notes(notes)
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
    let notes =
        other_name.map(|name| format!("node.crt has the common name {name:?}; add it to --node-cn on all nodes"));
    let mut table = Table::new(&["FILE", "NAMES", "ISSUER", "DAYS LEFT", "PROBLEM"]);
    for entry in entries {
        let (names, issuer, days) = entry.certificate.as_ref().map_or_else(Default::default, |certificate| {
            (certificate.names().join(","), certificate.issuer.clone(), days_left(certificate).to_string())
        });
        table.row([entry.file, names, issuer, days, entry.problem.unwrap_or_default()]);
    }
    Ok(Answer::ok(table.render()).with_exit(exit).with_notes(notes))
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
