//! `nokv replication mode`: whether commits on the primary wait for the standby.
//! The semi-synchronous mode is refused while the standby lags, because every commit would time out.

use std::time::Duration;

use clap::{Args, ValueEnum};
use nokv_proto::nokvpb::replication_record::Role;
use nokv_replication::{Error, Mode, Site};
use serde_json::json;

use super::status::LAG_MS_USUAL_MAX;
use crate::cli::cluster::placement_calls::said;
use crate::cli::conventions::parse_duration;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::region::args::ClusterArgs;

#[derive(Clone, Debug, Args)]
pub(super) struct ModeArgs {
    /// When a commit is acknowledged
    mode: ModeName,
    /// For semi-sync: how long a commit waits for the standby before it fails with `unconfirmed`; at most 60s
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    commit_timeout: Duration,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ModeName {
    /// Once it is durable in the primary
    #[value(alias = "asynchronous")]
    Async,
    /// Once it is durable in the standby too (experimental)
    #[value(alias = "semi-synchronous")]
    SemiSync,
}

pub(super) async fn mode(args: &ModeArgs) -> Result<Answer, Failure> {
    let (site, timeout) = (args.cluster.site()?, args.commit_timeout);
    let (text, value) = match args.mode {
        ModeName::Async => {
            site.set_mode(Mode::Asynchronous).await?;
            ("asynchronous: commits do not wait for the standby".to_owned(), json!({ "mode": "asynchronous" }))
        }
        ModeName::SemiSync => {
            check_lag(&site).await?;
            site.set_mode(Mode::SemiSynchronous { timeout }).await.map_err(unfinished)?;
            let text = format!("semi-synchronous: commits wait up to {timeout:?} for the standby");
            (text, json!({ "mode": "semi-synchronous", "commit_timeout_ms": timeout.as_millis() }))
        }
    };
    Ok(said(args.cluster.output.json, text, &value))
}

async fn check_lag(site: &Site) -> Result<(), Failure> {
    let status = site.status().await?;
    let record = status.record.unwrap_or_default();
    let is_lagging = record.resolved_ts <= record.copy_ts || status.lag_ms > LAG_MS_USUAL_MAX;
    if is_lagging && record.role() == Role::Primary && Mode::of(&record) == Mode::Asynchronous {
        let advice = "run `nokv replication run`, and try again when `nokv replication status` shows a lag under 10 s";
        return Err(
            Failure::refused("the standby has not caught up, so every commit would time out").with_advice(advice)
        );
    }
    Ok(())
}

/// After any error but a refusal, the mode may be stored.
fn unfinished(error: Error) -> Failure {
    if !error.is_retryable() {
        return error.into();
    }
    let advice = if matches!(error, Error::Lagging { .. }) {
        "the mode has changed, so commits wait for the standby; start `nokv replication run` and run the command \
         again, or go back with `nokv replication mode async`"
    } else {
        "commits may be waiting for the standby; run the command again, or `nokv replication mode async`"
    };
    Failure { exit: Exit::Undetermined, ..Failure::from(error) }.with_advice(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_does_not_catch_up_leaves_the_mode_changed_and_the_advice_says_so() {
        let failure = unfinished(Error::Lagging { site: "west".to_owned(), waited: Duration::from_secs(33) });
        assert!(failure.exit == Exit::Undetermined && failure.advice.unwrap().starts_with("the mode has changed"));
    }
}
