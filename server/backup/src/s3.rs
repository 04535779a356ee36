//! An S3 bucket as a target.
//! Its errors have their causes and the server's message, but no credentials.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use parking_lot::Mutex;

use crate::target::check_name;
use crate::{Error, Listing, Result, S3Settings, Target};

const RETRIES_MAX: usize = 4;
/// A longer word in a server's message is taken for a token.
const WORD_BYTES_MAX: usize = 256;
const TRUST: &str = "install the system's CA certificates, or set AWS_CA_BUNDLE to a file with the server's CA";

type Cause = dyn std::error::Error + 'static;

/// The target of an `s3://` URL. Its calls need a tokio runtime.
pub struct S3Target {
    bucket: String,
    prefix: String,
    /// Replaced when the keys are.
    client: Mutex<Arc<Client>>,
    /// Object Lock demands a checksum, and some servers reject one. So it is sent once the bucket has asked for it.
    needs_checksum: AtomicBool,
}

impl fmt::Debug for S3Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S3Target({}/{})", self.bucket, self.prefix)
    }
}

struct Client {
    settings: S3Settings,
    store: AmazonS3,
    with_checksum: AmazonS3,
}

impl Client {
    fn new(bucket: &str, settings: S3Settings) -> Result<Arc<Self>> {
        // Fails only if a provider is installed already.
        #[allow(deprecated, reason = "the other provider, aws-lc-rs, needs CMake")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: Duration::from_secs(30), ..RetryConfig::default() };
        let builder = settings.builder(bucket)?.with_retry(retry).with_disable_bulk_delete(true);
        let build = |it: AmazonS3Builder| it.build().map_err(|error| Error::Refused(describe(&error, &[])));
        let store = build(builder.clone())?;
        let builder = builder.with_credentials(store.credentials().clone()).with_checksum_algorithm(Checksum::SHA256);
        Ok(Arc::new(Self { settings, store, with_checksum: build(builder)? }))
    }
}

/// One call of the target.
struct Request<'a> {
    name: &'a str,
    path: Path,
    client: Arc<Client>,
    credential: Arc<AwsCredential>,
    /// Why the credentials file is not in use.
    stale: Option<Error>,
}

impl S3Target {
    /// The target below `prefix` in `bucket`. Nothing is sent yet.
    pub fn new(bucket: &str, prefix: &str, settings: &S3Settings) -> Result<Self> {
        let client = Mutex::new(Client::new(bucket, settings.clone())?);
        Ok(Self { bucket: bucket.to_owned(), prefix: prefix.to_owned(), client, needs_checksum: false.into() })
    }

    async fn renew(&self) -> Result<()> {
        let (old, bucket) = (self.client.lock().clone(), self.bucket.clone());
        let renew = move || old.settings.renewed()?.map(|settings| Client::new(&bucket, settings)).transpose();
        if let Some(new) = tokio::task::spawn_blocking(renew).await.map_err(|it| Error::Refused(it.to_string()))?? {
            *self.client.lock() = new;
        }
        Ok(())
    }

    async fn request<'a>(&self, name: &'a str) -> Result<Request<'a>> {
        self.request_unchecked(check_name(name)?).await
    }

    async fn request_unchecked<'a>(&self, name: &'a str) -> Result<Request<'a>> {
        let path = Path::parse(format!("{}/{name}", self.prefix));
        let path = path.map_err(|error| Error::Refused(error.to_string()))?;
        // The file may be half written, and the previous keys still valid.
        let stale = self.renew().await.err();
        let client = self.client.lock().clone();
        let credential = client.store.credentials().get_credential().await.map_err(|error| {
            Error::unavailable(name, format!("could not get the credentials of the role: {}", describe(&error, &[])))
        })?;
        Ok(Request { name, path, client, credential, stale })
    }
}

impl Request<'_> {
    fn failure(&self, error: &object_store::Error) -> Error {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let AwsCredential { key_id, secret_key, token } = &*self.credential;
        let mut reason = describe(error, &[token.as_deref().unwrap_or_default(), secret_key, key_id]);
        reason.extend(self.stale.as_ref().map(|error| format!("; the credentials were not reloaded: {error}")));
        // The library has no variant for some statuses, such as that of a full server.
        let has_status = |status| reason.contains(&format!("status code: {status} "));
        let is_permanent = [401, 403, 404, 501, 507].into_iter().any(has_status)
            || has_code(error, &["InvalidRequest", "InvalidArgument", "MissingContentMD5"]);
        match error {
            // The object is in an archive class. The other files of the location can still be read.
            _ if has_code(error, &["InvalidObjectState"]) => Error::damaged(self.name, reason),
            NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. } => {
                Error::unusable(self.name, format!("the S3 server refused access: {reason}"))
            }
            _ if is_permanent => Error::unusable(self.name, reason),
            _ => Error::unavailable(self.name, reason),
        }
    }
}

/// The text of the first XML element `name`.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// True if the server has answered with one of these error codes. The library has its response only as text.
fn has_code(error: &object_store::Error, codes: &[&str]) -> bool {
    element(&error.to_string(), "Code").is_some_and(|code| codes.contains(&code))
}

