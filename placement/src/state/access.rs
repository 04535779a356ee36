//! Users, roles and tokens: one table, whose revision grows with each change. Nodes compare it, and take the table over
//! when it is higher than theirs. So no revision may be given out twice, even after placement has lost changes.

use std::sync::Arc;

use nokv_access::{Caller, Right, Rules};
use nokv_engine::WriteBatch;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable, NewToken, Role, Token, User};
use prost::Message as _;

use super::records::{AccessRecord, Records};
use super::{MetadataEntries, RecoveryChange, Refusal, Reply, State};

/// The most bytes of the table: nodes fetch it whole, in one message.
pub(super) const TABLE_BYTES_MAX: usize = 2 << 20;
/// No cluster has reached this revision, and later ones do not overflow.
const REVISION_MAX: u64 = 1 << 62;

impl State {
    /// Roles, users and tokens, each sorted by name.
    pub fn access(&self) -> &Arc<AccessTable> {
        &self.access
    }

    /// Checks a change of `table` by `caller`, for a dry run.
    #[doc(hidden)]
    pub fn check_access_change(table: AccessTable, change: Change, caller: &Caller) -> Result<(), Refusal> {
        let mut state = Self { access: Arc::new(table), ..Self::default() };
        let change = AccessChange { revision: None, change: Some(change) };
        state.change_access(change, caller, 0, &mut WriteBatch::new()).map(drop)
    }

    /// Changes one role, user or token, or whether permissions count.
    pub(super) fn change_access(
        &mut self,
        change: AccessChange,
        caller: &Caller,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        if change.revision.is_some_and(|revision| revision != self.access.revision) {
            return Err(Refusal::AccessChanged);
        }
        let Some(mut change) = change.change else {
            return Err(Refusal::Wrong("this change requires a newer version: upgrade the nodes first"));
        };
        if self.access.enabled {
            check_administrator(caller, &Rules::compile(&self.access)?)?;
        }
        self.check_no_switchover()?;
        self.restrict_on_standby(&mut change)?;
        let (mut table, mut written) = (AccessTable::clone(&self.access), WriteBatch::new());
        apply(&mut table, change, now_ms, &mut Records(&mut written))?;
        table.revision += 1;
        if table.encoded_len() > TABLE_BYTES_MAX {
            return Err(Refusal::AccessFull);
        }
        // Whoever changes permissions must be able to change them back.
        let rules = Rules::compile(&table)?;
        if rules.is_enabled() {
            check_administrator(caller, &rules)?;
        }
        self.journal(&MetadataEntries::of(&self.access, []), &MetadataEntries::of(&table, []), batch);
        Records(&mut written).access(&AccessRecord { revision: table.revision, enabled: table.enabled });
        batch.append(&written);
        self.access = Arc::new(table);
        Ok(Reply::Done)
    }

    /// [`RecoveryChange::Rewound`], which also takes the table that the stores have `kept` if it is newer. The revision
    /// then leaps to the clock, past any that was lost: each store takes this table, also an `absent` one that returns.
    ///
    /// # Errors
    /// [`Refusal`]; nothing was changed.
    #[doc(hidden)]
    pub fn accept_old_disks(
        &mut self,
        absent: Vec<u64>,
        kept: Option<AccessTable>,
        batch: &mut WriteBatch,
    ) -> Result<(), Refusal> {
        let kept = checked(kept.unwrap_or_default())?;
        let may_have_users = self.access.revision != 0 || kept.revision != 0 || !absent.is_empty();
        self.change_recovery(RecoveryChange::Rewound(absent), batch)?;
        self.adopt_access(kept, batch);
        if may_have_users {
            let revision = self.timestamp_bound_ms.max(self.access.revision + 1);
            self.replace_access(AccessTable { revision, ..AccessTable::clone(&self.access) }, batch);
        }
        Ok(())
    }

    /// Takes a store's table if it has changes that placement has lost.
    pub(super) fn adopt_access(&mut self, table: AccessTable, batch: &mut WriteBatch) {
        if table.revision > self.access.revision {
            self.journal(&MetadataEntries::of(&self.access, []), &MetadataEntries::of(&table, []), batch);
            self.replace_access(table, batch);
        }
    }

    /// Replaces the table by a checked one.
    pub(super) fn replace_access(&mut self, table: AccessTable, batch: &mut WriteBatch) {
        let (old, mut records) = (&*self.access, Records(batch));
        write_differences(&old.roles, &table.roles, |name, role| records.role(name, role));
        write_differences(&old.users, &table.users, |name, user| records.user(name, user));
        write_differences(&old.tokens, &table.tokens, |name, token| records.token(name, token));
        records.access(&AccessRecord { revision: table.revision, enabled: table.enabled });
        self.access = Arc::new(table);
    }
}

