//! `nokv backup create`, `delete`, `schedule` and `log`.
//! What they leave in a location is judged by `promises.rs`.

use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::{BackupSchedule, CreateBackupRequest, DeleteBackupRequest, LogBackupRequest, LogBackupTask};

use super::attempts::{Call, Failure};
use super::promises::KEEP_S;
use super::{Fallible, Story, histories};

impl Story {
    pub(super) async fn back_up(&mut self) -> Fallible {
        let (location, incremental) = (self.location_mut().url.to_owned(), self.choice.chance(600));
        let request = CreateBackupRequest { location, incremental, hold_for_s: 60, ..Default::default() };
        let request = histories::create(request, self.choice.chance(300));
        let create = async |call: Call| Ok(call.addr.operator.back_up(request.clone(), Some(call.request_id)).await?);
        if let Ok(id) = self.attempt(false, &|call| Box::pin(create(call))).await? {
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
        if !matches!(self.attempt(true, &|call| Box::pin(delete(call))).await?, Err(Failure::Refused(_))) {
            self.location_mut().release(id, cascade);
        }
        Ok(())
    }

    pub(super) async fn schedule(&mut self) -> Fallible {
        let (location, every_s) = (self.location_mut().url.to_owned(), self.choice.between(2, 4));
        let full_every_s = every_s * self.choice.between(1, 3);
        let schedule = BackupSchedule { location, every_s, full_every_s, keep_s: KEEP_S, ..Default::default() };
        let request = histories::schedule(self.choice.chance(800).then_some(schedule), self.choice.chance(300));
        let set = async |call: Call| {
            let sent = call.addr.operator.call(format!("{request:?}"), async |it| {
                BackupClient::new(it.channel()).set_backup_schedule(request.clone()).await
            });
            Ok(sent.await.map(|_| 0)?)
        };
        self.attempt(false, &|call| Box::pin(set(call))).await.map(drop)
    }

    pub(super) async fn log(&mut self) -> Fallible {
        let newest = self.location_mut().backups.keys().next_back().copied();
        let (target, start_ts) =
            (self.location_mut().url.to_owned(), newest.filter(|_| self.choice.chance(400)).unwrap_or(0));
        let task = LogBackupTask { target, start_ts, flush_ms: 1_000, hold_max_ms: 3_600_000, ..Default::default() };
        let start = self.choice.chance(800).then(|| histories::start_log(task, self.choice.chance(300)));
        let change = async |call: Call| {
            let sent = call.addr.operator.call(format!("log {start:?}"), async |it| match start.clone() {
                Some(start) => FeedStateClient::new(it.channel()).start_log_backup(start).await,
                None => FeedStateClient::new(it.channel()).stop_log_backup(LogBackupRequest {}).await,
            });
            let refused = sent.await?.refused;
            if refused.is_empty() { Ok(0) } else { Err(Failure::Refused(refused)) }
        };
        self.attempt(false, &|call| Box::pin(change(call))).await.map(drop)
    }
}
