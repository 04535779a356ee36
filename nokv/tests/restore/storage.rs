//! Buckets with Object Lock, folder objects, renewed keys, roles and a private CA.
//! Every endpoint is a mock on loopback, also the metadata service on which the library falls back.

use std::fs;

use tempfile::TempDir;

use super::checks::refuses;
use super::jobs::{does, put};
use super::s3::S3;
use crate::harness::{Certificates, finish, nokv};

fn error(status: u16, code: &str, message: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

#[test]
fn a_bucket_may_demand_checksums_and_new_keys_and_hold_folder_objects() {
    let (dir, s3) = (TempDir::new().unwrap(), S3::start());
    let node = s3.node(dir.path());
    put(&node, "k");
    s3.rule(|head| head.contains("x-amz-checksum-").then(|| error(501, "NotImplemented", "")));
    does(&node, "backup create");
    s3.rule(|head| {
        (head.starts_with("PUT") && !head.contains("x-amz-checksum-")).then(|| error(400, "InvalidRequest", ""))
    });
    let id = does(&node, "backup create")["id"].clone();

    s3.objects.lock().extend(["", "data/"].map(|folder| (format!("main/backups/{id}/{folder}"), Vec::new())));
    does(&node, &format!("backup delete {id}"));
    assert_eq!(does(&node, "backup list")["backups"].as_array().unwrap().len(), 1);

    s3.rule(|head| (!head.contains("token: renewed")).then(|| error(403, "AccessDenied", "testid has expired")));
    refuses(&node, "restore", "AccessDenied: [redacted] has expired");
    let file = dir.path().join("s3.env");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "AWS_SESSION_TOKEN=renewed\n").unwrap();
    does(&node, "backup list");
    fs::write(&file, "half writ").unwrap();
    does(&node, "backup list");
    s3.rule(|head| head.contains("/manifest").then(|| error(404, "NoSuchBucket", "gone")));
    refuses(&node, "restore", "NoSuchBucket: gone; the credentials were not reloaded");
}

#[test]
fn an_archived_backup_does_not_stop_newer_backups() {
    static ARCHIVED: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    let (dir, s3) = (TempDir::new().unwrap(), S3::start());
    let node = s3.node(dir.path());
    put(&node, "k");
    ARCHIVED.get_or_init(|| format!("/{}/manifest", does(&node, "backup create")["id"]));
    s3.rule(|head| {
        (head.starts_with("GET") && head.contains(ARCHIVED.get()?)).then(|| error(403, "InvalidObjectState", ""))
    });
    does(&node, "backup create");
    let listed = node.run(&["backup", "list"]).1;
    assert!(listed.contains("damaged") && listed.contains("complete"), "{listed}");
}

/// The services that give out credentials, and a bucket with a folder for each of them.
fn cloud(head: &str) -> Option<(u16, String)> {
    let fields = |id| [("AccessKeyId", id), ("SecretAccessKey", "hidden"), ("Expiration", "2200-01-01T00:00:00Z")];
    let json =
        |id| format!(r#"{{{}"Token":"session"}}"#, fields(id).map(|(name, it)| format!("{name:?}:{it:?},")).concat());
    let is_allowed = |role: &&str| head.contains(&format!("Credential={role}/")) && head.matches(role).count() > 1;
    let body = match head.split([' ', '?']).nth(1)? {
        "/sts" if head.contains("WebIdentityToken=proof") => {
            let inner = fields("of-web").map(|(name, it)| format!("<{name}>{it}</{name}>")).concat();
            let outer = ["Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"];
            outer
                .iter()
                .fold(inner + "<SessionToken>session</SessionToken>", |it, name| format!("<{name}>{it}</{name}>"))
        }
        "/pod" if head.contains("authorization: proof") => json("of-pod"),
        "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
        "/latest/meta-data/iam/security-credentials/role" => json("of-machine"),
        _ if ["of-web", "of-pod", "of-machine"].iter().any(is_allowed) => return None,
        _ => return Some(error(403, "AccessDenied", "not with session")),
    };
    Some((200, body))
}

#[test]
fn roles_provide_credentials_and_errors_name_their_causes() {
    let (certificates, s3) = (Certificates::new(), S3::start());
    let (plain, secure, folder) = (&s3.endpoint, s3.with_tls(&certificates), certificates.directory());
    s3.rule(cloud);
    fs::write(format!("{folder}/token"), "proof").unwrap();
    fs::write(format!("{folder}/empty"), "").unwrap();
    let endpoints =
        format!("AWS_ENDPOINT_URL={plain} AWS_ENDPOINT_URL_STS={secure}/sts AWS_EC2_METADATA_SERVICE_ENDPOINT={plain}");
    let list = |role: &str, variables: &str| {
        let location = format!("s3://bucket/{role}");
        let mut command = nokv(&["backup", "list", "--offline", "--location", &location, "--s3-instance-credentials"]);
        let variables = format!("{endpoints} SSL_CERT_FILE={folder}/empty {variables}");
        command.env_clear().envs(std::env::vars().filter(|(name, _)| name.ends_with("LIBRARY_PATH")));
        let (code, _, err) = finish(command.envs(variables.split(' ').filter_map(|it| it.split_once('='))));
        if code == 0 { Ok(()) } else { Err(err) }
    };
    let trust = format!("AWS_CA_BUNDLE={folder}/ca.crt");
    let web = format!("AWS_ROLE_ARN=role AWS_WEB_IDENTITY_TOKEN_FILE={folder}/token");
    let pod =
        format!("AWS_CONTAINER_CREDENTIALS_FULL_URI={plain}/pod AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE={folder}/token");
    list("of-web", &format!("{trust} {web}")).unwrap();
    list("of-pod", &format!("{trust} {pod} AWS_ENDPOINT_URL_S3={secure}")).unwrap();
    list("of-machine", &trust).unwrap();
    list("of-pod", "AWS_ACCESS_KEY_ID=of-pod AWS_SECRET_ACCESS_KEY=hidden").unwrap();

    let other = Certificates::new();
    for (variables, reason) in [
        (trust, "AccessDenied: not with [redacted]"),
        (format!("{web} AWS_CA_BUNDLE={}/ca.crt", other.directory()), "invalid peer certificate"),
        (web, "set AWS_CA_BUNDLE"),
    ] {
        let said = list("of-web", &variables).unwrap_err();
        assert!(said.contains(reason) && !said.contains("proof"), "{said}");
    }
}
