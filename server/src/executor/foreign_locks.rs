//! A user may change a lock only with write permission for every key that the lock names: rolling back one key of an
//! async commit rolls back all of them. The check runs under the latches, so no prewrite can slip in after it.

use nokv_engine::{Engine, ReadView};
use nokv_percolator::Holders;

use super::{Authorized, ExecuteError, WritableKeys, WriteCommand};

impl<E: Engine> Authorized<'_, E> {
    /// The reply that refuses `command` if it would change a lock that the caller may not see. The service
    /// treats it like any other lock in the user's way, and does not show it.
    pub(super) fn refuse_foreign<C: WriteCommand, V: ReadView>(
        &self,
        view: &V,
        command: &C,
    ) -> Result<Option<C::Reply>, ExecuteError> {
        let writable = self.caller.writable_keys();
        if matches!(writable, WritableKeys::All) {
            return Ok(None);
        }
        let find = || {
            for key in command.keys() {
                for lock in Holders::load(view, key)?.locks() {
                    let lock = lock.info(key)?;
                    if !writable.may_change(&lock)
                        && let Some(reply) = command.refuse_own(lock)
                    {
                        return Ok(Some(reply));
                    }
                }
            }
            Ok(None)
        };
        self.checked(find())
    }
}
