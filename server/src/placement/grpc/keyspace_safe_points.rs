//! Safe points by keyspace, PD's second generation of calls. All keyspaces share the cluster's here: anybody may read
//! it and hold it back by the name of a keyspace, but not raise it.

use nokv_engine::Engine;
use nokv_proto::pdpb::*;
use tonic::Status;

use super::holds::{in_keyspace, seen_from_keyspace};
use super::wire::header;
use crate::placement::Placement;
use crate::service::RequestScope;

impl<E: Engine> Placement<E> {
    pub(crate) async fn get_gc_safe_point_v2(
        &self,
        request: GetGcSafePointV2Request,
    ) -> Result<GetGcSafePointV2Response, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        if let Err(refused) = self.check_scope(cluster_id, request.keyspace_id.unwrap_or_default())? {
            return Ok(GetGcSafePointV2Response { header: Some(refused), safe_point: 0 });
        }
        let safe_point = self.look(|leader| leader.state.safe_point())?;
        Ok(GetGcSafePointV2Response { header: Some(header(cluster_id)), safe_point })
    }

    pub(crate) async fn update_gc_safe_point_v2(
        &self,
        request: UpdateGcSafePointV2Request,
    ) -> Result<UpdateGcSafePointV2Response, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let advanced = self.advance(cluster_id, request.keyspace_id.unwrap_or_default(), request.safe_point).await?;
        let (header, new_safe_point) = match advanced {
            Ok((_, new)) => (header(cluster_id), new),
            Err(refused) => (refused, 0),
        };
        Ok(UpdateGcSafePointV2Response { header: Some(header), new_safe_point })
    }

    pub(crate) async fn update_service_safe_point_v2(
        &self,
        request: UpdateServiceSafePointV2Request,
    ) -> Result<UpdateServiceSafePointV2Response, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        if let Err(refused) = self.check_scope(cluster_id, request.keyspace_id.unwrap_or_default())? {
            return Ok(UpdateServiceSafePointV2Response { header: Some(refused), ..Default::default() });
        }
        let UpdateServiceSafePointV2Request { header, service_id, safe_point, ttl, keyspace_id, .. } = request;
        let keyspace = keyspace_id.unwrap_or_default();
        let service_id = in_keyspace(keyspace, &String::from_utf8_lossy(&service_id)).into();
        let request = UpdateServiceGcSafePointRequest { header, service_id, ttl, safe_point };
        // This call is admitted only with the right `operate`, whose holds have no limits.
        let UpdateServiceGcSafePointResponse { header, service_id, ttl, min_safe_point } =
            self.update_service_gc_safe_point(&RequestScope::unrestricted(), request).await?;
        let service_id = seen_from_keyspace(keyspace, &String::from_utf8_lossy(&service_id)).into();
        Ok(UpdateServiceSafePointV2Response { header, service_id, ttl, min_safe_point })
    }

    /// Those of keyspaces that have one of their own: none has.
    pub(crate) async fn get_all_gc_safe_point_v2(
        &self,
        request: GetAllGcSafePointV2Request,
    ) -> Result<GetAllGcSafePointV2Response, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        self.look(|_| ())?;
        Ok(GetAllGcSafePointV2Response { header: Some(header(cluster_id)), ..Default::default() })
    }
}
