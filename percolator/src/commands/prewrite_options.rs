//! The options of a prewrite: what its executor knows or demands beyond the client's command.
//! The methods with one argument for each option are shorthands for [`Prewrite::execute_with`].

use std::collections::BTreeMap;

use nokv_engine::ReadView;

use crate::{
    INLINE_VALUE_BYTES_MAX, Key, KnownRecords, Outcome, Prewrite, PrewriteReply, Result, SHORT_VALUE_BYTES_MAX,
    Timestamp,
};

/// The `for_update_ts` that the client expects in the pessimistic lock of each key. A different value means that the
/// lock was lost and then acquired again by a delayed request, so the client may not have seen the newest value.
pub type LockConstraints = BTreeMap<Key, Timestamp>;

/// Size limits for values that a prewrite stores inline, in the lock or write record. An inline value saves one write
/// to `Cf::Default`, and one lookup per read.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InlineValues {
    pub(super) one_phase_bytes: usize,
    /// This limit is lower because locks are kept in memory, and a value in a lock is replicated again at commit. It
    /// does not apply to two-phase commits, which may have any number of keys.
    pub(super) async_commit_bytes: usize,
}

impl InlineValues {
    /// The limits for records that every release can read.
    pub const SHORT: Self = Self { one_phase_bytes: SHORT_VALUE_BYTES_MAX, async_commit_bytes: SHORT_VALUE_BYTES_MAX };
    /// The limits for records that only release 0.4 and later can read.
    pub const LONG: Self = Self { one_phase_bytes: INLINE_VALUE_BYTES_MAX, async_commit_bytes: 512 };
}

/// Options of [`Prewrite::execute_with`]. The default looks up every record, and writes what every release can read.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PrewriteOptions<'a> {
    /// The records whose absence needs no lookup.
    pub known: KnownRecords<'a>,
    /// A pessimistic lock that violates its constraint gives [`crate::KeyError::PessimisticLockNotFound`].
    pub constraints: &'a LockConstraints,
    #[doc(hidden)]
    pub inline: InlineValues,
    /// Stored in each new exclusive lock; see [`crate::Holders::copied_ts`].
    #[doc(hidden)]
    pub copied_ts: Timestamp,
}

impl<'a> PrewriteOptions<'a> {
    /// The default options with these two fields.
    pub fn new(known: KnownRecords<'a>, constraints: &'a LockConstraints) -> Self {
        Self { known, constraints, inline: InlineValues::SHORT, copied_ts: Timestamp::ZERO }
    }
}

impl Default for PrewriteOptions<'_> {
    fn default() -> Self {
        static NO_CONSTRAINTS: LockConstraints = LockConstraints::new();
        Self::new(KnownRecords::NONE, &NO_CONSTRAINTS)
    }
}

impl Prewrite {
    /// [`Prewrite::execute_with`] and [`PrewriteOptions::known`].
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_knowing<V: ReadView>(&self, view: &V, known: KnownRecords<'_>) -> Result<Outcome<PrewriteReply>> {
        self.execute_with(view, PrewriteOptions { known, ..PrewriteOptions::default() })
    }

    /// [`Prewrite::execute_with`] and [`PrewriteOptions::new`].
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_constrained<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        constraints: &LockConstraints,
    ) -> Result<Outcome<PrewriteReply>> {
        self.execute_with(view, PrewriteOptions::new(known, constraints))
    }

    #[doc(hidden)]
    pub fn execute_inlining<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        constraints: &LockConstraints,
        inline: InlineValues,
    ) -> Result<Outcome<PrewriteReply>> {
        self.execute_with(view, PrewriteOptions { inline, ..PrewriteOptions::new(known, constraints) })
    }

    #[doc(hidden)]
    pub fn execute_after_copy<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        constraints: &LockConstraints,
        inline: InlineValues,
        copied_ts: Timestamp,
    ) -> Result<Outcome<PrewriteReply>> {
        self.execute_with(view, PrewriteOptions { known, constraints, inline, copied_ts })
    }
}
