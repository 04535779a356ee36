//! Mistakes in a table of roles, users and tokens. Whoever wrote it has to correct it; until then the table before it
//! counts.

/// Longest name of a role or a user. A certificate's common name has at most 64 characters.
pub const NAME_BYTES_MAX: usize = 256;

/// What is wrong with a table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// Use another name.
    #[error("invalid name {0:?}: must be 1 to {NAME_BYTES_MAX} bytes of text without leading or trailing whitespace")]
    Name(String),
    /// Leave one of them out, or give it another name.
    #[error("duplicate {what} {name}")]
    Twice {
        /// Role, user or token.
        what: &'static str,
        /// Its name.
        name: String,
    },
    /// Leave the role out: it is there, and cannot be changed.
    #[error("role {0} is built in and cannot be changed; use another name")]
    BuiltIn(String),
    /// Add the role, or take it from the user.
    #[error("user {user} has the role {role}, which does not exist")]
    NoSuchRole {
        /// The user.
        user: String,
        /// What is missing.
        role: String,
    },
    /// Add the user, or remove the token.
    #[error("token {token} belongs to user {user}, which does not exist")]
    NoSuchUser {
        /// The token's name.
        token: String,
        /// What is missing.
        user: String,
    },
    /// Put the smaller key first.
    #[error("a grant of role {role} has its end key before its start key; put the smaller key first")]
    Range {
        /// The role.
        role: String,
    },
    /// Make a new token.
    #[error("token {0} has an invalid hash: a SHA-256 hash has 32 bytes")]
    Hash(String),
}

/// Checks the name of a role, a user or a token.
///
/// # Errors
/// [`TableError::Name`]
pub fn check_name(name: &str) -> Result<(), TableError> {
    let fits = !name.is_empty() && name.len() <= NAME_BYTES_MAX;
    if fits && name.trim() == name && !name.contains(char::is_control) {
        return Ok(());
    }
    Err(TableError::Name(name.to_owned()))
}
