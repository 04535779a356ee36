//! `nokv backup create`, `delete`, `schedule` and `log`.
//! What they leave in a location is judged by `promises.rs`.

use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::{BackupSchedule, CreateBackupRequest, DeleteBackupRequest, LogBackupRequest, LogBackupTask};

use super::attempts::{Call, Failure, Outcome};
use super::promises::KEEP_S;
use super::{Fallible, Story, histories};

impl Story {
    /// Only `--take-over` lets a cluster write to the location of another, unless it was restored from a backup.
    async fn expect_owner(&mut self, take_over: bool, outcome: &Outcome) -> Fallible {
        let (id, is_guest) = (self.addr().id, outcome.is_ok() && self.may_be_guest(take_over).await?);
        let owners = &mut self.location_mut().owners;
        match outcome {
            _ if is_guest || owners.is_empty() || owners.contains(&id) => {}
            Ok(_) | Err(Failure::Unknown(_)) if take_over => _ = owners.insert(id),
            Ok(_) => return Err(format!("only its owner writes to a location: {id} is not in {owners:?}").into()),
            Err(_) => {}
        }
        Ok(())
    }

    async fn may_be_guest(&self, take_over: bool) -> Fallible<bool> {
        Ok(!take_over && histories::may_be_guest(&self.addr().state().await?))
    }

    pub(super) async fn back_up(&mut self) -> Fallible {
        let (location, incremental) = (self.location_mut().url.to_owned(), self.choice.chance(600));
        let request = CreateBackupRequest { location, incremental, hold_for_s: 60, ..Default::default() };
        let take_over = self.choice.chance(300);
        let request = histories::create(request, take_over);
        let create = async |call: Call| Ok(call.addr.operator.back_up(request.clone(), Some(call.request_id)).await?);
        let outcome = self.attempt(false, &|call| Box::pin(create(call))).await?;
        self.expect_owner(take_over, &outcome).await?;
        if let Ok(id) = outcome {
            if !self.may_be_guest(take_over).await? {
                self.location_mut().owners = [self.addr().id].into();
            }
            self.audit_locations().await?;
            let location = self.location_mut();
            if !location.backups.contains_key(&id) && !location.spoiled.contains(&id) {
                return Err(format!("a backup that has succeeded is restorable: {id}").into());
            }
        }
        Ok(())
    }

    pub(super) async fn delete_backup(&mut self) -> Fallible {
        let ids = Vec::from_iter(self.location_mut().backups.keys().copied());
        let Some(&id) = self.choice.pick(&ids) else { return Ok(()) };
        let (location, cascade, with_log) = (self.location_mut().url, self.choice.chance(400), self.choice.chance(300));
        let take_over = self.choice.chance(200);
        let delete = async |call: Call| {
            let request =
                DeleteBackupRequest { location: location.to_owned(), id, cascade, with_log, ..Default::default() };
            let request = histories::delete(request, take_over, call.is_dry);
            let deleted = call
                .addr
                .operator
                .call(format!("{request:?}"), async |it| BackupClient::new(it.channel()).delete_backup(request).await);
            Ok(deleted.await.map(|_| id)?)
        };
        let outcome = self.attempt(true, &|call| Box::pin(delete(call))).await?;
        self.expect_owner(take_over, &outcome).await?;
        if !matches!(outcome, Err(Failure::Refused(_))) {
            self.location_mut().release(id, cascade);
        }
        Ok(())
    }

    pub(super) async fn schedule(&mut self) -> Fallible {
        let (location, every_s) = (self.location_mut().url.to_owned(), self.choice.between(2, 4));
        let full_every_s = every_s * self.choice.between(1, 3);
        let schedule = BackupSchedule { location, every_s, full_every_s, keep_s: KEEP_S, ..Default::default() };
        let (is_on, take_over) = (self.choice.chance(800), self.choice.chance(300));
        let request = histories::schedule(is_on.then_some(schedule), take_over);
        let set = async |call: Call| {
            let sent = call.addr.operator.call(format!("{request:?}"), async |it| {
                BackupClient::new(it.channel()).set_backup_schedule(request.clone()).await
            });
            Ok(sent.await.map(|_| 0)?)
        };
        let outcome = self.attempt(false, &|call| Box::pin(set(call))).await?;
        if is_on { self.expect_owner(take_over, &outcome).await } else { Ok(()) }
    }

    pub(super) async fn log(&mut self) -> Fallible {
        let (is_on, is_from_backup) = (self.choice.chance(800), self.choice.chance(400));
        self.switch_log(is_on, is_from_backup).await
    }

    /// Stops the log, and has it read the time since the newest backup again.
    pub(super) async fn log_again(&mut self) -> Fallible {
        if self.addr().state().await?.log_backup().is_some() {
            self.switch_log(false, false).await?;
        }
        self.switch_log(true, true).await
    }

    async fn switch_log(&mut self, is_on: bool, is_from_backup: bool) -> Fallible {
        let newest = self.location_mut().backups.keys().next_back().copied();
        let (target, start_ts) = (self.location_mut().url.to_owned(), newest.filter(|_| is_from_backup).unwrap_or(0));
        let task = LogBackupTask { target, start_ts, flush_ms: 1_000, hold_max_ms: 3_600_000, ..Default::default() };
        let take_over = self.choice.chance(300);
        let start = is_on.then(|| histories::start_log(task, take_over));
        let change = async |call: Call| {
            let sent = call.addr.operator.call(format!("log {start:?}"), async |it| match start.clone() {
                Some(start) => FeedStateClient::new(it.channel()).start_log_backup(start).await,
                None => FeedStateClient::new(it.channel()).stop_log_backup(LogBackupRequest {}).await,
            });
            let refused = sent.await?.refused;
            if refused.is_empty() { Ok(0) } else { Err(Failure::Refused(refused)) }
        };
        let outcome = self.attempt(false, &|call| Box::pin(change(call))).await?;
        if is_on { self.expect_owner(take_over, &outcome).await } else { Ok(()) }
    }
}
