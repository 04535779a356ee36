//! `nokv recover rewound`: tells the cluster that stores were started from old copies of their disks.
//! The copies themselves look like the disks of nodes that have crashed.

use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::{ChangeRecoveryRequest, Fence, FencedStore, ReplicationRecord};
use nokv_proto::version::Feature;
use serde_json::json;

use super::command::RewoundArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Failure};
use crate::cli::find_args::unreached;

pub(super) async fn run(args: &RewoundArgs) -> Result<Answer, Failure> {
    let (placement, json) = (args.cluster.placement()?, args.cluster.output.json);
    let send = async |request: ChangeRecoveryRequest| {
        let placement = args.cluster.placement()?;
        let sent = placement.ask(|leader| {
            let request = request.clone();
            async move { RecoveryFenceClient::new(leader.channel()).change_recovery(request).await }
        });
        sent.await
    };
    // This changes nothing, and needs the same right.
    let record = send(ChangeRecoveryRequest::default()).await?.record;
    let cluster_id = record.and_then(|it| it.fence).map_or(0, |it| it.cluster_id);
    let version = placement.link().cluster_version().await.map_err(|status| unreached(&status))?;
    version.require(Feature::Histories).map_err(|disabled| Failure::refused(disabled.to_string()))?;
    let access = args.cluster.coordinator()?.check_old_disks(&args.without, args.accept_loss).await?;
    let site = args.cluster.site()?;
    let effect = effect_on_replication(&site.status().await?.record.unwrap_or_default());
    if args.consent.shows_preview() {
        let preview = placement.preview("invalidate all change feeds and named snapshots".to_owned()).await?;
        let preview = preview.item("named snapshots", placement.view(0).await?.snapshots.len());
        let preview = effect.iter().fold(preview, |preview, effect| preview.item("replication", effect.as_str()));
        if let Some(answer) = args.consent.confirm(&preview, json)? {
            return Ok(answer);
        }
    }
    let lost = args.without.iter().map(|&store_id| FencedStore { store_id, ..FencedStore::default() }).collect();
    let fence = Some(Fence { cluster_id, lost, ..Fence::default() });
    let request = ChangeRecoveryRequest { step: Step::Begin.into(), fence, id_count: 0, rewound: true, access };
    send(request).await.map_err(|failure| failure.after_change("run the command again"))?;
    let remedy = "the history has begun; start all stores, and run the command again";
    site.mark_again().await.map_err(|error| Failure::from(error).after_change(remedy))?;
    let text = "a new history has begun; change feeds and named snapshots are invalidated".to_owned();
    let text = text + &effect.as_ref().map(|effect| format!("\n{effect}")).unwrap_or_default();
    Ok(said(json, text, &json!({ "rewound": true, "replication": effect })))
}

fn effect_on_replication(record: &ReplicationRecord) -> Option<String> {
    let of_promotion = (record.promoted_ts != 0 && record.role() != Role::Standby)
        .then_some("disks from before this cluster's promotion may have parts of transactions, which become visible");
    let of_role = match record.role() {
        Role::None => None,
        Role::Primary => Some("the standby stops following and confirming commits; promote it, or overwrite it"),
        Role::Standby => Some("this standby cannot be read or promoted until its primary is copied again"),
    };
    of_role.into_iter().chain(of_promotion).map(str::to_owned).reduce(|one, other| format!("{one}; {other}"))
}
