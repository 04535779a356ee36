//! Roles, users and tokens as JSON: what `--auth-file` holds, what `nokv auth export` prints, and how `--json` shows
//! them. Keys are written as everywhere.

use clap::ValueEnum;
use nokv_access::KeyRange;
use nokv_proto::accesspb::{AccessTable, Grant, KeySpaces, Limits, Operation, Right, Role, Token, User};
use nokv_topology::KeyText;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TableText {
    /// Whether permissions count.
    #[serde(default = "on")]
    pub(crate) enabled: bool,
    #[serde(default)]
    pub(crate) roles: Vec<RoleText>,
    #[serde(default)]
    pub(crate) users: Vec<UserText>,
    #[serde(default)]
    pub(crate) tokens: Vec<TokenText>,
}

/// A role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RoleText {
    pub(crate) name: String,
    /// `monitor`, `operate` or `admin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) right: Option<RightText>,
    /// `all`: reads and writes are written to the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) audit: Option<AuditText>,
    /// Its users may ask for others, as gateways do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) impersonate: bool,
    #[serde(default)]
    pub(crate) grants: Vec<GrantText>,
}

/// A grant, for a prefix or from `start` to `end`; for all keys if it names none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GrantText {
    pub(crate) operation: OperationText,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) space: Option<SpaceText>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<String>,
}

/// A user, with limits for each node; 0 = none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UserText {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) roles: Vec<String>,
    #[serde(default)]
    pub(crate) requests_per_s: u64,
    #[serde(default)]
    pub(crate) bytes_per_s: u64,
    #[serde(default)]
    pub(crate) connections: u32,
}

/// A token, of which only the hash is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenText {
    pub(crate) name: String,
    pub(crate) user: String,
    /// In hexadecimal digits.
    pub(crate) sha256: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<String>,
    /// Absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<String>,
}

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($word:ident = $value:expr, $text:literal, $help:literal);* }: $wire:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
        pub(crate) enum $name {
            $(
                #[doc = $help]
                #[serde(rename = $text)]
                #[value(name = $text)]
                $word
            ),*
        }

        impl $name {
            pub(crate) fn to_wire(self) -> $wire {
                match self {
                    $(Self::$word => $value),*
                }
            }

            pub(crate) fn word(self) -> &'static str {
                match self {
                    $(Self::$word => $text),*
                }
            }

            pub(crate) fn of(wire: $wire) -> Option<Self> {
                [$(Self::$word),*].into_iter().find(|word| word.to_wire() == wire)
            }
        }
    };
}

words! {
    /// What a role may do with the cluster.
    RightText {
        Monitor = Right::Monitor, "monitor", "View everything except values";
        Operate = Right::Operate, "operate", "Also change regions, stores and safe points";
        Admin = Right::Admin, "admin", "Also change users and settings, and manage backups"
    }: Right
}
words! {
    /// What a role may do with keys.
    OperationText {
        Read = Operation::Read, "read", "Read";
        Write = Operation::Write, "write", "Write, which alone does not allow reading";
        ReadWrite = Operation::ReadWrite, "readwrite", "Both"
    }: Operation
}
words! {
    /// Which keys are meant.
    SpaceText {
        Txn = KeySpaces::Txn, "txn", "Transactional keys";
        Raw = KeySpaces::Raw, "raw", "Raw keys"
    }: KeySpaces
}
/// What is written to the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditText {
    /// All reads and writes.
    All,
}

fn on() -> bool {
    true
}

/// Whether the text of a key is what an unset variable leaves. It means no bound, as `-` does.
pub(crate) fn is_blank(key: &str) -> bool {
    matches!(key, "" | "hex:")
}

/// Describes the fields of a file that widen a grant because they hold no key. An export has none.
pub(crate) fn blank_bounds(text: &str) -> Vec<String> {
    fn items<'v>(value: &'v Value, name: &str) -> &'v [Value] {
        value.get(name).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
    }
    let table: Value = serde_json::from_str(text).unwrap_or_default();
    let mut found = Vec::new();
    for role in items(&table, "roles") {
        let name = role.get("name").and_then(Value::as_str).unwrap_or_default();
        for grant in items(role, "grants") {
            for field in ["prefix", "start", "end"] {
                let is_prefix = field == "prefix";
                let is_slip = match grant.get(field) {
                    Some(Value::String(key)) => is_blank(key) || (is_prefix && key == "-"),
                    // jq writes null for an unset variable. A serializer writes it for all three fields.
                    Some(Value::Null) => is_prefix && grant.get("start").is_none() && grant.get("end").is_none(),
                    _ => false,
                };
                if is_slip {
                    let meaning = if is_prefix { "all keys" } else { "a range that is open on this side" };
                    found.push(format!(
                        "role {name}: the {field} of a grant is empty; specify a key, or omit the field for {meaning}"
                    ));
                }
            }
        }
    }
    found
}

