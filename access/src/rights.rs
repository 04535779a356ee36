//! What one user may do: a global right, merged ranges of keys for each operation and key space, and limits.
//! A check allocates nothing, and takes one comparison for users of the whole key space.

use std::sync::{Arc, OnceLock};

use nokv_proto::accesspb;
pub use nokv_proto::accesspb::Limits;

use crate::{Action, Grant, KeyRange, KeySpace};

/// A right over the cluster as a whole. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// See everything except values.
    Monitor,
    /// Regions, stores, safe points.
    Operate,
    /// Users, settings and backups.
    Admin,
}

impl Right {
    /// `None` for none, and for one of a later version.
    pub fn of(right: i32) -> Option<Self> {
        match accesspb::Right::try_from(right) {
            Ok(accesspb::Right::Monitor) => Some(Self::Monitor),
            Ok(accesspb::Right::Operate) => Some(Self::Operate),
            Ok(accesspb::Right::Admin) => Some(Self::Admin),
            Ok(accesspb::Right::None) | Err(_) => None,
        }
    }

    /// As people write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Monitor => "monitor",
            Self::Operate => "operate",
            Self::Admin => "admin",
        }
    }
}

/// What one user may do.
#[derive(Clone, Debug, Default)]
pub struct Rights {
    user: String,
    right: Option<Right>,
    granted: Arc<Granted>,
    limits: Limits,
    audits_data: bool,
    impersonates: bool,
}

/// Grants of some roles together, shared by all users who have these roles. Their ranges are merged when they are
/// needed: of many users, few come to one node.
#[derive(Debug, Default)]
pub(crate) struct Granted {
    /// Each role's, one after the other.
    roles: Vec<Arc<[Grant]>>,
    /// By action and key space.
    merged: [[OnceLock<Vec<KeyRange>>; 2]; 2],
}

impl Granted {
    pub(crate) fn of_roles(roles: &[&RoleRights]) -> Self {
        Self { roles: roles.iter().map(|role| role.grants.clone()).collect(), ..Self::default() }
    }

    fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.roles.iter().flat_map(|grants| grants.iter())
    }

    fn ranges(&self, action: Action, space: KeySpace) -> &[KeyRange] {
        let [read, write] = &self.merged;
        let [txn, raw] = match action {
            Action::Read => read,
            Action::Write => write,
        };
        let merged = match space {
            KeySpace::Txn => txn,
            KeySpace::Raw => raw,
        };
        merged.get_or_init(|| {
            let granted = self.grants().filter(|grant| grant.allows(action, space));
            KeyRange::merged(granted.map(|grant| grant.range.clone()).collect())
        })
    }
}

impl Rights {
    /// Everything: for the cluster's nodes, and wherever permissions do not count.
    pub fn everything(user: &str) -> Self {
        let all = || OnceLock::from(vec![KeyRange::default()]);
        let granted = Granted { roles: Vec::new(), merged: [[all(), all()], [all(), all()]] };
        Self { right: Some(Right::Admin), granted: Arc::new(granted), ..Self::nothing(user) }
    }

    /// Nothing: for somebody whom the table does not have.
    pub fn nothing(user: &str) -> Self {
        Self { user: user.to_owned(), ..Self::default() }
    }

    /// The sum of a user's roles, whose grants are `granted`: the highest right, and whether data access is audited.
    pub(crate) fn of_roles(user: &accesspb::User, roles: &[&RoleRights], granted: Arc<Granted>) -> Self {
        Self {
            user: user.name.clone(),
            right: roles.iter().filter_map(|role| role.right).max(),
            granted,
            limits: user.limits.unwrap_or_default(),
            audits_data: roles.iter().any(|role| role.audits_data),
            impersonates: roles.iter().any(|role| role.impersonates),
        }
    }

    /// The user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Whether the user has this right, or one that includes it.
    pub fn has(&self, right: Right) -> bool {
        self.right >= Some(right)
    }

    /// The highest right.
    pub fn right(&self) -> Option<Right> {
        self.right
    }

    /// Whether this may be done with a user key.
    pub fn covers_key(&self, action: Action, space: KeySpace, key: &[u8]) -> bool {
        self.range_at(action, space, key).is_some_and(|range| range.has(key))
    }

    /// Whether this may be done with every user key from `start` to `end`, which is excluded, and empty if there is no
    /// end. False if the end is before the start: whoever scans backwards names the smaller key first.
    pub fn covers(&self, action: Action, space: KeySpace, start: &[u8], end: &[u8]) -> bool {
        let is_range = end.is_empty() || start <= end;
        is_range && self.range_at(action, space, start).is_some_and(|range| range.holds(start, end))
    }

    /// Whether this may be done with every key there is: one comparison.
    pub fn covers_all(&self, action: Action, space: KeySpace) -> bool {
        self.ranges(action, space).first().is_some_and(KeyRange::is_all)
    }

    /// All keys with which this may be done: merged and sorted.
    pub fn ranges(&self, action: Action, space: KeySpace) -> &[KeyRange] {
        self.granted.ranges(action, space)
    }

    /// The grant that allows this at a key, and onwards the furthest; `None` if none does. What follows the grant's end
    /// is another's to allow.
    pub fn why(&self, action: Action, space: KeySpace, key: &[u8]) -> Option<&Grant> {
        let deciding = self.grants().filter(|grant| grant.allows(action, space) && grant.range.has(key));
        deciding.max_by_key(|grant| (grant.range.end.is_empty(), &grant.range.end))
    }

    /// All grants, in the order of the user's roles.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.granted.grants()
    }

    /// What the user may take of each node; 0 = no limit.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Whether the user's reads and writes belong into the audit log.
    pub fn audits_data(&self) -> bool {
        self.audits_data
    }

    /// Whether the user may ask in the name of `other`. Nobody gains the right to change users by that.
    pub fn may_impersonate(&self, other: Option<&Rights>) -> bool {
        self.impersonates && !other.is_some_and(|other| other.has(Right::Admin))
    }

    /// The only merged range that can have this key.
    fn range_at(&self, action: Action, space: KeySpace, key: &[u8]) -> Option<&KeyRange> {
        let ranges = self.ranges(action, space);
        let behind = ranges.partition_point(|range| range.start.as_slice() <= key);
        ranges.get(behind.checked_sub(1)?)
    }
}

/// What a role adds to its users.
pub(crate) struct RoleRights {
    right: Option<Right>,
    grants: Arc<[Grant]>,
    audits_data: bool,
    impersonates: bool,
}

impl RoleRights {
    pub(crate) fn of(role: &accesspb::Role) -> Self {
        Self {
            right: Right::of(role.right),
            grants: role.grants.iter().filter_map(|grant| Grant::of(&role.name, grant)).collect(),
            audits_data: role.audits_data,
            impersonates: role.impersonates,
        }
    }
}
