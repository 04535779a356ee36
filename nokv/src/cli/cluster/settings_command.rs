//! `nokv cluster settings|set` and `nokv store settings|set`. Names and values are sent as they were typed: the node
//! that applies a setting is the one that validates it.

use clap::Args;
use nokv_client::PlacementLink;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::nokvpb::cluster_settings_client::ClusterSettingsClient;
use nokv_proto::nokvpb::store_settings_client::StoreSettingsClient;
use nokv_proto::nokvpb::{GetSettingsRequest, SetSettingRequest, SetSettingResponse, Setting};
use nokv_transport::{Channel, buffered};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use super::events_command::date;
use super::placement_calls::said;
use super::store_name::StoreName;
use crate::cli::exit::{Answer, Failure};
use crate::cli::find_args::not_served;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

#[derive(Clone, Debug, Args)]
pub(crate) struct SetArgs {
    /// Name of the setting, as `nokv cluster settings` lists it
    name: String,
    /// New value, such as 5, 1h or zone,host; "default" resets it
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct StoreSetArgs {
    /// Store id, or the advertised HOST:PORT of its node
    store: StoreName,
    /// log-level, block-cache-mib or backup-mib-per-second
    name: String,
    /// New value; "default" is the value that the node was started with
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(super) async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let placement = args.placement()?;
    let asked = placement.ask_new_call(|leader| async move {
        let request = GetSettingsRequest { cluster_id: leader.cluster_id, store_id: 0 };
        ClusterSettingsClient::new(leader.channel()).get_settings(request).await
    });
    Ok(listed(&asked.await?.settings, args.output.json))
}

pub(super) async fn set(args: &SetArgs) -> Result<Answer, Failure> {
    let placement = args.cluster.placement()?;
    // Up to here a failure has changed nothing.
    placement.view(0).await?;
    let asked = placement.ask_new_call(|leader| {
        let (name, value) = (args.name.clone(), args.value.clone());
        let request = SetSettingRequest { cluster_id: leader.cluster_id, store_id: 0, name, value };
        async move { ClusterSettingsClient::new(leader.channel()).set_setting(request).await }
    });
    let response = asked.await.map_err(|failure| undetermined(failure, "nokv cluster settings"))?;
    Ok(changed(&response, "", args.cluster.output.json))
}

pub(super) async fn list_of_store(store: &StoreName, args: &ClusterArgs) -> Result<Answer, Failure> {
    let store_id = store.id_of_running(args).await?;
    let request = GetSettingsRequest { cluster_id: 0, store_id };
    let mut client = connect(store_id, args).await?;
    Ok(listed(&ask_store(store_id, args, client.get_store_settings(request)).await?.settings, args.output.json))
}

pub(super) async fn set_of_store(args: &StoreSetArgs) -> Result<Answer, Failure> {
    let (store_id, cluster) = (args.store.id_of_running(&args.cluster).await?, &args.cluster);
    let mut client = connect(store_id, cluster).await?;
    // Up to here a failure has changed nothing.
    ask_store(store_id, cluster, client.get_store_settings(GetSettingsRequest { cluster_id: 0, store_id })).await?;
    let request = SetSettingRequest { cluster_id: 0, store_id, name: args.name.clone(), value: args.value.clone() };
    let response = ask_store(store_id, cluster, client.set_store_setting(request)).await;
    let response = response.map_err(|failure| undetermined(failure, &format!("nokv store settings {store_id}")))?;
    Ok(changed(&response, &format!(" on store {store_id}"), cluster.output.json))
}

async fn connect(store: u64, args: &ClusterArgs) -> Result<StoreSettingsClient<Channel>, Failure> {
    let topology = args.find_stores().await?.topology;
    let found = topology.stores.iter().find(|it| it.store_id.0 == store);
    let found =
        found.ok_or_else(|| Failure::not_found(format!("store {store}")).with_advice("see `nokv store list`"))?;
    let address = found.advertised(args.stores.scope.into());
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Failure::error(format!("store {store}: {address}: {error}")))?;
    let connect_max = args.stores.timeout;
    let channel = buffered::connect_lazy(&endpoint, connect_max, args.find.tls()?.as_ref());
    Ok(StoreSettingsClient::new(channel.to(args.find.cluster.store(store))))
}

async fn ask_store<T>(
    store: u64,
    args: &ClusterArgs,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    let answer = timeout(args.stores.timeout, call).await;
    let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
    answer.map(Response::into_inner).map_err(|status| match status.code() {
        _ if PlacementLink::is_refused(&status) => not_served(&status),
        Code::InvalidArgument => Failure::usage(status.message()),
        Code::FailedPrecondition => Failure::refused(format!("store {store}: {}", status.message())),
        Code::Unimplemented => Failure::refused(format!("store {store} runs a release before 0.3: upgrade it first")),
        _ => {
            let cause = PlacementLink::reason(&status);
            let text = errors::tag(ErrorCode::Unavailable, format_args!("store {store} is unavailable: {cause}"));
            Failure { reason: Some("unreachable"), ..Failure::error(text).with_advice("see `nokv cluster status`") }
        }
    })
}

/// A change without a response may have been made.
fn undetermined(failure: Failure, command: &str) -> Failure {
    if failure.reason != Some("unreachable") {
        return failure;
    }
    failure.after_change(format!("the setting may or may not have been changed; check it with `{command}`"))
}

fn listed(settings: &[Setting], json: bool) -> Answer {
    if json {
        return Answer::json(&settings.iter().map(setting_json).collect());
    }
    let mut table = Table::new(&["NAME", "VALUE", "DEFAULT", "CHANGED", "BY", "DESCRIPTION"]);
    for it in settings.iter().cloned() {
        let changed = if it.changed_ms == 0 { String::new() } else { date(it.changed_ms) };
        table.row([it.name, it.value, it.default_value, changed, it.changed_by, it.description]);
    }
    Answer::ok(table.render())
}

fn setting_json(it: &Setting) -> Value {
    json!({
        "name": it.name, "value": it.value, "default": it.default_value, "description": it.description,
        "changed": (it.changed_ms != 0).then(|| date(it.changed_ms)),
        "changed_by": Some(&it.changed_by).filter(|user| !user.is_empty()),
    })
}

fn changed(response: &SetSettingResponse, place: &str, json: bool) -> Answer {
    let SetSettingResponse { setting, previous_value, warnings } = response;
    let Setting { name, value, .. } = setting.clone().unwrap_or_default();
    let mut text = if value == *previous_value {
        format!("{name} is already {value}{place}")
    } else {
        format!("{name} changed from {previous_value} to {value}{place}")
    };
    text.extend(warnings.iter().map(|warning| format!("\nwarning: {warning}")));
    said(json, text, &json!({ "name": name, "value": value, "previous_value": previous_value, "warnings": warnings }))
}
