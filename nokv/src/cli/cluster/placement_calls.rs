//! What the commands about the whole cluster have in common: they ask whoever leads placement (`nokvpb.Placement`).
//! While placement has no leader they wait for one, as long as the flags allow.

use std::io::IsTerminal as _;
use std::sync::Once;
use std::time::Duration;

use nokv_client::{PlacementLeader, PlacementLink};
use nokv_placement::state::Refusal;
use nokv_proto::errors::{self, ErrorCode, released};
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{
    ChangeSnapshotRequest, ChangeStoreRequest, OperatorView, PlacementChangeResponse, ViewRequest, ViewResponse,
};
pub(crate) use nokv_server::doctor::words::mib;
use nokv_transport::StoreId;
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

use super::attempts::Attempts;
use crate::cli::connect::ConnectArgs;
use crate::cli::connection_advice::{RUN_INIT, is_tls_mismatch};
use crate::cli::consent::Preview;
use crate::cli::exit::{Answer, Failure, note};
use crate::cli::find_args::{NO_PLACEMENT, unreached};
use crate::cli::region::args::ClusterArgs;

/// The pause between two tries while placement has no leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Placement, as commands ask it.
pub(crate) struct PlacementCalls {
    link: PlacementLink,
    deadline: Instant,
}

impl ClusterArgs {
    /// Whoever leads placement of this cluster.
    pub(crate) fn placement(&self) -> Result<PlacementCalls, Failure> {
        Ok(PlacementCalls { link: self.find.link(self.stores.scope.into())?, deadline: self.deadline() })
    }
}

impl ConnectArgs {
    /// The preview of `action`, and placement if the cluster has it.
    pub(in crate::cli) async fn preview(&self, action: String) -> Result<(Preview, Option<PlacementCalls>), Failure> {
        let deadline = Instant::now() + self.stores.timeout;
        let placement = PlacementCalls { link: self.find.link(self.stores.scope.into())?, deadline };
        match (placement.preview(action.clone()).await, &self.find.nodes.config) {
            (Err(failure), Some(file)) if failure.reason == Some(NO_PLACEMENT) => {
                Ok((Preview::new(action).item("topology file", file.display().to_string()), None))
            }
            (preview, _) => Ok((preview?, Some(placement))),
        }
    }
}

impl PlacementCalls {
    pub(crate) fn link(&self) -> &PlacementLink {
        &self.link
    }

    /// The cluster as the leader sees it, with so many of the operators that ended last.
    pub(crate) async fn view(&self, ended_max: u32) -> Result<ViewResponse, Failure> {
        self.ask(|leader| async move {
            let request = ViewRequest { cluster_id: leader.cluster_id, ended_max };
            PlacementClient::new(leader.channel()).view(request).await
        })
        .await
    }

    /// Waits for a leader, as long as the flags allow.
    pub(crate) async fn leader(&self) -> Result<PlacementLeader, Failure> {
        self.ask(|leader| std::future::ready(Ok(Response::new(leader)))).await
    }

    /// As [`Self::ask`], for a call that changes something. `outcome` finds a refusal in the response.
    pub(crate) async fn change<T, R, F>(
        &self,
        call: impl Fn(PlacementLeader) -> F,
        outcome: impl FnOnce(T) -> Result<R, Failure>,
    ) -> Result<R, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let attempts = Attempts::default();
        attempts.conclude(self.ask(|leader| attempts.send(call(leader))).await.and_then(outcome))
    }

    /// The preview of `action` in this cluster.
    pub(in crate::cli) async fn preview(&self, action: String) -> Result<Preview, Failure> {
        let leader = self.leader().await?;
        Ok(Preview::new(action).cluster(leader.cluster_id, &leader.address))
    }

    /// Checks the right `operate` with a call that needs it and changes nothing: no snapshot has an empty name.
    pub(crate) async fn require_operator(&self) -> Result<(), Failure> {
        match accepted(&self.ask(|leader| send_snapshot(leader, "", 0)).await?) {
            Err(failure) if errors::code_of(&failure.text) == Some(ErrorCode::NotFound) => Ok(()),
            outcome => outcome,
        }
    }

    /// Has a store leave, or stay.
    pub(crate) async fn change_store(&self, store_id: u64, keep: bool) -> Result<(), Failure> {
        let call = |leader: PlacementLeader| async move {
            let request = ChangeStoreRequest { cluster_id: leader.cluster_id, store_id, keep };
            PlacementClient::new(leader.channel()).change_store(request).await
        };
        let outcome = |answer: PlacementChangeResponse| {
            // That refusal advises the removed node. Its directory may belong to its replacement by now.
            if answer.refused == Refusal::StoreTombstone(StoreId(store_id)).to_string() {
                return Err(Failure::refused(format!("store {store_id} is already permanently removed")));
            }
            accepted(&answer)
        };
        self.change(call, outcome).await
    }

    /// Has a snapshot stand (at a timestamp that is not 0) or fall.
    pub(crate) async fn change_snapshot(&self, name: &str, timestamp: u64) -> Result<(), Failure> {
        self.change(|leader| send_snapshot(leader, name, timestamp), |answer| accepted(&answer)).await
    }

    /// Asks the leader until it answers, as long as the flags allow.
    pub(crate) async fn ask<T, F>(&self, call: impl Fn(PlacementLeader) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        loop {
            match self.link.ask(&call).await {
                Ok(answer) => return Ok(answer),
                Err(status) => self.pause(&status).await?,
            }
        }
    }

    /// As [`Self::ask`], for a call that release 0.2 does not have and that refuses with a status.
    pub(crate) async fn ask_new_call<T, F>(&self, call: impl Fn(PlacementLeader) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let asked = self.ask(|leader| {
            let (address, called) = (leader.address.clone(), call(leader));
            async move {
                let outcome = match called.await {
                    Ok(response) => Ok(response.into_inner()),
                    Err(status) => Err(match status.code() {
                        Code::InvalidArgument => Failure::usage(status.message()),
                        Code::FailedPrecondition => Failure::refused(status.message()),
                        Code::Unimplemented => Failure::refused(format!(
                            "placement's leader at {address} runs a release before 0.3: upgrade it first"
                        )),
                        _ => return Err(status),
                    }),
                };
                Ok(Response::new(outcome))
            }
        });
        asked.await?
    }

    pub(crate) async fn pause(&self, status: &Status) -> Result<(), Failure> {
        if !is_temporary(status) || Instant::now() + PAUSE >= self.deadline {
            return Err(unreached(status));
        }
        // The command keeps waiting, because a script may be initializing the cluster at the same time.
        if released::awaits_init(status.message()) && std::io::stderr().is_terminal() {
            static NOTED: Once = Once::new();
            NOTED.call_once(|| note(RUN_INIT));
        }
        sleep(PAUSE).await;
        Ok(())
    }
}

