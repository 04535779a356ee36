//! What the placement leader knows of the whole cluster: its state, jobs, events, settings and backups.
//! Timestamps are given as times in milliseconds, and the cluster id as text: JavaScript's numbers have 53 bits.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use nokv_access::Right;
use nokv_engine::for_log;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::cluster_settings_client::ClusterSettingsClient;
use nokv_proto::nokvpb::event_log_client::EventLogClient;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::jobs_client::JobsClient;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{
    GetBackupScheduleRequest, GetSettingsRequest, ListBackupsRequest, ListEventsRequest, ListJobsRequest,
    LogBackupRequest, Problem, StoreView, ViewRequest, ViewResponse,
};
use nokv_proto::version::{RELEASE, Version};
use nokv_server::access::now_ms;
use serde::Deserialize;
use serde_json::{Value, json};

use super::sources::{Answer, Failure, Sources};
use crate::job_view::job_json;

/// Events of a page.
const EVENTS_MAX: u32 = 100;
/// Backups that are listed.
const BACKUPS_MAX: usize = 50;

fn time_ms(timestamp: u64) -> u64 {
    Timestamp(timestamp).physical_ms()
}

/// Succeeds without placement too, so that the rest of the page can be shown.
pub(super) async fn cluster(State(sources): State<Sources>) -> Json<Value> {
    let view = sources.ask_leader(|leader| async move {
        PlacementClient::new(leader.channel()).view(ViewRequest { cluster_id: leader.cluster_id, ended_max: 0 }).await
    });
    let view = view.await;
    if let Ok(view) = &view {
        let removed = view.stores.iter().filter(|store| store.is_removed());
        *sources.removed.lock() = removed.filter_map(|it| it.store.as_ref()).map(|store| store.id).collect();
    }
    Json(json!({
        "store_id": sources.own.0.0, "version": RELEASE, "now_ms": now_ms(), "is_static": sources.link.is_none(),
        "cluster_name": sources.cluster_name,
        "view": view.as_ref().ok().map(view_json), "error": view.err().map(|failure| failure.1),
    }))
}

fn view_json(view: &ViewResponse) -> Value {
    let operators = view.operators.iter().map(|it| {
        json!({ "region_id": it.region_id, "kind": it.kind, "reason": it.reason, "steps": it.steps, "at": it.at,
                "age_ms": it.age_ms })
    });
    let snapshots = view.snapshots.iter().map(|it| (it.timestamp, format!("snapshot {}", it.name)));
    let holds = snapshots.chain(view.holders.iter().map(|it| (it.safe_point, it.name.clone())));
    // A leader of release 0.3 sends only texts.
    let texts = view.problems.iter().filter(|_| !view.has_problem_details);
    let problems = texts.map(|text| Problem::warning("placement", text, "")).chain(view.problem_details.clone());
    let problems = problems.map(|it| {
        json!({ "check": it.check, "cause": for_log(&it.cause), "remedy": it.remedy, "is_failure": it.is_failure })
    });
    json!({
        "cluster_id": view.cluster_id.to_string(),
        "cluster_version": Version::of_field(&view.cluster_version).to_string(),
        "leader_store_id": view.leader_store_id, "member_store_ids": view.member_store_ids,
        "stores": view.stores.iter().map(store_json).collect::<Value>(),
        "regions": view.regions, "regions_without_leader": view.regions_without_leader,
        "regions_lacking_replicas": view.regions_lacking_replicas,
        "operators": operators.collect::<Value>(),
        "replication": crate::replication_view::replication_json(view),
        "safe_point_ms": time_ms(view.safe_point), "reached_safe_point_ms": time_ms(view.reached_safe_point),
        "holds": holds.map(|(at, name)| json!({ "name": name, "time_ms": time_ms(at) })).collect::<Value>(),
        "problems": problems.collect::<Value>(),
    })
}

fn store_json(view: &StoreView) -> Value {
    let store = view.store.clone().unwrap_or_default();
    json!({
        "store_id": store.id, "address": store.address, "version": store.version, "state": view.condition,
        "labels": store.labels.iter().map(|it| json!({ "key": it.key, "value": it.value })).collect::<Value>(),
        "heartbeat_age_ms": view.heartbeat_age_ms, "peers": view.peers, "leaders": view.leaders, "bytes": view.bytes,
        "capacity_bytes": view.capacity_bytes, "available_bytes": view.available_bytes,
        "drain_left": view.drain_left, "drain_from": view.drain_from,
    })
}

#[derive(Debug, Deserialize)]
pub(super) struct EventsQuery {
    kind: Option<String>,
    before: Option<u64>,
}