/// A table from outside, sorted.
fn checked(table: AccessTable) -> Result<AccessTable, Refusal> {
    if table.encoded_len() > TABLE_BYTES_MAX || table.revision > REVISION_MAX {
        return Err(Refusal::AccessFull);
    }
    Rules::compile(&table)?;
    let mut sorted = AccessTable { revision: table.revision, enabled: table.enabled, ..AccessTable::default() };
    apply(&mut sorted, Change::PutAll(table), 0, &mut Records(&mut WriteBatch::new())).map(|()| sorted)
}

fn write_differences<T: Named + PartialEq>(old: &[T], new: &[T], mut write: impl FnMut(&str, Option<&T>)) {
    old.iter().filter(|it| find(new, it.name()).is_err()).for_each(|it| write(it.name(), None));
    let is_new = |it: &&T| find(old, it.name()).ok().and_then(|at| old.get(at)) != Some(*it);
    new.iter().filter(is_new).for_each(|it| write(it.name(), Some(it)));
}

fn check_administrator(caller: &Caller, rules: &Rules) -> Result<(), Refusal> {
    match caller {
        Caller::Node => Ok(()),
        Caller::Unknown => Err(Refusal::CallerUnknown),
        Caller::User(name) if rules.user(name).is_some_and(|rights| rights.has(Right::Admin)) => Ok(()),
        Caller::User(name) => Err(Refusal::NoAdministrator(name.clone())),
    }
}

fn apply(table: &mut AccessTable, change: Change, now_ms: u64, records: &mut Records<'_>) -> Result<(), Refusal> {
    match change {
        Change::PutRole(role) => {
            records.role(&role.name, Some(&role));
            put(&mut table.roles, role);
        }
        Change::DropRole(name) => {
            if let Some(user) = table.users.iter().find(|user| user.roles.contains(&name)) {
                return Err(Refusal::RoleInUse { role: name, user: user.name.clone() });
            }
            remove(&mut table.roles, &name)?;
            records.role(&name, None);
        }
        Change::PutUser(user) => {
            records.user(&user.name, Some(&user));
            put(&mut table.users, user);
        }
        Change::DropUser(name) => {
            remove(&mut table.users, &name)?;
            records.user(&name, None);
            table.tokens.extract_if(.., |token| token.user == name).for_each(|token| records.token(&token.name, None));
        }
        Change::NewToken(NewToken { name, user, hash, ttl_ms }) => {
            if find(&table.tokens, &name).is_ok() {
                return Err(Refusal::TokenExists(name));
            }
            let expires_ms = if ttl_ms == 0 { 0 } else { now_ms.saturating_add(ttl_ms) };
            let token = Token { name, user, hash, created_ms: now_ms, expires_ms };
            nokv_access::check_name(&token.name)?;
            records.token(&token.name, Some(&token));
            put(&mut table.tokens, token);
        }
        Change::RevokeToken(name) => {
            remove(&mut table.tokens, &name)?;
            records.token(&name, None);
        }
        Change::Enable(enabled) => table.enabled = enabled,
        Change::PutAll(AccessTable { roles, users, tokens, .. }) => {
            for role in roles {
                apply(table, Change::PutRole(role), now_ms, records)?;
            }
            for user in users {
                apply(table, Change::PutUser(user), now_ms, records)?;
            }
            for token in tokens {
                nokv_access::check_name(&token.name)?;
                records.token(&token.name, Some(&token));
                put(&mut table.tokens, token);
            }
        }
    }
    Ok(())
}

/// What has a name, by which it is sorted.
trait Named {
    /// For people.
    const WHAT: &'static str;

    fn name(&self) -> &str;
}

macro_rules! named {
    ($($type:ty: $what:literal),*) => {
        $(impl Named for $type {
            const WHAT: &'static str = $what;

            fn name(&self) -> &str {
                &self.name
            }
        })*
    };
}

named!(Role: "role", User: "user", Token: "token");

fn find<T: Named>(all: &[T], name: &str) -> Result<usize, usize> {
    all.binary_search_by(|one| one.name().cmp(name))
}

fn put<T: Named>(all: &mut Vec<T>, new: T) {
    match find(all, new.name()) {
        Ok(at) => drop(all.splice(at..=at, [new])),
        Err(at) => all.insert(at, new),
    }
}

fn remove<T: Named>(all: &mut Vec<T>, name: &str) -> Result<T, Refusal> {
    match find(all, name) {
        Ok(at) => Ok(all.remove(at)),
        Err(_) => Err(Refusal::AccessNotFound { what: T::WHAT, name: name.to_owned() }),
    }
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
