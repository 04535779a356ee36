//! Who may use an account: a user of the cluster with its name, whose role allows the account's part of the key space.
//! Only an administrator makes one: the cluster sees to that.

use nokv_access::{hash_of, token_of};
use nokv_client::Client;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessTable, Grant, KeySpaces, NewToken, Operation, Role, User};
use nokv_spaces::{Directory, Space, parts_of};

use super::accounts::{Account, earlier_buckets, to_its_end};
use super::error::{KvError, Result};

/// For whoever wants to remove one that is not there.
pub(crate) const NO_ACCOUNT: &str = "account not found";

/// What protects an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// The cluster knows no users: the account is a name.
    None,
    /// Its user is there, and counts when permissions are turned on.
    Prepared,
    /// Nobody else gets at it, but for administrators.
    Full,
}

/// The account's user.
#[derive(Debug)]
pub(crate) struct AccountUser {
    /// Its first token, which is nowhere else; absent if it has one.
    pub(crate) token: Option<String>,
    /// Whether it had one before.
    has_token: bool,
    pub(crate) protection: Protection,
}

impl AccountUser {
    /// What the account is worth, for people.
    pub(crate) fn detail(&self) -> &'static str {
        match (self.protection, &self.token) {
            (Protection::None, _) => {
                "The cluster runs without TLS and therefore without users: any client that can reach a gateway can \
                 use this account."
            }
            (Protection::Prepared, _) => {
                "Access control is disabled: any client that can reach a gateway can use this account until an \
                 administrator enables it (nokv auth enable)."
            }
            (Protection::Full, Some(_)) => "Save the token: it is shown only once.",
            (Protection::Full, None) if self.has_token => {
                "The account already has a token; `nokv token create` creates another."
            }
            (Protection::Full, None) => {
                "The account's user already existed and may have permissions beyond this account; `nokv token create` \
                 creates a token."
            }
        }
    }
}

fn role_name(account: &str) -> String {
    format!("account:{account}")
}

/// Makes the account's user, as far as there is none.
pub(crate) async fn create(client: &Client, name: &str, account: &Account) -> Result<AccountUser> {
    if !client.knows_users() {
        return Ok(AccountUser { token: None, has_token: false, protection: Protection::None });
    }
    let role = role(name, account);
    let token = token_of(rand::random());
    let hash = hash_of(&token);
    let digits: String = hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    let new =
        NewToken { name: format!("{name}-{digits}"), user: name.to_owned(), hash: hash.to_vec().into(), ttl_ms: 0 };
    let table = client.edit_access(|table| missing(table, &role, &new)).await?;
    // Whoever gets the token uses it at once. It is shown only now, so a failure must not take it away.
    let _ = client.access_followed().await;
    Ok(AccountUser {
        has_token: table.tokens.iter().any(|token| token.user == name),
        token: table.tokens.iter().any(|token| token.hash == new.hash).then_some(token),
        protection: if table.enabled { Protection::Full } else { Protection::Prepared },
    })
}

/// Removes an account with its user; false if there is none.
pub(crate) async fn remove_account(client: &Client, name: &str) -> Result<bool> {
    let (client, name) = (client.in_one_history(), name.to_owned());
    to_its_end(async move {
        if client.knows_users() {
            // A caller who may not remove the user is refused before the part is deleted.
            client.access_table().await?;
        }
        let had_part = super::accounts::remove(&client, &name).await?;
        Ok(remove(&client, &name, had_part).await? || had_part)
    })
    .await
}

/// Removes it; false if there is none. A user with other roles keeps these.
async fn remove(client: &Client, name: &str, is_part_deleted: bool) -> Result<bool> {
    if !client.knows_users() {
        return Ok(false);
    }
    let was_there = std::sync::atomic::AtomicBool::new(false);
    let role = role_name(name);
    let next = |table: &AccessTable| {
        let change = superfluous(table, name, &role);
        was_there.fetch_or(change.is_some(), std::sync::atomic::Ordering::Relaxed);
        change
    };
    let edited = client.edit_access(next).await;
    let was_there = was_there.into_inner();
    match edited {
        Ok(_) => Ok(was_there),
        Err(error) if is_part_deleted || was_there => Err(KvError::after_deletion(error)),
        Err(error) => Err(error.into()),
    }
}

/// What the account's user may do: everything in the account's part, and look up where that is.
fn role(name: &str, account: &Account) -> Role {
    let grant = |operation: Operation, (start, end)| Grant {
        operation: operation.into(),
        spaces: KeySpaces::Txn.into(),
        start,
        end,
    };
    let record = Directory::ACCOUNTS.key(name);
    let behind = [&record[..], &[0]].concat().into();
    let all = |space: Space| grant(Operation::ReadWrite, space.prefix_range(&[]));
    let mut grants = vec![
        all(account.id.part()),
        grant(Operation::Read, (record, behind)),
        grant(Operation::Read, earlier_buckets(name).names()),
    ];
    grants.extend(account.earlier.iter().copied().flat_map(parts_of).map(all));
    Role { name: role_name(name), grants, ..Role::default() }
}

/// The next change towards an account with a user, a role and a token.
fn missing(table: &AccessTable, role: &Role, new: &NewToken) -> Option<Change> {
    if !table.roles.contains(role) {
        return Some(Change::PutRole(role.clone()));
    }
    let Some(user) = table.users.iter().find(|user| user.name == new.user) else {
        return Some(Change::PutUser(User { name: new.user.clone(), roles: vec![role.name.clone()], limits: None }));
    };
    if !user.roles.contains(&role.name) {
        let mut user = user.clone();
        user.roles.push(role.name.clone());
        return Some(Change::PutUser(user));
    }
    // Whoever was a user before may do more than this account's: its tokens are its own.
    let is_ours = user.roles == [role.name.clone()];
    let has_token = table.tokens.iter().any(|token| token.user == user.name);
    (is_ours && !has_token).then(|| Change::NewToken(new.clone()))
}

