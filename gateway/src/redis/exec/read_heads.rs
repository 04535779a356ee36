//! `DEL` and `EXISTS` on keys whose values together exceed the byte budget.
//! They need only the type and the expiry of an entry, so the keys are read in parts and their strings are dropped.

use nokv_client::Result;

use super::attempt::Attempt;
use super::call::Call;
use super::view::Key;
use crate::limits::budget::is_over_budget;

/// Keys of the first part. It shrinks until their values fit.
const KEYS_MAX: usize = 256;

impl Attempt<'_> {
    /// Reads the entries that `calls` name.
    pub(super) async fn read_named(&mut self, calls: &[Call]) -> Result<()> {
        let read = self.read(calls.iter().filter(|call| call.reads()).flat_map(Call::keys)).await;
        match (read, calls) {
            // Only alone, because other commands would see the missing strings.
            (Err(error), [call]) if is_over_budget(&error) && needs_no_strings(call) => {
                Box::pin(self.read_heads(call.keys().collect())).await
            }
            (read, _) => read,
        }
    }

    async fn read_heads(&mut self, keys: Vec<Key>) -> Result<()> {
        let (mut rest, mut at_once) = (&keys[..], KEYS_MAX);
        while !rest.is_empty() {
            let (part, behind) = rest.split_at(at_once.min(rest.len()));
            match self.read(part.iter().cloned()).await {
                Err(error) if part.len() > 1 && is_over_budget(&error) => at_once = part.len().div_ceil(4),
                read => {
                    read?;
                    part.iter().for_each(|key| self.view.drop_string(key));
                    rest = behind;
                }
            }
        }
        Ok(())
    }
}

fn needs_no_strings(call: &Call) -> bool {
    matches!(call.command.name, "del" | "unlink" | "exists" | "touch")
}
