//! A change of users, roles or tokens as the audit log has it: who wanted it, and in words what is so from then on.
//! Tokens themselves are nowhere, and neither are their hashes here.

use std::fmt::Write as _;
use std::net::SocketAddr;

use nokv_access::Caller;
use nokv_engine::ShownKey;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable, Grant, KeySpaces, Operation, Right, Role, User};
use nokv_proto::nokvpb::PlacementChangeResponse;
use tonic::Status;

use super::{Audit, Record};

/// What a call that changes users, roles or tokens is written to the audit log with.
#[derive(Clone, Debug)]
pub(crate) struct AuditedChange {
    audit: Audit,
    address: Option<SocketAddr>,
}

impl AuditedChange {
    pub(crate) fn new(audit: &Audit, address: Option<SocketAddr>) -> Self {
        Self { audit: audit.clone(), address }
    }

    /// # Errors
    /// `UNAVAILABLE` while nothing can be written: then nothing is to be changed either.
    pub(crate) fn check_room(&self) -> Result<(), Status> {
        self.audit.check_room()
    }

    /// Writes who wanted to change what, and what became of it.
    pub(crate) fn note(
        &self,
        caller: &Caller,
        change: &AccessChange,
        answer: &Result<PlacementChangeResponse, Status>,
    ) {
        let outcome = match answer {
            Ok(answer) if answer.refused.is_empty() => "allowed",
            Ok(answer) => &answer.refused,
            Err(status) => status.message(),
        };
        let user = match caller {
            Caller::Node => "node",
            Caller::User(name) => name,
            Caller::Unknown => "",
        };
        self.audit.note(Record {
            user: user.to_owned(),
            address: self.address.map(|address| address.to_string()).unwrap_or_default(),
            call: "nokvpb.Placement/ChangeAccess".to_owned(),
            change: text_of_change(change),
            outcome: outcome.to_owned(),
            ..Record::default()
        });
    }
}

fn text_of_change(change: &AccessChange) -> String {
    match &change.change {
        Some(Change::PutRole(role)) => text_of_role(role),
        Some(Change::DropRole(name)) => format!("drop role {name}"),
        Some(Change::PutUser(user)) => text_of_user(user),
        Some(Change::DropUser(name)) => format!("drop user {name} and revoke the user's tokens"),
        Some(Change::NewToken(new)) => format!("create token {} for user {}", new.name, new.user),
        Some(Change::RevokeToken(name)) => format!("revoke token {name}"),
        Some(Change::Enable(true)) => "enable access control".to_owned(),
        Some(Change::Enable(false)) => "disable access control".to_owned(),
        Some(Change::PutAll(table)) => text_of_all(table),
        None => "unknown change".to_owned(),
    }
}

/// There may be thousands.
fn text_of_all(table: &AccessTable) -> String {
    let roles = table.roles.iter().map(|role| role.name.as_str());
    let users = table.users.iter().map(|user| user.name.as_str());
    let tokens = table.tokens.iter().map(|token| token.name.as_str());
    let [roles, users, tokens] =
        [roles.collect::<Vec<_>>(), users.collect(), tokens.collect()].map(|names| names.join(", "));
    format!("imported roles: {roles}; users: {users}; tokens: {tokens}")
}

fn text_of_role(role: &Role) -> String {
    let right = match role.right() {
        Right::None => None,
        Right::Monitor => Some("monitor"),
        Right::Operate => Some("operate"),
        Right::Admin => Some("admin"),
    };
    let audit = role.audits_data.then_some("audit");
    let impersonate = role.impersonates.then_some("impersonate");
    let rights = right.into_iter().chain(audit).chain(impersonate).map(str::to_owned);
    let all: Vec<String> = rights.chain(role.grants.iter().map(text_of_grant)).collect();
    let all = if all.is_empty() { "nothing".to_owned() } else { all.join("; ") };
    format!("role {} allows {all}", role.name)
}

fn text_of_grant(grant: &Grant) -> String {
    let operation = match grant.operation() {
        Operation::None => "nothing",
        Operation::Read => "read",
        Operation::Write => "write",
        Operation::ReadWrite => "readwrite",
    };
    let space = match grant.spaces() {
        KeySpaces::Txn => " of transactional keys",
        KeySpaces::Raw => " of raw keys",
        KeySpaces::All => "",
    };
    let key = |key: &[u8]| if key.is_empty() { "-".to_owned() } else { ShownKey::new(key).to_string() };
    format!("{operation}{space} {} .. {}", key(&grant.start), key(&grant.end))
}

fn text_of_user(user: &User) -> String {
    let roles = if user.roles.is_empty() { "no roles".to_owned() } else { format!("roles {}", user.roles.join(", ")) };
    let mut text = format!("user {} has {roles}", user.name);
    let limits = user.limits.unwrap_or_default();
    let connections = u64::from(limits.connections);
    for (limit, what) in [
        (limits.requests_per_s, "requests per second"),
        (limits.bytes_per_s, "bytes per second"),
        (connections, "connections"),
    ] {
        if limit != 0 {
            // Text takes all.
            let _ = write!(text, "; up to {limit} {what}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use nokv_proto::accesspb::{Limits, NewToken};

    use super::*;

    #[test]
    fn a_change_is_written_with_all_that_it_allows() {
        let text = |change| text_of_change(&AccessChange { revision: None, change: Some(change) });
        let grant = |operation: Operation, spaces: KeySpaces, end: &'static str| Grant {
            operation: operation.into(),
            spaces: spaces.into(),
            start: "app/".into(),
            end: end.into(),
        };
        let grants =
            vec![grant(Operation::ReadWrite, KeySpaces::All, "app0"), grant(Operation::Read, KeySpaces::Raw, "")];
        let role = Role {
            name: "app".to_owned(),
            right: Right::Monitor.into(),
            audits_data: true,
            impersonates: true,
            grants,
        };
        assert_eq!(
            text(Change::PutRole(role)),
            "role app allows monitor; audit; impersonate; readwrite app/ .. app0; read of raw keys app/ .. -"
        );
        let limits = Some(Limits { requests_per_s: 5, ..Limits::default() });
        let user = User { name: "shop".to_owned(), roles: vec!["app".to_owned(), "root".to_owned()], limits };
        assert_eq!(text(Change::PutUser(user)), "user shop has roles app, root; up to 5 requests per second");
        let new = NewToken { name: "ci".to_owned(), user: "shop".to_owned(), hash: "secret".into(), ttl_ms: 0 };
        assert_eq!(text(Change::NewToken(new)), "create token ci for user shop");
    }
}
