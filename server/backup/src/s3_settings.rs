//! The server and the credentials for S3, under the names that AWS's tools use.
//! Without fixed keys nothing is contacted, unless the credentials of a role were asked for.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::{Certificate, ClientOptions};
use reqwest::Url;

use crate::{Error, Result};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const KEYS: [&str; 3] = [KEY_ID, SECRET_KEY, "AWS_SESSION_TOKEN"];
const WEB_TOKEN: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE_ARN: &str = "AWS_ROLE_ARN";
const STS: &str = "AWS_ENDPOINT_URL_STS";
const POD_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const POD_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const TASK_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const METADATA: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
const ROLE: [&str; 8] = [WEB_TOKEN, ROLE_ARN, "AWS_ROLE_SESSION_NAME", STS, POD_URI, POD_TOKEN, TASK_URI, METADATA];
/// In these two, the first name that is set counts.
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const ENDPOINTS: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
const CHECKSUM: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";
const VIRTUAL_HOST: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KMS_KEY: &str = "AWS_SSE_KMS_KEY_ID";
const OPTIONS: [&str; 5] = [CA_BUNDLE, CHECKSUM, VIRTUAL_HOST, ENCRYPTION, KMS_KEY];

fn names() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().chain(REGIONS).chain(ENDPOINTS).chain(OPTIONS).chain(ROLE)
}

type Reader = fn(&Path) -> Result<S3Settings>;

/// The server and the credentials for `s3://` URLs.
#[derive(Clone, Default)]
pub struct S3Settings {
    values: BTreeMap<&'static str, String>,
    /// Where renewed keys are found.
    file: Option<(PathBuf, Reader)>,
    /// True if the credentials of a role may be requested from the cloud when there are no fixed keys.
    pub instance_credentials: bool,
}

impl fmt::Debug for S3Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

impl S3Settings {
    /// From `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and the other variables in `docs/backup.md`.
    pub fn from_environment() -> Self {
        let value = |name| Some((name, std::env::var(name).ok().filter(|value| !value.is_empty())?));
        Self { values: names().filter_map(value).collect(), ..Self::default() }
    }

