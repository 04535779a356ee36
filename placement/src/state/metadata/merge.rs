//! The primary's entries together with a standby's own. A name is the same user or role in both clusters, and the
//! primary defines it. An own entry never keeps a grant on an id that now stands for other data.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_access::{ROOT, Right, Rules};
use nokv_proto::accesspb::{AccessTable, Grant};
use nokv_proto::keyspacepb::KeyspaceMeta;

use super::entries::{MetadataEntries, key};
use crate::state::records::Kind;

/// Spaces, accounts and Redis databases lie behind this prefix, a byte for their kind, and their id.
const SPACES: &[u8] = b"\xffNK";

/// `dropped`: what the primary has removed since the last merge. If it has that name again, it is another user or role.
/// `is_erased`: the keys for which `own` was made are gone. `None` if an entry is invalid.
pub(super) fn merge(
    own: &MetadataEntries,
    primary: &MetadataEntries,
    dropped: &BTreeSet<Bytes>,
    is_erased: bool,
) -> Option<MetadataEntries> {
    let ((mut table, mut keyspaces), (theirs, their_keyspaces)) = (own.decode()?, primary.decode()?);
    let names: BTreeSet<_> = their_keyspaces.iter().map(|it| &it.name).collect();
    let token_names: BTreeSet<_> = theirs.tokens.iter().map(|it| &it.name).collect();
    if (names.len(), token_names.len()) != (their_keyspaces.len(), theirs.tokens.len()) {
        return None;
    }
    let is_replaced = |own: &mut KeyspaceMeta| match their_keyspaces.binary_search_by_key(&own.id(), KeyspaceMeta::id) {
        Ok(at) => their_keyspaces.get(at).is_some_and(|it| it.name != own.name),
        Err(_) => names.contains(&own.name),
    };
    let replaced: BTreeSet<u32> = keyspaces.extract_if(.., is_replaced).map(|it| it.id()).collect();
    drop_grants(&mut table, |grant| match grant.start[..] {
        [b'r' | b'x', a, b, c, ..] => replaced.contains(&u32::from_be_bytes([0, a, b, c])),
        _ => is_erased && grant.start.strip_prefix(SPACES).is_some_and(|rest| rest.len() > 1),
    });
    let kept = MetadataEntries::of(&table, []);
    let exists = |kind, name: &str| {
        let wanted = key(kind, name);
        !dropped.contains(&wanted) && [&kept, primary].iter().any(|it| it.0.contains_key(&wanted))
    };
    table.users.iter_mut().for_each(|user| user.roles.retain(|role| role == ROOT || exists(Kind::Role, role)));
    table.tokens.retain(|token| exists(Kind::User, &token.user));
    for token in table.tokens.iter_mut().filter(|token| token_names.contains(&token.name)) {
        token.name = token.hash.iter().take(8).fold("standby-".to_owned(), |name, byte| format!("{name}{byte:02x}"));
    }
    let mut merged = MetadataEntries::of(&table, &keyspaces);
    merged.0.extend(primary.0.clone());
    Some(merged)
}

/// Drops grants, with the roles, users and tokens that had nothing else.
fn drop_grants(table: &mut AccessTable, is_void: impl Fn(&Grant) -> bool) {
    let emptied = table.roles.extract_if(.., |role| {
        let dropped = role.grants.extract_if(.., |grant| is_void(grant)).count();
        dropped > 0 && role.grants.is_empty() && role.right == 0 && !role.impersonates
    });
    let roles: BTreeSet<_> = emptied.map(|role| role.name).collect();
    let emptied = table.users.extract_if(.., |user| {
        user.roles.extract_if(.., |role| roles.contains(&*role)).count() > 0 && user.roles.is_empty()
    });
    let users: BTreeSet<_> = emptied.map(|user| user.name).collect();
    table.tokens.retain(|token| !users.contains(&token.user));
}

/// The keys of the `chosen` administrators, their roles and tokens, and the entry that enables access control.
pub(super) fn of_administrators(table: &AccessTable, chosen: impl Fn(&str) -> bool) -> BTreeSet<Bytes> {
    // It was checked when it was changed.
    let rules = Rules::compile(table).unwrap_or_default();
    let is_admin = |user: &str| chosen(user) && rules.user(user).is_some_and(|rights| rights.has(Right::Admin));
    let mut keys = BTreeSet::from([key(Kind::Access, "")]);
    for user in table.users.iter().filter(|user| is_admin(&user.name)) {
        keys.insert(key(Kind::User, &user.name));
        keys.extend(user.roles.iter().map(|role| key(Kind::Role, role)));
    }
    keys.extend(table.tokens.iter().filter(|it| is_admin(&it.user)).map(|it| key(Kind::Token, &it.hash)));
    keys
}
