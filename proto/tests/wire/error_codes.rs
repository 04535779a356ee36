//! Error codes: the code decides whatever the words are, messages of release 0.2 are still understood, and a key or a
//! name cannot pass for either.

use nokv_proto::errors::{self, ErrorCode, Tagged, code_of, released};
use nokv_proto::pdpb::{Error, ErrorType};

/// Messages as release 0.2 words them. `@` stands for a key or a name.
const RELEASED: [(&str, Option<ErrorCode>); 14] = [
    (
        "this node has to know who asks: show a certificate (--certs-dir), or a token that counts (--token-file)",
        Some(ErrorCode::Unauthenticated),
    ),
    (
        "this node has to know who asks, and too many tokens from this address were unknown: look at what is sent",
        Some(ErrorCode::Unauthenticated),
    ),
    ("user @ may not read raw @; see `nokv auth check`", Some(ErrorCode::PermissionDenied)),
    (
        "user @ has not the right to monitor; an administrator can give a role with it (`nokv role`)",
        Some(ErrorCode::PermissionDenied),
    ),
    (
        "timestamp 5 is below the safe point 70: garbage collection may have removed older versions",
        Some(ErrorCode::SnapshotTooOld),
    ),
    ("timestamp 5 is below the safe point 70: what it would read may be gone", Some(ErrorCode::SnapshotTooOld)),
    ("timestamp 9 lies 4 ms ahead of the cluster's clock, which is at 5: read at", Some(ErrorCode::TimestampInFuture)),
    ("PessimisticLockNotFound: key @", Some(ErrorCode::LockLost)),
    ("store 2 is another directory's: a directory that was emptied or copied", Some(ErrorCode::StoreIdTaken)),
    ("key @ exists already", Some(ErrorCode::KeyExists)),
    ("the space @ was dropped; open it again to begin an empty one", Some(ErrorCode::SpaceDropped)),
    ("key @ is too long", None),
    ("user @ has the role @; take it away first", None),
    ("store 2 is at @ already; a new store takes its place", None),
];

/// Keys and names that contain each phrase and each tag.
fn misleading_names() -> Vec<String> {
    let tags = ErrorCode::ALL.iter().map(|code| errors::tag(*code, "x"));
    let phrases = RELEASED.iter().map(|(text, _)| text.replace('@', "\"bob\""));
    let others = ["apple", "\" has not the right to ", "\\", "try again", "x already", "there is no "];
    tags.chain(phrases).chain(others.map(str::to_owned)).map(|name| format!("{name:?}")).collect()
}