    /// From lines `NAME=VALUE` with the same names; as in a shell, `export` and quotes are allowed.
    /// Errors quote nothing of the text.
    pub fn parse(text: &str) -> Result<Self> {
        let mut settings = Self::default();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let known = line.strip_prefix("export ").unwrap_or(line).split_once('=').and_then(|(name, value)| {
                Some((names().find(|known| known.eq_ignore_ascii_case(name.trim()))?, value.trim()))
            });
            let Some((name, value)) = known else {
                return Err(Error::Refused(format!(
                    "line {number}: expected NAME=VALUE with a known name, such as {KEY_ID}"
                )));
            };
            let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
            let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
            if !value.is_empty() {
                settings.values.insert(name, value.to_owned());
            }
        }
        Ok(settings)
    }

    /// From a file, whose keys are read again before each request. If it names no role, the environment may.
    #[doc(hidden)]
    pub fn from_file(path: &Path, read: Reader) -> Result<Self> {
        let mut settings = read(path)?;
        if settings.first(&ROLE).is_none() {
            settings.values.extend(Self::from_environment().values.into_iter().filter(|it| ROLE.contains(&it.0)));
        }
        // A pipe can be read only once.
        settings.file = (path.is_file() && settings.has(KEY_ID)).then(|| (path.to_owned(), read));
        Ok(settings)
    }

    /// The same with the file's keys, if those have changed. The server stays: another one would be another location.
    pub(crate) fn renewed(&self) -> Result<Option<Self>> {
        let Some((path, read)) = &self.file else { return Ok(None) };
        let mut values = read(path)?.values;
        values.retain(|name, _| KEYS.contains(name));
        values.extend(self.values.clone().into_iter().filter(|(name, _)| !KEYS.contains(name)));
        Ok((values != self.values).then(|| Self { values, file: self.file.clone(), instance_credentials: false }))
    }

    fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.values.get(*name)).map(String::as_str)
    }

    /// Whether `name` has the second of its two possible values.
    fn is_on(&self, name: &str, [off, on]: [&str; 2]) -> Result<bool> {
        match self.first(&[name]).unwrap_or(off).to_lowercase() {
            value if value == on || value == off => Ok(value == on),
            _ => Err(Error::Refused(format!("{name} must be {off} or {on}"))),
        }
    }

    fn check(&self) -> Result<()> {
        let refused = |text| Err(Error::Refused(text));
        let has_keys = self.has(KEY_ID);
        if has_keys != self.has(SECRET_KEY) || !(has_keys || self.instance_credentials) {
            return refused(format!(
                "no S3 credentials: set {KEY_ID} and {SECRET_KEY}, or use --s3-credentials-file or, for a role, \
                 --s3-instance-credentials"
            ));
        }
        // The library would use the machine's role, or no encryption, instead.
        let pairs = [(WEB_TOKEN, ROLE_ARN), (POD_URI, POD_TOKEN), (POD_TOKEN, POD_URI), (KMS_KEY, ENCRYPTION)];
        for (name, value) in self.values.iter().filter(|(name, _)| !(has_keys && ROLE.contains(name))) {
            if let Some((_, other)) = pairs.iter().find(|(one, other)| one == name && !self.has(other)) {
                return refused(format!("{name} requires {other}"));
            }
            // The client panics on what cannot be put into a header or a URL.
            if ![WEB_TOKEN, POD_TOKEN, CA_BUNDLE].contains(name) && !value.bytes().all(|it| it.is_ascii_graphic()) {
                return refused(format!("{name} contains an invalid character"));
            }
            let is_url = ENDPOINTS.contains(name) || [STS, POD_URI, METADATA].contains(name);
            let is_valid = |url: Url| matches!(url.scheme(), "http" | "https") && url.username().is_empty();
            if is_url && !Url::parse(value).is_ok_and(is_valid) {
                return refused(format!("{name} must be http://HOST[:PORT] or https://HOST[:PORT]"));
            }
        }
        Ok(())
    }

    fn client_options(&self) -> Result<ClientOptions> {
        let is_plain = self.first(&ENDPOINTS).is_some_and(|endpoint| endpoint.starts_with("http://"));
        let options = ClientOptions::new()
            .with_timeout(Duration::from_secs(120))
            .with_allow_http(is_plain)
            .with_no_system_certificates(is_plain && self.has(KEY_ID));
        let Some(path) = self.first(&[CA_BUNDLE]) else { return Ok(options) };
        let refused = |reason: &str| Error::Refused(format!("{CA_BUNDLE} {path}: {reason}"));
        let pem = std::fs::read(path).map_err(|error| refused(&error.to_string()))?;
        let certificates = Certificate::from_pem_bundle(&pem).ok().filter(|found| !found.is_empty());
        let certificates = certificates.ok_or_else(|| refused("expected certificates in PEM format"))?;
        Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
    }

    pub(crate) fn builder(&self, bucket: &str) -> Result<AmazonS3Builder> {
        self.check()?;
        let is_virtual = self.is_on(VIRTUAL_HOST, ["false", "true"])?;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_client_options(self.client_options()?)
            .with_virtual_hosted_style_request(is_virtual);
        for name in KEYS.into_iter().chain(ROLE).chain([ENCRYPTION, KMS_KEY]) {
            builder = match self.first(&[name]) {
                Some(url) if name == METADATA => builder.with_metadata_endpoint(url.trim_end_matches('/')),
                Some(value) => builder.with_config(name.to_lowercase().parse().expect("a name of the library"), value),
                None => builder,
            };
        }
        if let Some(region) = self.first(&REGIONS) {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = self.first(&ENDPOINTS) {
            let host = if is_virtual { format!("://{bucket}.") } else { "://".to_owned() };
            builder = builder.with_endpoint(endpoint.trim_end_matches('/').replacen("://", &host, 1));
        }
        let always = self.is_on(CHECKSUM, ["when_required", "when_supported"])?;
        Ok(if always { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_not_shown() {
        let settings = S3Settings::parse("# keys\naws_access_key_id = AKID\nAWS_SECRET_ACCESS_KEY=s3cret\n").unwrap();
        assert!(!format!("{settings:?}").contains("s3cret"));
        assert!(!S3Settings::parse("s3cret").unwrap_err().to_string().contains("s3cret"));
    }

    /// No client is built, so nothing can be sent.
    #[test]
    fn settings_reach_the_library_and_half_a_role_is_refused() {
        let builder = |text: String| {
            S3Settings { instance_credentials: true, ..S3Settings::parse(&text).unwrap() }.builder("bucket")
        };
        for (text, key, value) in [
            (format!("{TASK_URI}=/task"), "container_credentials_relative_uri", "/task"),
            ("AWS_ROLE_SESSION_NAME=n".to_owned(), "role_session_name", "n"),
            ("AWS_DEFAULT_REGION=b".to_owned(), "region", "b"),
            ("AWS_REGION=a\nAWS_DEFAULT_REGION=b".to_owned(), "region", "a"),
            (
                format!("{VIRTUAL_HOST}=true\nAWS_ENDPOINT_URL_S3=http://localhost/"),
                "endpoint",
                "http://bucket.localhost",
            ),
            (format!("{CHECKSUM}=WHEN_SUPPORTED"), "checksum_algorithm", "sha256"),
            (format!("{ENCRYPTION}=aws:kms\n{KMS_KEY}=k"), "sse_kms_key_id", "k"),
        ] {
            assert_eq!(builder(text).unwrap().get_config_value(&key.parse().unwrap()).as_deref(), Some(value));
        }
        for name in [WEB_TOKEN, POD_URI, POD_TOKEN, KMS_KEY] {
            assert!(builder(format!("{name}=x")).unwrap_err().to_string().contains("requires"), "{name}");
        }
    }

    #[test]
    fn an_empty_value_is_not_set() {
        let settings = S3Settings::parse("AWS_SESSION_TOKEN=\nAWS_REGION= \n").unwrap();
        assert!(settings.values.is_empty());
    }

    #[test]
    fn a_client_without_keys_is_not_created() {
        for text in ["", "AWS_ACCESS_KEY_ID=a"] {
            let refused = S3Settings::parse(text).unwrap().builder("bucket").unwrap_err();
            assert!(refused.to_string().starts_with("no S3 credentials"));
        }
    }

    #[test]
    fn a_credentials_file_may_be_written_for_a_shell() {
        let values = |text| S3Settings::parse(text).unwrap().values;
        let clean = values("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b=\n");
        assert_eq!(clean.len(), 2);
        assert_eq!(values("export AWS_ACCESS_KEY_ID=\"id\"\n\naws_secret_access_key = 'a/b='\nAWS_REGION=''"), clean);
    }
}