/// The next change towards an account that has neither.
fn superfluous(table: &AccessTable, name: &str, role: &str) -> Option<Change> {
    let user = table.users.iter().find(|user| user.name == name && user.roles.iter().any(|has| has == role));
    if let Some(user) = user {
        let mut user = user.clone();
        user.roles.retain(|has| has != role);
        return Some(if user.roles.is_empty() { Change::DropUser(name.to_owned()) } else { Change::PutUser(user) });
    }
    table.roles.iter().any(|known| known.name == role).then(|| Change::DropRole(role.to_owned()))
}

#[cfg(test)]
mod tests {
    use nokv_access::{Action, KeySpace, Rules};
    use nokv_proto::accesspb::Token;
    use nokv_spaces::{AccountId, Database, Kind, SpaceId};

    use super::*;

    fn account(id: u32) -> Account {
        Account { id: AccountId(id), earlier: vec![Space::new(SpaceId(3))], is_new: true }
    }

    fn new_token(user: &str) -> NewToken {
        NewToken { name: "t".to_owned(), user: user.to_owned(), hash: vec![7; 32].into(), ttl_ms: 0 }
    }

    /// The table after all changes, made as placement makes them.
    fn apply_all(table: &mut AccessTable, next: impl Fn(&AccessTable) -> Option<Change>) {
        for _ in 0..10 {
            match next(table) {
                None => return,
                Some(Change::PutRole(role)) => {
                    table.roles.retain(|known| known.name != role.name);
                    table.roles.push(role);
                }
                Some(Change::PutUser(user)) => {
                    table.users.retain(|known| known.name != user.name);
                    table.users.push(user);
                }
                Some(Change::NewToken(NewToken { name, user, hash, .. })) => {
                    table.tokens.push(Token { name, user, hash, ..Token::default() });
                }
                Some(Change::DropRole(name)) => table.roles.retain(|known| known.name != name),
                Some(Change::DropUser(name)) => {
                    table.users.retain(|known| known.name != name);
                    table.tokens.retain(|token| token.user != name);
                }
                Some(other) => panic!("{other:?}"),
            }
        }
        panic!("it does not end: {table:?}");
    }

    #[test]
    fn an_accounts_user_reaches_its_own_part_and_no_other() {
        let mut table = AccessTable::default();
        for (name, id) in [("shop", 7), ("bank", 8)] {
            let role = role(name, &Account { earlier: vec![], ..account(id) });
            let new = NewToken { hash: vec![id as u8; 32].into(), name: name.to_owned(), ..new_token(name) };
            apply_all(&mut table, |table| missing(table, &role, &new));
        }
        let rules = Rules::compile(&table).unwrap();
        let shop = rules.user("shop").unwrap();
        let may = |key: &[u8]| [Action::Read, Action::Write].map(|action| shop.covers_key(action, KeySpace::Txn, key));
        for (id, expected) in [(7, [true, true]), (8, [false, false]), (0, [false, false])] {
            let account = AccountId(id);
            let carts = Directory::of(account, Kind::Space);
            let keys = [
                carts.key("carts"),
                Directory::last_id_key(account),
                Space { account, ..Space::new(SpaceId(1)) }.key(b"alice"),
                Database::of(account, SpaceId(2)).entry(b"alice"),
            ];
            for key in keys {
                assert_eq!(may(&key), expected, "{id} {key:?}");
            }
        }
        assert_eq!(may(&Directory::ACCOUNTS.key("shop")), [true, false]);
        assert_eq!(may(&Directory::ACCOUNTS.key("bank")), [false, false]);
        assert_eq!(may(&earlier_buckets("shop").key("carts")), [true, false]);
        assert_eq!(may(b"plain"), [false, false]);
    }

    #[test]
    fn a_user_from_before_gets_the_role_and_keeps_all_others() {
        let alice = User { name: "alice".to_owned(), roles: vec!["root".to_owned()], limits: None };
        let mut table = AccessTable { users: vec![alice.clone()], ..AccessTable::default() };
        let role = role("alice", &account(7));
        apply_all(&mut table, |table| missing(table, &role, &new_token("alice")));
        assert_eq!(table.users[0].roles, ["root", "account:alice"]);
        assert_eq!(table.tokens, [], "a token would be an administrator's");
        apply_all(&mut table, |table| superfluous(table, "alice", "account:alice"));
        assert_eq!((table.users, table.roles), (vec![alice], vec![]));
    }

    #[test]
    fn what_was_interrupted_is_completed_and_a_second_token_is_not_given() {
        let role = role("shop", &account(7));
        let mut table = AccessTable { roles: vec![role.clone()], ..AccessTable::default() };
        apply_all(&mut table, |table| missing(table, &role, &new_token("shop")));
        assert_eq!((table.users.len(), table.tokens.len()), (1, 1));
        let other = NewToken { hash: vec![8; 32].into(), ..new_token("shop") };
        assert_eq!(missing(&table, &role, &other), None);
        apply_all(&mut table, |table| superfluous(table, "shop", "account:shop"));
        assert_eq!(table, AccessTable::default());
    }
}
