//! An S3 bucket as a target.
//! Without fixed keys nothing is contacted, unless instance credentials were asked for.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};

use crate::target::check_name;
use crate::{Error, Listing, Result, Target};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
const REGION: &str = "AWS_REGION";
const ENDPOINT: &str = "AWS_ENDPOINT_URL";
const NAMES: [&str; 5] = [KEY_ID, SECRET_KEY, SESSION_TOKEN, REGION, ENDPOINT];
const RETRIES_MAX: usize = 4;

/// The server and the credentials for `s3://` URLs.
#[derive(Clone, Default)]
pub struct S3Settings {
    values: BTreeMap<&'static str, String>,
    /// True if credentials may be requested from the cloud's metadata service when there are no fixed keys.
    pub instance_credentials: bool,
}

impl fmt::Debug for S3Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

impl S3Settings {
    /// From `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`, `AWS_REGION` and `AWS_ENDPOINT_URL`.
    pub fn from_environment() -> Self {
        let value = |name| Some((name, std::env::var(name).ok().filter(|value| !value.is_empty())?));
        Self { values: NAMES.into_iter().filter_map(value).collect(), instance_credentials: false }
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
                Some((NAMES.into_iter().find(|known| known.eq_ignore_ascii_case(name.trim()))?, value.trim()))
            });
            let Some((name, value)) = known else {
                return Err(Error::Refused(format!("line {number}: expected NAME=VALUE with {}", NAMES.join(", "))));
            };
            let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
            let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
            if !value.is_empty() {
                settings.values.insert(name, value.to_owned());
            }
        }
        Ok(settings)
    }

    /// `text` without credentials. Servers quote the access key and the token in their errors.
    fn redact(&self, text: String) -> String {
        let secrets = [SESSION_TOKEN, SECRET_KEY, KEY_ID].into_iter().filter_map(|name| self.values.get(name));
        let text = secrets.fold(text, |text, secret| text.replace(secret, "[redacted]"));
        // Instance credentials are not known here, so of an XML error only the code is kept.
        let Some((before, body)) = text.split_once('<') else { return text };
        let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
        format!("{before}{}", code.map_or("", |(code, _)| code))
    }
}

/// The target of an `s3://` URL. Its calls need a tokio runtime.
#[derive(Debug)]
pub struct S3Target {
    store: Redacted,
    prefix: String,
    settings: S3Settings,
}

struct Redacted(AmazonS3);

impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AmazonS3")
    }
}

impl S3Target {
    /// The target below `prefix` in `bucket`. Nothing is sent yet.
    pub fn new(bucket: &str, prefix: &str, settings: &S3Settings) -> Result<Self> {
        let value = |name| settings.values.get(name);
        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: Duration::from_secs(30), ..RetryConfig::default() };
        let options = ClientOptions::new()
            .with_timeout(Duration::from_secs(120))
            .with_allow_http(value(ENDPOINT).is_some_and(|endpoint| endpoint.starts_with("http://")));
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_client_options(options)
            .with_disable_bulk_delete(true);
        match (value(KEY_ID), value(SECRET_KEY)) {
            (Some(id), Some(secret)) => builder = builder.with_access_key_id(id).with_secret_access_key(secret),
            (None, None) if settings.instance_credentials => {}
            _ => {
                return Err(Error::Refused(format!(
                    "no S3 credentials: set {KEY_ID} and {SECRET_KEY}, or use --s3-credentials-file or \
                     --s3-instance-credentials"
                )));
            }
        }
        // The client panics on what cannot be put into a header or a URL.
        if let Some((name, _)) = settings.values.iter().find(|(_, it)| !it.bytes().all(|b| b.is_ascii_graphic())) {
            return Err(Error::Refused(format!("{name} contains an invalid character")));
        }
        if let Some(token) = value(SESSION_TOKEN) {
            builder = builder.with_token(token);
        }
        if let Some(region) = value(REGION) {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = value(ENDPOINT) {
            let is_valid = |url: reqwest::Url| matches!(url.scheme(), "http" | "https") && url.username().is_empty();
            if !reqwest::Url::parse(endpoint).is_ok_and(is_valid) {
                return Err(Error::Refused(format!("{ENDPOINT} must be http://HOST[:PORT] or https://HOST[:PORT]")));
            }
            builder = builder.with_endpoint(endpoint);
        }
        // Fails only if a provider is installed already.
        #[allow(deprecated, reason = "the other provider, aws-lc-rs, needs CMake")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let store = builder.build().map_err(|error| Error::Refused(settings.redact(error.to_string())))?;
        Ok(Self { store: Redacted(store), prefix: prefix.to_owned(), settings: settings.clone() })
    }