pub(super) async fn events(
    State(sources): State<Sources>,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Answer {
    let Query(query) = query?;
    let listed = sources.ask_leader(|leader| {
        let request = ListEventsRequest {
            cluster_id: leader.cluster_id,
            before_sequence: query.before.unwrap_or_default(),
            kinds: query.kind.iter().cloned().collect(),
            limit: EVENTS_MAX,
            ..ListEventsRequest::default()
        };
        async move { EventLogClient::new(leader.channel()).list_events(request).await }
    });
    let listed = listed.await?;
    let events = listed.events.iter().rev().map(|it| {
        json!({ "sequence": it.sequence, "time_ms": it.time_ms, "kind": it.kind, "message": for_log(&it.message),
                "is_warning": it.is_warning, "store_id": it.store_id, "region_id": it.region_id, "user": it.user })
    });
    Ok(Json(json!({ "events": events.collect::<Value>(), "has_more": listed.has_more })))
}

/// Unfinished jobs first, then newest first.
pub(super) async fn jobs(State(sources): State<Sources>) -> Answer {
    let listed = sources.ask_leader(|leader| async move {
        JobsClient::new(leader.channel()).list_jobs(ListJobsRequest { cluster_id: leader.cluster_id }).await
    });
    let mut listed = listed.await?;
    listed.jobs.sort_by_key(|job| (!job.has_ended(), job.id));
    for text in listed.jobs.iter_mut().flat_map(|job| [&mut job.error, &mut job.unrestorable, &mut job.progress]) {
        *text = for_log(text).into_owned();
    }
    Ok(Json(json!({ "jobs": listed.jobs.iter().rev().map(|job| job_json(job, listed.now_ms)).collect::<Value>() })))
}

pub(super) async fn settings(State(sources): State<Sources>) -> Answer {
    let listed = sources.ask_leader(|leader| async move {
        let request = GetSettingsRequest { cluster_id: leader.cluster_id, store_id: 0 };
        ClusterSettingsClient::new(leader.channel()).get_settings(request).await
    });
    let settings = listed.await?.settings.into_iter().map(|it| {
        json!({ "name": it.name, "value": it.value, "default_value": it.default_value, "description": it.description,
                "changed_ms": it.changed_ms, "changed_by": it.changed_by })
    });
    Ok(Json(json!({ "settings": settings.collect::<Value>() })))
}

/// The schedule; for administrators also the log backup and the list, as with `nokv backup`.
pub(super) async fn backups(State(sources): State<Sources>, request: Request) -> Answer {
    let rights = sources.access.rights_of(request.headers(), request.extensions());
    let is_admin = rights.is_ok_and(|rights| rights.has(Right::Admin));
    let scheduled = sources.ask_leader(|leader| async move {
        BackupClient::new(leader.channel()).get_backup_schedule(GetBackupScheduleRequest {}).await
    });
    let scheduled = scheduled.await?;
    let location = scheduled.schedule.as_ref().map_or("", |schedule| &schedule.location);
    let details = if is_admin {
        let (log, list) = tokio::join!(log_backup(&sources), backup_list(&sources, location));
        json!({ "log": log?, "list": list.as_ref().ok(), "list_error": list.as_ref().err().map(|failure| &failure.1) })
    } else {
        Value::Null
    };
    let schedule = scheduled.schedule.as_ref().map(|it| {
        json!({ "location": it.location, "every_s": it.every_s, "full_every_s": it.full_every_s, "keep_s": it.keep_s,
                "last_ms": time_ms(scheduled.last_backup), "error": for_log(&scheduled.last_error) })
    });
    Ok(Json(json!({ "schedule": schedule, "details": details })))
}

async fn log_backup(sources: &Sources) -> Result<Option<Value>, Failure> {
    let log = sources.ask_leader(|leader| async move {
        FeedStateClient::new(leader.channel()).get_log_backup(LogBackupRequest {}).await
    });
    let log = log.await?;
    Ok(log.task.as_ref().map(|task| {
        let error = if task.failure.is_empty() { &log.last_error } else { &task.failure };
        json!({ "location": task.target, "is_stopped": task.stopped, "checkpoint_ms": time_ms(task.checkpoint),
                "error": for_log(error) })
    }))
}

/// Newest first.
async fn backup_list(sources: &Sources, location: &str) -> Result<Value, Failure> {
    let listed = sources.ask_through_leader("the backup location", |leader| {
        let request = ListBackupsRequest { location: location.to_owned(), owner_only: false };
        async move { BackupClient::new(leader.channel()).list_backups(request).await }
    });
    let backups = listed.await?.backups.into_iter().rev().take(BACKUPS_MAX).map(|it| {
        json!({ "id": it.id.to_string(), "time_ms": time_ms(it.id), "state": it.state().as_str_name().to_lowercase(),
                "is_full": it.parent == 0, "bytes": it.bytes, "problem": for_log(&it.problem) })
    });
    Ok(backups.collect())
}
