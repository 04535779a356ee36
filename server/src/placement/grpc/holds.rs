//! The names under which holds of the safe point are kept, and the limits for ordinary users.
//!
//! All holds share one table. Those of a keyspace and those of a user get a prefix, so that equal names do not replace
//! each other, and a user can neither move nor release the hold of another.

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::state::KEYSPACE_ID_MAX;
use nokv_proto::pdpb::UpdateServiceGcSafePointRequest;
use tokio::sync::MutexGuard;
use tonic::Status;

use crate::placement::Placement;
use crate::service::RequestScope;

/// The longest name that placement keeps.
const NAME_BYTES_MAX: usize = 128;
/// The prefix of all holds of users without the right `operate`.
const USERS: &str = "user/";
/// The longest lifetime of such a hold, in seconds. It can be renewed.
pub(super) const USER_TTL_MAX_S: i64 = 3_600;
/// How far beyond `--gc-life` it may keep versions, however often it is renewed.
const USER_AGE_MAX_MS: u64 = 24 * 3_600 * 1_000;
/// Holds of one user, and of all users: the rest of placement's table is left to backups and other services.
const USER_HOLDS_MAX: usize = 100;
const ALL_USERS_HOLDS_MAX: usize = 800;

/// The name in the table of a hold that belongs to a keyspace, or to none.
pub(crate) fn in_keyspace(keyspace: u32, name: &str) -> String {
    if keyspace > KEYSPACE_ID_MAX { name.to_owned() } else { prefixed(&keyspace_prefix(keyspace), name) }
}

/// The name of a hold as clients of this keyspace know it.
pub(crate) fn seen_from_keyspace(keyspace: u32, name: &str) -> String {
    name.strip_prefix(&keyspace_prefix(keyspace)).unwrap_or(name).to_owned()
}

fn keyspace_prefix(keyspace: u32) -> String {
    format!("keyspace/{keyspace}/")
}

/// No user's prefix begins with that of another.
fn user_prefix(user: &str) -> String {
    let escaped = user.replace('%', "%25").replace('/', "%2F");
    format!("{USERS}{}/", shortened(escaped, NAME_BYTES_MAX / 2))
}

/// An invalid name stays as it is, for placement to refuse.
fn prefixed(prefix: &str, name: &str) -> String {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return name.to_owned();
    }
    shortened(format!("{prefix}{name}"), NAME_BYTES_MAX)
}

/// A text that is too long ends with a checksum instead.
fn shortened(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        let checksum = format!("~{:08x}", crc32fast::hash(text.as_bytes()));
        while text.len() + checksum.len() > bytes_max {
            text.pop();
        }
        text.push_str(&checksum);
    }
    text
}

impl<E: Engine> Placement<E> {
    /// The name in the table of the hold that the caller asks for. Keep the guard until the hold is decided:
    /// it makes the count of a user's holds exact.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `INVALID_ARGUMENT` or `RESOURCE_EXHAUSTED` if the hold exceeds a user's limits.
    pub(crate) async fn holder_of(
        &self,
        scope: &RequestScope,
        request: &UpdateServiceGcSafePointRequest,
    ) -> Result<(String, Option<MutexGuard<'_, ()>>), Status> {
        let name = String::from_utf8_lossy(&request.service_id).into_owned();
        let Some(user) = scope.limited_holder()? else {
            return Ok((name, None));
        };
        let prefix = user_prefix(&user);
        let holder = prefixed(&prefix, &name);
        if request.ttl <= 0 {
            return Ok((holder, None));
        }
        let unless = "without the right `operate`";
        if request.ttl > USER_TTL_MAX_S {
            let text = format!(
                "{unless}, a service safe point lasts at most {USER_TTL_MAX_S} seconds; renew it before it expires"
            );
            return Err(Status::invalid_argument(text));
        }
        let guard = self.inner.user_holds.lock().await;
        let reading = self.reading();
        let (oldest_ms, own, all) = self.look(|leader| {
            let (state, now_ms) = (&leader.state, leader.allocator.lock().present_ms(reading));
            let others = state.holders().iter().filter(|(name, record)| record.until_ms > now_ms && **name != holder);
            let count = |prefix: &str| others.clone().filter(|(name, _)| name.starts_with(prefix)).count();
            let age_max_ms = state.settings().gc_life_ms.saturating_add(USER_AGE_MAX_MS);
            (now_ms.saturating_sub(age_max_ms), count(&prefix), count(USERS))
        })?;
        if Timestamp(request.safe_point).physical_ms() < oldest_ms {
            let text =
                format!("{unless}, a service safe point can retain versions for at most 24 hours beyond --gc-life");
            return Err(Status::invalid_argument(text));
        }
        if own >= USER_HOLDS_MAX || all >= ALL_USERS_HOLDS_MAX {
            return Err(Status::resource_exhausted(format!(
                "{unless}, service safe points are limited to {USER_HOLDS_MAX} per user and {ALL_USERS_HOLDS_MAX} for \
                 all users; release one, or wait until one expires"
            )));
        }
        Ok((holder, Some(guard)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_names_stay_valid_and_distinct_in_a_keyspace() {
        let names = ["a", "b"].map(|last| in_keyspace(7, &format!("{}x{last}", "ä".repeat(63))));
        assert_ne!(names[0], names[1]);
        assert!(names.iter().all(|name| name.len() <= NAME_BYTES_MAX && name.starts_with("keyspace/7/")), "{names:?}");
        assert_eq!(in_keyspace(7, ""), "");
        assert_eq!(in_keyspace(u32::MAX, "backup"), "backup");
    }

    #[test]
    fn a_user_cannot_name_the_hold_of_another() {
        assert_ne!(prefixed(&user_prefix("a"), "b/c"), prefixed(&user_prefix("a/b"), "c"));
        let prefix = user_prefix(&"u".repeat(256));
        assert!(prefixed(&prefix, &"n".repeat(128)).starts_with(&prefix));
    }
}