fn is_absent(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. }) && !has_code(error, &["NoSuchBucket"])
}

/// `error` with its causes. Of a response only the code and the message are kept: other elements quote credentials.
fn describe(error: &Cause, secrets: &[&str]) -> String {
    let (mut text, mut next, mut is_untrusted) = (error.to_string(), error.source(), false);
    while let Some(cause) = next {
        let said = cause.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
        // The second is a system without CA certificates.
        is_untrusted |= matches!(
            cause.downcast_ref(),
            Some(
                rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer) | rustls::Error::General(_)
            )
        );
        // The source of an I/O error skips the error that it wraps.
        next = match cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &Cause),
            None => cause.source(),
        };
    }
    if let Some((before, _)) = text.split_once('<') {
        let said = Vec::from_iter(["Code", "Message"].into_iter().filter_map(|name| element(&text, name))).join(": ");
        let words = said.split_whitespace().map(|word| if word.len() > WORD_BYTES_MAX { "[redacted]" } else { word });
        text = format!("{before}{}", Vec::from_iter(words).join(" "));
    }
    let text = secrets.iter().filter(|it| !it.is_empty()).fold(text, |text, it| text.replace(it, "[redacted]"));
    if is_untrusted { format!("{text}; {TRUST}") } else { text }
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

fn has_broken_off(error: &Cause) -> bool {
    match error.downcast_ref::<HttpError>() {
        Some(error) => !matches!(error.kind(), HttpErrorKind::Connect | HttpErrorKind::Timeout),
        None => error.source().is_some_and(has_broken_off),
    }
}

impl Target for S3Target {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = self.request(name).await?;
            if !self.needs_checksum.load(Ordering::Relaxed) {
                match request.client.store.put(&request.path, content.clone().into()).await {
                    Err(error) if has_code(&error, &["InvalidRequest", "MissingContentMD5"]) => {}
                    stored => return stored.map(drop).map_err(|error| request.failure(&error)),
                }
            }
            let stored = request.client.with_checksum.put(&request.path, content.into()).await;
            stored.map(|_| self.needs_checksum.store(true, Ordering::Relaxed)).map_err(|error| request.failure(&error))
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let request = self.request(name).await?;
            match read(|| request.client.store.get(&request.path)).await {
                Ok(response) => response.bytes().await.map_err(|error| request.failure(&error)),
                Err(error) if is_absent(&error) => Err(Error::NotFound { file: name.to_owned() }),
                Err(error) => Err(request.failure(&error)),
            }
        })
    }

    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = self.request(name).await?;
            match request.client.store.head(&request.path).await {
                Ok(_) => Ok(()),
                // The response to HEAD does not say what is wrong.
                Err(_) => self.get(name).await.map(drop),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        Box::pin(async move {
            let request = self.request_unchecked(if folder.is_empty() { folder } else { check_name(folder)? }).await?;
            let found = read(|| request.client.store.list_with_delimiter(Some(&request.path))).await;
            let found = found.map_err(|error| request.failure(&error))?;
            let name = |path: &Path| path.filename().map(str::to_owned);
            // Some tools store an empty object `FOLDER/`, whose final slash the library strips.
            let files = found.objects.iter().map(|object| &object.location).filter(|&path| *path != request.path);
            let mut listing = Listing {
                files: files.filter_map(name).collect(),
                folders: found.common_prefixes.iter().filter_map(name).collect(),
            };
            listing.files.sort();
            listing.folders.sort();
            Ok(listing)
        })
    }

    fn mount<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Option<String>>> {
        Box::pin(async { Ok(Some("s3".to_owned())) })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = self.request(name).await?;
            match request.client.store.delete(&request.path).await {
                Err(error) if !is_absent(&error) => Err(request.failure(&error)),
                _ => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_the_servers_message_and_no_credentials() {
        let shown = |text: &str| describe(&std::io::Error::other(text), &["AKID", "s3cret", ""]);
        assert_eq!(shown("AKID and s3cret"), "[redacted] and [redacted]");
        let body = "403: <?xml?><Error><Code>Denied</Code><Message>AKID lacks kms:Decrypt</Message><Token>t</Token>";
        assert_eq!(shown(body), "403: Denied: [redacted] lacks kms:Decrypt");
        assert_eq!(shown(&format!("<Code>A</Code><Message>bad {}</Message>", "t".repeat(300))), "A: bad [redacted]");
    }

    #[tokio::test]
    async fn a_read_that_the_library_has_repeated_is_not_repeated_again() {
        use std::io::{BufRead as _, BufReader};
        let (listener, (seen, requests)) =
            (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), std::sync::mpsc::channel());
        let text = format!(
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\nAWS_ENDPOINT_URL=http://{}",
            listener.local_addr().unwrap()
        );
        std::thread::spawn(move || {
            for stream in listener.incoming().take(100).map(|it| it.unwrap()) {
                seen.send(BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty())).unwrap();
            }
        });
        let target = S3Target::new("bucket", "", &S3Settings::parse(&text).unwrap()).unwrap();
        assert!(target.get("file").await.unwrap_err().is_retryable());
        assert_eq!(requests.try_iter().count(), RETRIES_MAX + 1);
    }
}