async fn send_snapshot(
    leader: PlacementLeader,
    name: &str,
    timestamp: u64,
) -> Result<Response<PlacementChangeResponse>, Status> {
    let request = ChangeSnapshotRequest { cluster_id: leader.cluster_id, name: name.to_owned(), timestamp };
    PlacementClient::new(leader.channel()).change_snapshot(request).await
}

fn accepted(answer: &PlacementChangeResponse) -> Result<(), Failure> {
    match answer.refused.as_str() {
        "" => Ok(()),
        refused => Err(Failure::refused(errors::of_placement(&answer.code, refused))),
    }
}

/// True if placement has no leader, or the connection to it broke.
pub(super) fn is_temporary(status: &Status) -> bool {
    let is_rejected = || PlacementLink::is_refused(status) || is_tls_mismatch(&PlacementLink::reason(status));
    match status.code() {
        Code::Unavailable => !released::lacks_tls(&PlacementLink::reason(status)),
        Code::DeadlineExceeded => true,
        Code::Unknown | Code::Cancelled => !is_rejected(),
        // A status with a source was made by this process, not by the server.
        Code::Internal => std::error::Error::source(status).is_some() && !is_rejected(),
        _ => false,
    }
}

/// An operator as one line for people.
pub(crate) fn operator_line(operator: &OperatorView) -> [String; 6] {
    let steps = operator.steps.iter().enumerate().map(|(at, step)| {
        let under_way = operator.outcome.is_empty() && u32::try_from(at) == Ok(operator.at);
        if under_way { format!("> {step}") } else { step.clone() }
    });
    let state = match operator.outcome.as_str() {
        "" => format!("{} s left", operator.left_ms / 1_000),
        outcome if operator.why.is_empty() => outcome.to_owned(),
        outcome => format!("{outcome}: {}", operator.why),
    };
    [
        operator.region_id.to_string(),
        operator.kind.clone(),
        operator.reason.clone(),
        steps.collect::<Vec<_>>().join(", "),
        format!("{} s", operator.age_ms / 1_000),
        state,
    ]
}

/// An operator as JSON.
pub(crate) fn operator_json(operator: &OperatorView) -> serde_json::Value {
    serde_json::json!({
        "region_id": operator.region_id, "kind": operator.kind, "reason": operator.reason, "steps": operator.steps,
        "at": operator.at, "age_ms": operator.age_ms, "left_ms": operator.left_ms, "outcome": operator.outcome,
        "why": operator.why,
    })
}

/// What a change comes to, in the form asked for.
pub(crate) fn said(json: bool, text: String, value: &serde_json::Value) -> Answer {
    if json { Answer::json(value) } else { Answer::ok(format!("{text}\n")) }
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_reset_is_retried_and_a_rejection_is_not() {
        let calls = PlacementCalls { link: PlacementLink::new([]), deadline: Instant::now() + PAUSE * 100 };
        assert!(calls.pause(&Status::from_error(Box::new(Error::from(ErrorKind::ConnectionReset)))).await.is_ok());
        for status in [Status::internal("x"), Status::permission_denied("x"), Status::unknown("this port requires TLS")]
        {
            assert!(calls.pause(&status).await.is_err(), "{status}");
        }
    }
}
