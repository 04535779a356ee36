//! Who may use an account: a user of the cluster with its name, whose role allows the account's part of the key space.
//! Only an administrator makes one: the cluster sees to that.
//!
//! The role's grant holds the account's id. A role is never pointed at another id: it is removed with its account, or
//! before the next account of that name gets a role. Each step follows from the table alone, so a repetition resumes.
//!
//! A user that outlives its account loses the token that came with the account. If the user has other tokens, the empty
//! role `deleted:NAME` records that only an administrator may grant that user the next account of that name.

use nokv_access::{hash_of, token_of};
use nokv_client::Client;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessTable, Grant, KeySpaces, NewToken, Operation, Role, User};
use nokv_spaces::{AccountId, Directory, Space, parts_of};

use super::accounts::{self, Account, earlier_buckets, to_its_end};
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
    /// True if the user did not get the role, because its tokens date from a deleted account.
    is_withheld: bool,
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
            _ if self.is_withheld => {
                "The account's user has tokens from a deleted account of this name, and was not granted the account's \
                 role; revoke the tokens and repeat the request, or grant the role with `nokv user grant`."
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

pub(crate) fn role_name(account: &str) -> String {
    format!("account:{account}")
}

/// The role that records that the user of this name has tokens from a deleted account.
fn marker_name(account: &str) -> String {
    format!("deleted:{account}")
}

/// The beginning of the name of the token that is created with an account.
fn token_prefix(account: &str) -> String {
    format!("account:{account}-")
}

/// Creates an account and its user, as far as they are missing.
pub(crate) async fn create_account(client: &Client, name: &str) -> Result<(Account, AccountUser)> {
    check_allowed(client, name).await?;
    let account = accounts::create(client, name).await?;
    let user = create(client, name, &account).await?;
    Ok((account, user))
}

/// Refuses a caller who may not change users, before the account's part is changed.
async fn check_allowed(client: &Client, name: &str) -> Result<()> {
    accounts::check_name(name)?;
    if client.knows_users() {
        client.access_table().await?;
    }
    Ok(())
}

/// Makes the account's user, as far as there is none.
async fn create(client: &Client, name: &str, account: &Account) -> Result<AccountUser> {
    if !client.knows_users() {
        return Ok(AccountUser { token: None, has_token: false, is_withheld: false, protection: Protection::None });
    }
    let role = role(name, account);
    let token = token_of(rand::random());
    let hash = hash_of(&token);
    let digits: String = hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    let token_name = token_prefix(name) + digits.as_str();
    let new = NewToken { name: token_name, user: name.to_owned(), hash: hash.to_vec().into(), ttl_ms: 0 };
    let table = client.edit_access(|table| missing(table, account.id, &role, &new)).await?;
    // Whoever gets the token uses it at once. It is shown only now, so a failure must not take it away.
    let _ = client.access_followed().await;
    Ok(AccountUser {
        has_token: has_tokens(&table, name),
        is_withheld: is_marked(&table, name),
        token: table.tokens.iter().any(|token| token.hash == new.hash).then_some(token),
        protection: if table.enabled { Protection::Full } else { Protection::Prepared },
    })
}

/// Removes an account with its user; false if there is none.
pub(crate) async fn remove_account(client: &Client, name: &str) -> Result<bool> {
    let (client, name) = (client.in_one_history(), name.to_owned());
    to_its_end(async move {
        check_allowed(&client, &name).await?;
        let had_part = accounts::remove(&client, &name).await?;
        Ok(remove(&client, &name, had_part).await? || had_part)
    })
    .await
}

/// Removes the role and the user of a deleted account; false if there are none.
async fn remove(client: &Client, name: &str, is_part_deleted: bool) -> Result<bool> {
    if !client.knows_users() {
        return Ok(false);
    }
    let was_there = std::sync::atomic::AtomicBool::new(false);
    let successor = match async { accounts::find(&client.begin().await?, name).await }.await {
        Err(KvError::Client(error)) if is_part_deleted => return Err(KvError::after_deletion(error)),
        found => found?,
    };
    let next = |table: &AccessTable| {
        // A slow deletion can end after the name was given out again.
        let change = match role_of(table, name) {
            Some(role) if successor.is_some_and(|id| reaches(role, id)) => return None,
            Some(role) => superfluous(table, name, &role.name),
            // An administrator has dropped the role already.
            None if is_part_deleted && successor.is_none() => retire_tokens(table, name)?,
            None => return None,
        };
        was_there.store(true, std::sync::atomic::Ordering::Relaxed);
        Some(change)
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

fn role_of<'t>(table: &'t AccessTable, account: &str) -> Option<&'t Role> {
    let name = role_name(account);
    table.roles.iter().find(|role| role.name == name)
}

/// True if `role` has a grant in the part of this account.
fn reaches(role: &Role, id: AccountId) -> bool {
    role.grants.iter().any(|grant| AccountId::of_key(&grant.start) == id)
}

fn has_tokens(table: &AccessTable, user: &str) -> bool {
    table.tokens.iter().any(|token| token.user == user)
}

fn is_marked(table: &AccessTable, account: &str) -> bool {
    let name = marker_name(account);
    table.roles.iter().any(|role| role.name == name)
}

/// The next change towards an account with a user, a role and a token. Grants that administrators added stay.
fn missing(table: &AccessTable, id: AccountId, role: &Role, new: &NewToken) -> Option<Change> {
    let is_of_another = |known: &Role| {
        let whole = known.grants.iter().filter(|grant| is_whole_account(grant));
        let ids: Vec<_> = whole.map(|grant| AccountId::of_key(&grant.start)).collect();
        !ids.is_empty() && !ids.contains(&id)
    };
    match role_of(table, &new.user) {
        None => return Some(Change::PutRole(role.clone())),
        Some(known) if role.grants.iter().all(|grant| known.grants.contains(grant)) => {}
        // The deletion of an earlier account of this name was interrupted.
        Some(known) if is_of_another(known) => {
            return Some(superfluous(table, &new.user, &role.name));
        }
        Some(known) => {
            let mut known = known.clone();
            known.grants.retain(|grant| !role.grants.contains(grant));
            known.grants.extend(role.grants.iter().cloned());
            return Some(Change::PutRole(known));
        }
    }
    let user = table.users.iter().find(|user| user.name == new.user);
    if is_marked(table, &new.user) {
        let is_granted = user.is_some_and(|user| user.roles.contains(&role.name));
        return (is_granted || !has_tokens(table, &new.user)).then(|| Change::DropRole(marker_name(&new.user)));
    }
    let Some(user) = user else {
        return Some(Change::PutUser(User { name: new.user.clone(), roles: vec![role.name.clone()], limits: None }));
    };
    if !user.roles.contains(&role.name) {
        let mut user = user.clone();
        user.roles.push(role.name.clone());
        return Some(Change::PutUser(user));
    }
    // Whoever was a user before may do more than this account's: its tokens are its own.
    let is_ours = user.roles == [role.name.clone()];
    (is_ours && !has_tokens(table, &user.name)).then(|| Change::NewToken(new.clone()))
}

fn is_whole_account(grant: &Grant) -> bool {
    let (start, end) = AccountId::of_key(&grant.start).part().prefix_range(&[]);
    grant.start == start && grant.end == end
}

/// The next change towards a table without the account's `role`, which the table still has.
fn superfluous(table: &AccessTable, name: &str, role: &str) -> Change {
    if table.users.iter().any(|user| user.name == name && user.roles == [role]) {
        return Change::DropUser(name.to_owned());
    }
    if let Some(change) = retire_tokens(table, name) {
        return change;
    }
    let Some(holder) = table.users.iter().find(|user| user.roles.iter().any(|has| has == role)) else {
        return Change::DropRole(role.to_owned());
    };
    let mut holder = holder.clone();
    holder.roles.retain(|has| has != role);
    Change::PutUser(holder)
}

/// The next change that keeps the tokens of a deleted account's user out of the next account of that name.
fn retire_tokens(table: &AccessTable, name: &str) -> Option<Change> {
    let prefix = token_prefix(name);
    if let Some(token) = table.tokens.iter().find(|token| token.user == name && token.name.starts_with(&prefix)) {
        return Some(Change::RevokeToken(token.name.clone()));
    }
    let marker = Role { name: marker_name(name), ..Role::default() };
    (has_tokens(table, name) && !is_marked(table, name)).then_some(Change::PutRole(marker))
}

#[cfg(test)]
mod tests {
    use nokv_access::{Action, KeySpace, Rules};
    use nokv_proto::accesspb::Token;
    use nokv_spaces::{Database, Kind, SpaceId};

    use super::*;

    fn account(id: u32) -> Account {
        Account { id: AccountId(id), earlier: vec![Space::new(SpaceId(3))], is_new: true }
    }

    fn new_token(user: &str) -> NewToken {
        NewToken { name: token_prefix(user) + "0", user: user.to_owned(), hash: vec![7; 32].into(), ttl_ms: 0 }
    }

    /// The table after all changes, made as placement makes them.
    fn apply_all(table: &mut AccessTable, mut next: impl FnMut(&AccessTable) -> Option<Change>) {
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
                Some(Change::DropRole(name)) => {
                    assert!(table.users.iter().all(|user| !user.roles.contains(&name)), "placement refuses it");
                    table.roles.retain(|known| known.name != name);
                }
                Some(Change::DropUser(name)) => {
                    table.users.retain(|known| known.name != name);
                    table.tokens.retain(|token| token.user != name);
                }
                Some(Change::RevokeToken(name)) => table.tokens.retain(|token| token.name != name),
                Some(other) => panic!("{other:?}"),
            }
        }
        panic!("it does not end: {table:?}");
    }

    fn put(table: &mut AccessTable, name: &str, id: u32) {
        let new = NewToken { hash: vec![id as u8; 32].into(), ..new_token(name) };
        apply_all(table, |table| missing(table, AccountId(id), &role(name, &account(id)), &new));
    }

    fn next_removal(table: &AccessTable, name: &str) -> Option<Change> {
        role_of(table, name).map(|role| superfluous(table, name, &role.name))
    }

    #[test]
    fn an_accounts_user_reaches_its_own_part_and_no_other() {
        let mut table = AccessTable::default();
        for (name, id) in [("shop", 7), ("bank", 8)] {
            let role = role(name, &Account { earlier: vec![], ..account(id) });
            let new = NewToken { hash: vec![id as u8; 32].into(), name: name.to_owned(), ..new_token(name) };
            apply_all(&mut table, |table| missing(table, AccountId(id), &role, &new));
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
        put(&mut table, "alice", 7);
        assert_eq!(table.users[0].roles, ["root", "account:alice"]);
        assert_eq!(table.tokens, [], "a token would be an administrator's");
        apply_all(&mut table, |table| next_removal(table, "alice"));
        assert_eq!((table.users, table.roles), (vec![alice], vec![]));
    }

    #[test]
    fn what_was_interrupted_is_completed_and_a_second_token_is_not_given() {
        let role = role("shop", &account(7));
        let mut table = AccessTable { roles: vec![role.clone()], ..AccessTable::default() };
        put(&mut table, "shop", 7);
        assert_eq!((table.users.len(), table.tokens.len()), (1, 1));
        let other = NewToken { hash: vec![8; 32].into(), ..new_token("shop") };
        assert_eq!(missing(&table, AccountId(7), &role, &other), None);
        apply_all(&mut table, |table| next_removal(table, "shop"));
        assert_eq!(table, AccessTable::default());
    }

    #[test]
    fn a_new_account_inherits_nothing_wherever_the_deletion_stopped() {
        for (steps, roles) in (0..=5).flat_map(|steps| [(steps, &["account:shop", "dev"][..]), (steps, &["dev"][..])]) {
            let mut table = AccessTable::default();
            put(&mut table, "shop", 7);
            table.users[0].roles = roles.iter().map(|role| (*role).to_owned()).collect();
            table.users.push(User { name: "ci".to_owned(), roles: vec![role_name("shop")], limits: None });
            table.tokens.push(Token { name: "own".to_owned(), user: "shop".to_owned(), ..Token::default() });
            let mut left = 0..steps;
            apply_all(&mut table, |table| left.next().and_then(|_| next_removal(table, "shop")));

            put(&mut table, "shop", 8);
            assert_eq!(users(&table), ["ci []", r#"shop ["dev"]"#], "{steps}");
            assert_eq!(Vec::from_iter(table.tokens.iter().map(|token| token.name.as_str())), ["own"], "{steps}");
            assert_eq!(role_of(&table, "shop"), Some(&role("shop", &account(8))));

            table.tokens.clear();
            put(&mut table, "shop", 8);
            assert_eq!(users(&table), ["ci []", r#"shop ["dev", "account:shop"]"#], "{steps}");
            assert!(!is_marked(&table, "shop"));
        }
    }

    fn users(table: &AccessTable) -> Vec<String> {
        let mut users: Vec<_> = table.users.iter().map(|user| format!("{} {:?}", user.name, user.roles)).collect();
        users.sort();
        users
    }

    #[test]
    fn a_role_that_was_prepared_with_one_bucket_is_completed() {
        let standard = role("shop", &account(7));
        let (start, end) = Space { account: AccountId(7), ..Space::new(SpaceId(1)) }.prefix_range(&[]);
        let bucket = Grant { start, end, ..standard.grants[0].clone() };
        let prepared = Role { grants: vec![bucket.clone()], ..standard.clone() };
        let mut table = AccessTable { roles: vec![prepared], ..AccessTable::default() };
        put(&mut table, "shop", 7);
        assert_eq!(table.roles[0].grants, [vec![bucket], standard.grants].concat());
    }

    #[test]
    fn a_repeated_creation_keeps_what_was_granted_to_the_role() {
        let prepared = Role { name: role_name("shop"), audits_data: true, ..Role::default() };
        let mut table = AccessTable { roles: vec![prepared], ..AccessTable::default() };
        put(&mut table, "shop", 7);
        assert!(table.roles[0].audits_data && reaches(&table.roles[0], AccountId(7)));
        table.roles[0].grants.push(Grant { operation: Operation::Read.into(), ..Grant::default() });
        let before = table.clone();
        put(&mut table, "shop", 7);
        assert_eq!(table, before);
    }
}
