//! What a support bundle says of an error whose keys are not marked. No byte of the error's text is copied:
//! the text only selects among constants of this program and of the operating system. An unknown cause becomes `?`.

use std::io;
use std::sync::LazyLock;

use nokv_proto::errors;
use nokv_proto::nokvpb::Job;

/// Parts of NoKV's messages, separated by commas. Each has several words, unlike most keys.
const PHRASES: &str = "\
    cannot connect, cannot listen, connection lost, connection stalled, connection was closed, did not respond, \
    no address is known, no response, timed out, \
    authentication failed, invalid token, not a node certificate, permission denied, \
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
/// The same of libraries.
const OF_LIBRARIES: &str = "\
    dns error, failed to lookup address information, Name or service not known, Temporary failure in name resolution, \
    transport error, invalid peer certificate, received fatal alert";
/// The outcomes of requests, the kinds of expiry, and the steps of operators and of placement's members.
const LABELS: &str = "\
    ok, key_error, region_error, refused, given_up, redis, buckets, indexes, \
    transfer leader, merge into region, split, add learner, promote to voter, demote peer, remove peer";
/// No kind or state of a job has a higher number.
const JOB_VARIANT_MAX: i32 = 63;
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

/// The known label with which `text` begins, or `?`.
pub(super) fn known_label(text: &str) -> &'static str {
    static OF_JOBS: LazyLock<Vec<String>> = LazyLock::new(|| {
        let jobs = (0..=JOB_VARIANT_MAX).map(|number| Job { kind: number, state: number, ..Job::default() });
        jobs.flat_map(|job| [job.kind_name(), job.state_name()]).collect()
    });
    let is_end = |rest: &str| rest.is_empty() || rest.starts_with([' ', ':']);
    let mut known = LABELS.split(", ").chain(OF_JOBS.iter().map(String::as_str));
    known.find(|label| text.strip_prefix(*label).is_some_and(is_end)).unwrap_or("?")
}

/// The lifetime of the result guarantees that it has nothing of `text`.
fn known_parts(text: &str) -> Vec<&'static str> {
    static OF_SYSTEM: LazyLock<Vec<String>> =
        LazyLock::new(|| (1..=ERRNO_MAX).map(|number| io::Error::from_raw_os_error(number).to_string()).collect());
    // RocksDB leaves out the number.
    let of_system = OF_SYSTEM.iter().flat_map(|it| [Some(it.as_str()), it.split(" (").next()]).flatten();
    let known = PHRASES.split(", ").chain(OF_LIBRARIES.split(", ")).chain(OF_S3).chain(of_system);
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
    use std::path::Path;

    use super::*;

    /// Adds the code under `path`, without tests, comments and this file.
    fn read_code(path: &Path, code: &mut String) {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.contains("test") || name == "examples" || path.ends_with("diagnostics/cause.rs") {
            return;
        }
        if path.is_dir() {
            path.read_dir().unwrap().for_each(|entry| read_code(&entry.unwrap().path(), code));
        } else if name.ends_with(".rs") {
            let text = std::fs::read_to_string(path).unwrap();
            let lines = text.lines().take_while(|line| *line != "mod tests {").map(str::trim_start);
            code.extend(lines.filter(|line| !line.starts_with("//")).map(|line| line.trim_end_matches('\\')));
        }
    }

    #[test]
    fn every_phrase_is_still_in_the_code() {
        let (root, mut code) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), String::new());
        for folder in
            "access client engine gateway nokv percolator placement proto raftstore server transport".split(' ')
        {
            read_code(&root.join(folder), &mut code);
        }
        let all = PHRASES.split(", ").chain(LABELS.split(", ")).chain(["a planted phrase"]);
        assert_eq!(Vec::from_iter(all.filter(|phrase| !code.contains(*phrase))), ["a planted phrase"]);
    }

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
