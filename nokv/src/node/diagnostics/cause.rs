//! What a support bundle says of an error whose keys are not marked. No byte of the error's text is copied:
//! the text only selects among constants of this program and of the operating system. An unknown cause becomes `?`.

use std::io;
use std::sync::LazyLock;

use nokv_proto::errors;

/// Parts of the messages of NoKV and its libraries, separated by commas. Each has several words, unlike most keys.
const PHRASES: &str = "\
    cannot connect, cannot listen, connection lost, connection stalled, connection was closed, did not respond, \
    dns error, failed to lookup address information, no address is known, no response, timed out, transport error, \
    Name or service not known, Temporary failure in name resolution, \
    authentication failed, invalid peer certificate, invalid token, not a node certificate, permission denied, \
    received fatal alert, \
    belongs to cluster, catching up, cluster mismatch, has --cluster-name, has --join, has --no-placement, \
    has no quorum, is a node of cluster, is shutting down, is starting, no listed node has a cluster, \
    no longer a member, no placement leader, placement is unavailable, store id mismatch, waiting to join, \
    was removed from the cluster, \
    epoch does not match, is being merged, is not in region, leader changed, no leader, no replica is left, \
    not leader, not the leader, server is busy, \
    already exists, exceeds the limit, is locked, not found, remained locked, safe point, too large, was aborted, \
    write conflict, \
    backup file, cannot open, checksum does not match, checksum mismatch, could not access, engine: corrupt, \
    in the backup location, in use by another process, is corrupt, is damaged, is encrypted, newer version";
/// Error codes of S3.
const OF_S3: [&str; 5] =
    ["AccessDenied", "ExpiredToken", "InvalidAccessKeyId", "NoSuchBucket", "SignatureDoesNotMatch"];
/// The highest error number of Linux.
const ERRNO_MAX: i32 = 133;

/// The error's code and the known phrases in its text, with `?` for everything else.
pub(crate) fn redacted_cause(text: &str) -> String {
    let code = errors::code_of(text).map(|code| format!("[{code}] ")).unwrap_or_default();
    code + &known_parts(&errors::plain(text)).join(" ")
}

/// The lifetime of the result guarantees that it has nothing of `text`.
fn known_parts(text: &str) -> Vec<&'static str> {
    static OF_SYSTEM: LazyLock<Vec<String>> =
        LazyLock::new(|| (1..=ERRNO_MAX).map(|number| io::Error::from_raw_os_error(number).to_string()).collect());
    // RocksDB leaves out the number.
    let of_system = OF_SYSTEM.iter().flat_map(|it| [Some(it.as_str()), it.split(" (").next()]).flatten();
    let known = PHRASES.split(", ").chain(OF_S3).chain(of_system);
    let mut found = Vec::from_iter(known.filter_map(|phrase| Some((text.find(phrase)?, phrase))));
    found.sort_by_key(|(start, phrase)| (*start, std::cmp::Reverse(phrase.len())));
    let unknown = |gap: &str| (!gap.trim_matches([' ', ':']).is_empty()).then_some("?");
    let (mut parts, mut end) = (Vec::new(), 0);
    for (start, phrase) in found {
        // A phrase that overlaps the previous one has no gap before it.
        let Some(gap) = text.get(end..start) else { continue };
        parts.extend(unknown(gap));
        parts.push(phrase);
        end = start + phrase.len();
    }
    parts.extend(text.get(end..).and_then(unknown));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_stay() {
        for (text, expected) in [
            ("", ""),
            ("file:///mnt/b: Not a directory (os error 20)", "? Not a directory (os error 20)"),
            ("IO error: 7.sst: No space left on device", "? No space left on device"),
            ("[aborted] write conflict: key ann was written", "[aborted] write conflict ?"),
            ("[ann] smith", "[refused] ?"),
        ] {
            assert_eq!(redacted_cause(text), expected);
        }
    }

    #[test]
    fn a_key_goes_whatever_it_looks_like() {
        for key in ["ann", "ann smith", "locked", "4711", "user:42", "/home/ann", "s3://ann", "\"ann\"", "größe"] {
            assert_eq!(redacted_cause(key), "?");
            assert_eq!(redacted_cause(&format!("{key} is locked, as is {key}")), "? is locked ?");
        }
    }
}