    fn path(&self, name: &str) -> Result<Path> {
        Path::parse(format!("{}/{}", self.prefix, check_name(name)?)).map_err(|error| Error::Refused(error.to_string()))
    }

    fn failure(&self, name: &str, error: &object_store::Error) -> Error {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let reason = self.settings.redact(error.to_string());
        // The library has no variant for a full server, or for a listing that was refused.
        let has_status = |status| reason.contains(&format!("status code: {status} "));
        match error {
            NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. } => {
                Error::unusable(name, format!("the S3 server refused access: {reason}"))
            }
            _ if [401, 403, 404, 507].into_iter().any(has_status) => Error::unusable(name, reason),
            _ => Error::unavailable(name, reason),
        }
    }
}

/// Repeats a read whose response breaks off. The library does so neither for a listing nor for "not found".
async fn read<T, F: Future<Output = object_store::Result<T>>>(request: impl Fn() -> F) -> object_store::Result<T> {
    for _ in 0..RETRIES_MAX {
        match request().await {
            // Only the text tells whether the library has used up its own retries.
            Err(error)
                if has_broken_off(&error) && !error.to_string().contains(&format!("after {RETRIES_MAX} retries")) => {}
            result => return result,
        }
    }
    request().await
}

fn has_broken_off(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<HttpError>() {
        Some(error) => !matches!(error.kind(), HttpErrorKind::Connect | HttpErrorKind::Timeout),
        None => error.source().is_some_and(has_broken_off),
    }
}

impl Target for S3Target {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let stored = self.store.0.put(&self.path(name)?, content.into()).await;
            stored.map(drop).map_err(|error| self.failure(name, &error))
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let path = self.path(name)?;
            match read(|| self.store.0.get(&path)).await {
                Ok(response) => response.bytes().await.map_err(|error| self.failure(name, &error)),
                Err(object_store::Error::NotFound { .. }) => Err(Error::NotFound { file: name.to_owned() }),
                Err(error) => Err(self.failure(name, &error)),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        Box::pin(async move {
            let path = self.path(folder)?;
            let found = read(|| self.store.0.list_with_delimiter(Some(&path))).await;
            let found = found.map_err(|error| self.failure(folder, &error))?;
            let name = |path: &Path| path.filename().map(str::to_owned);
            let mut listing = Listing {
                files: found.objects.iter().filter_map(|object| name(&object.location)).collect(),
                folders: found.common_prefixes.iter().filter_map(name).collect(),
            };
            listing.files.sort();
            listing.folders.sort();
            Ok(listing)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match self.store.0.delete(&self.path(name)?).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.failure(name, &error)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_not_shown() {
        let settings = S3Settings::parse("# keys\naws_access_key_id = AKID\nAWS_SECRET_ACCESS_KEY=s3cret\n").unwrap();
        assert_eq!(settings.redact("AKID and s3cret".into()), "[redacted] and [redacted]");
        assert_eq!(settings.redact("403: <?xml?><Error><Code>Denied</Code><Token>t</Token>".into()), "403: Denied");
        assert!(!format!("{settings:?}").contains("s3cret"));
        assert!(!S3Settings::parse("s3cret").unwrap_err().to_string().contains("s3cret"));
    }

    #[tokio::test]
    async fn a_read_that_the_library_has_repeated_is_not_repeated_again() {
        use std::io::{BufRead as _, BufReader};
        let (listener, (seen, requests)) =
            (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), std::sync::mpsc::channel());
        let text = format!("{KEY_ID}=id\n{SECRET_KEY}=key\n{ENDPOINT}=http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for stream in listener.incoming().take(100).map(|it| it.unwrap()) {
                seen.send(BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty())).unwrap();
            }
        });
        let target = S3Target::new("bucket", "", &S3Settings::parse(&text).unwrap()).unwrap();
        assert!(target.get("file").await.unwrap_err().is_retryable());
        assert_eq!(requests.try_iter().count(), RETRIES_MAX + 1);
    }

    #[test]
    fn an_empty_value_is_not_set() {
        let settings = S3Settings::parse("AWS_SESSION_TOKEN=\nAWS_REGION= \n").unwrap();
        assert_eq!(settings.redact("timed out".into()), "timed out");
        assert!(settings.values.is_empty());
    }

    #[test]
    fn a_client_without_keys_is_not_created() {
        for text in ["", "AWS_ACCESS_KEY_ID=a"] {
            let refused = S3Target::new("bucket", "", &S3Settings::parse(text).unwrap()).unwrap_err();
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