impl TableText {
    /// Reads a file's text.
    ///
    /// # Errors
    /// What is wrong in it, and where.
    pub(crate) fn parse(text: &str) -> Result<AccessTable, String> {
        let table: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        Ok(AccessTable {
            revision: 0,
            enabled: table.enabled,
            roles: table.roles.into_iter().map(RoleText::into_wire).collect::<Result<_, _>>()?,
            users: table.users.into_iter().map(UserText::into_wire).collect(),
            tokens: table.tokens.into_iter().map(TokenText::into_wire).collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn of(table: &AccessTable) -> Self {
        Self {
            enabled: table.enabled,
            roles: table.roles.iter().map(RoleText::of).collect(),
            users: table.users.iter().map(UserText::of).collect(),
            tokens: table.tokens.iter().map(TokenText::of).collect(),
        }
    }
}

impl RoleText {
    fn into_wire(self) -> Result<Role, String> {
        let grants = self.grants.iter().map(GrantText::to_wire).collect::<Result<_, _>>();
        Ok(Role {
            grants: grants.map_err(|why| format!("role {}: {why}", self.name))?,
            name: self.name,
            right: self.right.map_or(Right::None, RightText::to_wire).into(),
            audits_data: self.audit.is_some(),
            impersonates: self.impersonate,
        })
    }

    pub(crate) fn of(role: &Role) -> Self {
        Self {
            name: role.name.clone(),
            right: RightText::of(role.right()),
            audit: role.audits_data.then_some(AuditText::All),
            impersonate: role.impersonates,
            // What a later version has made grants nothing here.
            grants: role.grants.iter().filter_map(GrantText::of).collect(),
        }
    }
}

impl GrantText {
    pub(crate) fn to_wire(&self) -> Result<Grant, String> {
        let key = |text: &Option<String>| {
            let key = text.as_deref().unwrap_or_default().parse::<KeyText>().map_err(|error| error.to_string())?;
            Ok::<_, String>(key.as_bytes().to_vec())
        };
        let range = match (&self.prefix, &self.start, &self.end) {
            (Some(_), None, None) => KeyRange::of_prefix(&key(&self.prefix)?),
            (None, start, end) => KeyRange { start: key(start)?, end: key(end)? },
            (Some(_), ..) => return Err("a grant takes either a prefix or start and end, not both".to_owned()),
        };
        let operation = self.operation.to_wire().into();
        let spaces = self.space.map_or(KeySpaces::All, SpaceText::to_wire).into();
        Ok(Grant { operation, spaces, start: range.start.into(), end: range.end.into() })
    }

    pub(crate) fn of(grant: &Grant) -> Option<Self> {
        let range = KeyRange { start: grant.start.to_vec(), end: grant.end.to_vec() };
        let (operation, spaces) = (grant.operation.try_into().ok()?, grant.spaces.try_into().ok()?);
        Self::of_parts(operation, spaces, &range)
    }

    /// `None` if it grants nothing.
    pub(crate) fn of_parts(operation: Operation, spaces: KeySpaces, range: &KeyRange) -> Option<Self> {
        let text = |key: &[u8]| (!key.is_empty()).then(|| KeyText::from_bytes(key).to_string());
        let (operation, space) = (OperationText::of(operation)?, SpaceText::of(spaces));
        let bare = Self { operation, space, prefix: None, start: None, end: None };
        Some(match range.prefix() {
            Some(prefix) => Self { prefix: text(prefix), ..bare },
            None => Self { start: text(&range.start), end: text(&range.end), ..bare },
        })
    }
}

impl GrantText {
    /// All of it, for people.
    pub(crate) fn line(&self) -> String {
        let space = self.space.map_or(String::new(), |space| format!(" in {} keys", space.word()));
        format!("{}{space}, {}", self.operation.word(), self.keys())
    }

    /// Its keys, for people: in the words of the flags.
    pub(crate) fn keys(&self) -> String {
        let key = |key: &Option<String>| key.clone().unwrap_or_else(|| "-".to_owned());
        match (&self.prefix, &self.start, &self.end) {
            (Some(prefix), ..) => format!("prefix {prefix}"),
            (None, None, None) => "all".to_owned(),
            (None, start, end) => format!("{} .. {}", key(start), key(end)),
        }
    }
}

impl UserText {
    fn into_wire(self) -> User {
        let Self { name, roles, requests_per_s, bytes_per_s, connections } = self;
        User { name, roles, limits: Some(Limits { requests_per_s, bytes_per_s, connections }) }
    }

    pub(crate) fn of(user: &User) -> Self {
        let Limits { requests_per_s, bytes_per_s, connections } = user.limits.unwrap_or_default();
        Self { name: user.name.clone(), roles: user.roles.clone(), requests_per_s, bytes_per_s, connections }
    }
}

impl TokenText {
    fn into_wire(self) -> Result<Token, String> {
        let bad = |why: &str| format!("token {}: {why}", self.name);
        let hash = format!("hex:{}", self.sha256.trim()).parse::<KeyText>().map_err(|error| bad(&error.to_string()))?;
        let moment = |text: &Option<String>| match text {
            Some(text) => ms_of(text).ok_or_else(|| bad("expected a date such as 2026-01-31T12:00:00Z")),
            None => Ok(0),
        };
        let (created_ms, expires_ms) = (moment(&self.created)?, moment(&self.expires)?);
        Ok(Token { hash: hash.as_bytes().to_vec().into(), created_ms, expires_ms, name: self.name, user: self.user })
    }

    pub(crate) fn of(token: &Token) -> Self {
        let date = |ms| (ms != 0).then(|| date_of_ms(ms));
        Self {
            name: token.name.clone(),
            user: token.user.clone(),
            sha256: token.hash.iter().map(|byte| format!("{byte:02x}")).collect(),
            created: date(token.created_ms),
            expires: date(token.expires_ms),
        }
    }
}

/// A date, to the second.
pub(crate) fn date_of_ms(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1_000).unwrap_or(i64::MAX);
    let date = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|date| date.format(&Rfc3339).ok());
    date.unwrap_or_default()
}

fn ms_of(text: &str) -> Option<u64> {
    let date = OffsetDateTime::parse(text.trim(), &Rfc3339).ok()?;
    u64::try_from(date.unix_timestamp_nanos() / 1_000_000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{
        "roles": [
            { "name": "app", "right": "monitor", "audit": "all", "impersonate": true, "grants": [
                { "operation": "readwrite", "prefix": "app/" },
                { "operation": "read", "space": "raw", "start": "a", "end": "hex:ff" },
                { "operation": "write" }
            ] }
        ],
        "users": [{ "name": "shop", "roles": ["app", "root"], "requests_per_s": 10 }],
        "tokens": [{
            "name": "ci", "user": "shop", "expires": "2027-01-31T00:00:00Z",
            "sha256": "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD"
        }]
    }"#;

    #[test]
    fn what_is_exported_reads_back_as_the_same() {
        let table = TableText::parse(TEXT).unwrap();
        assert!(table.enabled);
        let rules = nokv_access::Rules::compile(&table).unwrap();
        assert_eq!(rules.by_token("abc", 0).unwrap().expires_ms, 1_801_353_600_000);
        let again = serde_json::to_string(&TableText::of(&table)).unwrap();
        assert_eq!(blank_bounds(&again), [""; 0]);
        assert_eq!(TableText::parse(&again), Ok(table));
    }

    #[test]
    fn mistakes_in_a_file_are_named() {
        let grant = |grant: &str| format!(r#"{{ "roles": [{{ "name": "r", "grants": [{{ {grant} }}] }}] }}"#);
        for (text, why) in [
            ("", "EOF"),
            (r#"{ "role": [] }"#, "unknown field `role`"),
            (&grant(r#""operation": "delete""#), "unknown variant `delete`"),
            (&grant(r#""operation": "read", "prefix": "a", "end": "b""#), "role r: a grant takes either a prefix or"),
            (&grant(r#""operation": "read", "start": "hex:0""#), "role r: \"hex:0\" has an odd number"),
            (
                r#"{ "tokens": [{ "name": "t", "user": "u", "sha256": "00", "expires": "soon" }] }"#,
                "token t: expected a date",
            ),
        ] {
            let error = TableText::parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
