//! Pessimistic locks that return values: the values are limited like those of any response, while they are read.
//! A request that exceeds the limit locks nothing.

use bytes::Bytes;
use nokv_engine::{ReadView, WriteBatch};
use nokv_percolator::{Key, KnownRecords, LockInfo, Outcome, PessimisticLock, Reply, Timestamp};

use super::WriteCommand;

/// Keys whose values are read before they are counted.
const KEYS_AT_ONCE: usize = 4;

/// A lock command, and the limit of its values.
pub(super) struct LimitedLock<'a> {
    pub(super) command: &'a PessimisticLock,
    /// `None`: only their existence matters, and they are returned as empty.
    pub(super) bytes_max: Option<usize>,
}

impl WriteCommand for LimitedLock<'_> {
    /// `None` if the values exceed the limit.
    type Reply = Option<Reply<Vec<Option<Bytes>>>>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        WriteCommand::keys(self.command)
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        self.command.refuse_own(lock).map(Some)
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        _: KnownRecords<'_>,
        _: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>> {
        let (mut batch, mut values, mut bytes) = (WriteBatch::new(), Vec::new(), 0);
        // The decision about a key depends on no other key.
        for keys in self.command.keys.chunks(KEYS_AT_ONCE) {
            let part = PessimisticLock { keys: keys.to_vec(), primary: self.command.primary.clone(), ..*self.command };
            let outcome = part.execute(view)?;
            let Ok(mut found) = outcome.reply else { return Ok(Outcome::unchanged(Some(outcome.reply))) };
            match self.bytes_max {
                None => found.iter_mut().flatten().for_each(|value| *value = Bytes::new()),
                Some(bytes_max) => {
                    bytes += found.iter().flatten().map(Bytes::len).sum::<usize>();
                    if bytes > bytes_max {
                        return Ok(Outcome::unchanged(None));
                    }
                }
            }
            values.append(&mut found);
            batch.append(&outcome.batch);
        }
        Ok(Outcome { batch, reply: Some(Ok(values)) })
    }
}
