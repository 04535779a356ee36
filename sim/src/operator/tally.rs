//! How often each command has ended in each way.
//! No rule would notice if all were refused.

use std::collections::BTreeMap;
use std::fmt;

use super::STEPS;

/// The ways in which a command ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    Done,
    Refused,
    Denied,
    Previewed,
    Unknown,
}

/// Counts of the steps of one run or many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(BTreeMap<(&'static str, Ending), u64>);

impl Tally {
    pub(super) fn count(&mut self, step: &'static str, ending: Ending) {
        *self.0.entry((step, ending)).or_default() += 1;
    }

    /// Adds those of another run.
    pub fn add(&mut self, other: &Tally) {
        other.0.iter().for_each(|(key, more)| *self.0.entry(*key).or_default() += more);
    }

    /// The steps that have never succeeded, and the commands that have never been refused or denied.
    pub fn missing(&self) -> Vec<String> {
        let has = |name, ending| self.0.contains_key(&(name, ending));
        let lack = |step: &super::Step| match step.name {
            name if !has(name, Ending::Done) => Some(format!("{name} done")),
            name if name.starts_with("nokv") && !has(name, Ending::Refused) && !has(name, Ending::Denied) => {
                Some(format!("{name} refused"))
            }
            _ => None,
        };
        STEPS.iter().filter_map(lack).collect()
    }
}

/// A table; nothing if there are no counts.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        writeln!(f, "{:<36}     done  refused   denied  dry run  unknown", "step")?;
        for step in &STEPS {
            write!(f, "{:<36}", step.name)?;
            for ending in [Ending::Done, Ending::Refused, Ending::Denied, Ending::Previewed, Ending::Unknown] {
                write!(f, "{:>9}", self.0.get(&(step.name, ending)).unwrap_or(&0))?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}
