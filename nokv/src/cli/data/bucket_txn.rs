//! `nokv txn --bucket`: the steps of a script as one request of the gateway, which maintains the bucket's indexes.
//! Such a request checks all conditions first, so a condition on a key that the script has written is checked here.

use std::collections::BTreeMap;

use nokv_gateway::{KeySet, Script};
use nokv_topology::{KeyText, ValueText};

use super::txn_command::{Committed, check_condition};
use super::txn_script::{Expected, Step};
use crate::cli::exit::Failure;

pub(super) async fn execute(bucket: &KeySet, steps: Vec<Step>) -> Result<Committed, Failure> {
    let (mut script, mut conditions, mut writes) = (Script::default(), Vec::new(), 0);
    let mut written = BTreeMap::<Vec<u8>, Option<Vec<u8>>>::new();
    for step in steps {
        writes += usize::from(matches!(step, Step::Put(..) | Step::Delete(_)));
        match step {
            Step::Get(key) => script.get(key.into()),
            Step::Put(key, value) => {
                script.put(key.clone().into(), value.clone().into(), None);
                written.insert(key, Some(value));
            }
            Step::Delete(key) => {
                script.delete(key.clone().into());
                written.insert(key, None);
            }
            Step::Require(key, expected) if let Some(value) = written.get(&key) => {
                check_condition(&key, &expected, value.as_deref())?;
            }
            Step::Require(key, expected) => {
                match &expected {
                    Expected::Value(value) => script.require_value(key.into(), value.clone().into()),
                    Expected::Present => script.require_exists(key.into(), true),
                    Expected::Absent => script.require_exists(key.into(), false),
                }
                conditions.push(expected);
            }
        }
    }
    let outcome = bucket.run(script).await?;
    if !outcome.succeeded {
        for (expected, (key, found)) in conditions.iter().zip(&outcome.reads) {
            check_condition(key, expected, found.as_deref())?;
        }
        return Err(Failure::error("a condition failed").with_advice("nothing was written"));
    }
    let reads =
        outcome.reads.into_iter().map(|(key, value)| (KeyText::from_bytes(key), value.map(ValueText::from_bytes)));
    Ok(Committed { start_ts: None, commit_ts: outcome.commit_ts, reads: reads.collect(), writes })
}