fn header(kind: ErrorType, message: &str) -> Option<ErrorCode> {
    code_of(&errors::of_header(&Error { r#type: kind.into(), message: message.to_owned() }))
}

#[test]
fn messages_of_release_0_2_are_understood_whatever_key_they_quote() {
    for name in misleading_names() {
        for (text, code) in RELEASED {
            let text = text.replace('@', &name);
            assert_eq!(code_of(&text), code, "{text}");
            assert_eq!(code_of(&errors::context("placement", &text)), code, "{text}");
        }
        for (text, code) in [
            (format!("there is no snapshot {name}"), ErrorCode::NotFound),
            (format!("there is a keyspace {name} already"), ErrorCode::AlreadyExists),
            (format!("keyspace {name} cannot go from enabled to archived"), ErrorCode::Refused),
        ] {
            assert_eq!(code_of(&errors::of_placement("", &text)), Some(code), "{text}");
        }
        for (text, code) in [
            ("region 2 was not merged: its leader is new; try again in a moment".to_owned(), ErrorCode::TryAgain),
            ("the members of region 2 were not changed: x; try again later".to_owned(), ErrorCode::TryAgain),
            ("region 2 was not merged: the regions are not neighbours".to_owned(), ErrorCode::Refused),
            (format!("region 2 begins at {name} already"), ErrorCode::Refused),
        ] {
            assert_eq!(code_of(&errors::of_admin("", &text)), Some(code), "{text}");
        }
    }
    let too_old = errors::with_tag(RELEASED[4].0);
    let too_old = Tagged::parse(&too_old).unwrap();
    assert_eq!((too_old.number("version"), too_old.number("safe_point")), (Some(5), Some(70)));
    assert_eq!(header(ErrorType::DuplicatedEntry, RELEASED[8].0), Some(ErrorCode::StoreIdTaken));
    assert_eq!(header(ErrorType::DuplicatedEntry, "store 2 is at x already"), Some(ErrorCode::AlreadyExists));
    assert!(released::step_names_store("make the peer on store 1 a voter", 1));
    assert!(!released::step_names_store("remove the peer on store 12", 1));
}

#[test]
fn the_code_decides_whatever_the_words_are() {
    let words = RELEASED.iter().map(|(text, _)| *text).chain(["blah", "there is no x", "x already", "try again"]);
    for words in words {
        for &code in ErrorCode::ALL {
            let text = errors::tag(code, words);
            assert_eq!(code_of(&text), Some(code), "{text}");
            assert_eq!(code_of(&errors::context("store 1", &text)), Some(code), "{text}");
            assert_eq!(code_of(&errors::of_placement(code.name(), words)), Some(code), "{text}");
            assert_eq!(code_of(&errors::of_admin(code.name(), words)), Some(code), "{text}");
            assert_eq!(header(ErrorType::Unknown, &text), Some(code), "{text}");
        }
        // A code of a later release does not fall back to the words.
        assert_eq!(code_of(&format!("[backup_running id=7] {words}")), Some(ErrorCode::Refused));
        assert_eq!(code_of(&errors::of_placement("backup_running", words)), Some(ErrorCode::Refused));
    }
    assert_eq!(header(ErrorType::EntryNotFound, "blah"), Some(ErrorCode::NotFound));
    let later = nokv_proto::try_again!("blah", "later");
    assert!(code_of(later) == Some(ErrorCode::TryAgain) && later.contains(released::TRY_AGAIN));
}

#[test]
fn people_see_the_usual_terms_and_no_tag() {
    for (text, shown) in [
        ("[not_found] there is no snapshot \"a\"", "snapshot \"a\" not found"),
        ("[already_exists] there is a token \"a\" already", "token \"a\" already exists"),
        ("[not_found] blah", "blah"),
        ("[permission_denied] blah", "permission denied: blah"),
        ("[unauthenticated] blah", "authentication failed: blah"),
        ("[unauthenticated] placement: this node has to know who asks: blah", "authentication failed: blah"),
        ("this node has to know who asks, and blah", "authentication failed: blah"),
        (r#"user "eve" has not the right to admin; x"#, r#"permission denied: user "eve" lacks the admin right; x"#),
        (
            r#"[permission_denied] user "eve" may not read "\xffNK\x00"; see `nokv auth check`"#,
            r#"permission denied: user "eve" may not read this Redis database, bucket or space; see `nokv auth check`"#,
        ),
        (
            r#"[permission_denied] user "eve" may not read all keys from "a" to "\xffNK""#,
            r#"permission denied: user "eve" may not read all keys from "a" to "\xffNK""#,
        ),
        (
            "store 2 is another directory's: blah",
            "store 2 is registered with another directory; use that data directory, or join as a new store with an \
             empty one and omit --store-id",
        ),
        ("[snapshot_too_old version=5 safe_point=70] blah", "blah"),
        ("[::1] is not an address", "[::1] is not an address"),
    ] {
        assert_eq!(errors::plain(text), shown);
    }
}

#[test]
fn the_manual_has_the_table_of_codes() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/errors.md")).unwrap();
    let documented: Vec<_> = page.lines().filter(|line| line.starts_with("| `")).collect();
    let row = |code: &ErrorCode| format!("| `{code}` | {} | {} |", code.meaning(), code.action());
    assert_eq!(documented, ErrorCode::ALL.iter().map(row).collect::<Vec<_>>());
}
