//! The calls of `tikvpb.Tikv`: the handler of each supported call, and the unsupported calls. Unary calls and batches
//! are generated from this one table, so a call behaves the same in both forms.

/// Passes the table to the macro `$then`.
///
/// * `served`: the command's name in a batch, the method (which also names the metrics), the messages, and the handler.
/// * `batched`: the unsupported commands that a batch may contain.
/// * `refused`: the unsupported methods.
///
/// `mod.rs` implements the remaining methods directly. They include the calls about regions (`split_region`,
/// `read_index`, `check_leader`), the calls about a store (`unsafe_destroy_range`, `get_store_safe_ts`,
/// `get_lock_wait_info`, `get_health_feedback`), and three raw calls that a batch cannot contain.
macro_rules! tikv_calls {
    ($then:ident) => {
        $then! {
            served {
                Get kv_get(GetRequest) -> GetResponse: txn_read::get;
                BatchGet kv_batch_get(BatchGetRequest) -> BatchGetResponse: txn_read::batch_get;
                Scan kv_scan(ScanRequest) -> ScanResponse: txn_read::scan;
                ScanLock kv_scan_lock(ScanLockRequest) -> ScanLockResponse: txn_read::scan_lock;
                Prewrite kv_prewrite(PrewriteRequest) -> PrewriteResponse: prewrite::prewrite;
                Commit kv_commit(CommitRequest) -> CommitResponse: txn_write::commit;
                Cleanup kv_cleanup(CleanupRequest) -> CleanupResponse: txn_write::cleanup;
                BatchRollback kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse:
                    txn_write::batch_rollback;
                ResolveLock kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse: txn_write::resolve_lock;
                CheckTxnStatus kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse:
                    txn_write::check_txn_status;
                CheckSecondaryLocks kv_check_secondary_locks(CheckSecondaryLocksRequest)
                    -> CheckSecondaryLocksResponse: txn_write::check_secondary_locks;
                TxnHeartBeat kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse:
                    txn_write::txn_heart_beat;
                PessimisticLock kv_pessimistic_lock(PessimisticLockRequest) -> PessimisticLockResponse:
                    txn_lock::pessimistic_lock;
                PessimisticRollback kv_pessimistic_rollback(PessimisticRollbackRequest)
                    -> PessimisticRollbackResponse: txn_lock::pessimistic_rollback;
                Gc kv_gc(GcRequest) -> GcResponse: gc::gc;
                DeleteRange kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse: delete_range::delete_range;
                RawDeleteRange raw_delete_range(RawDeleteRangeRequest) -> RawDeleteRangeResponse:
                    delete_range::raw_delete_range;
                RawGet raw_get(RawGetRequest) -> RawGetResponse: raw::get;
                RawPut raw_put(RawPutRequest) -> RawPutResponse: raw::put;
                RawDelete raw_delete(RawDeleteRequest) -> RawDeleteResponse: raw::delete;
                RawScan raw_scan(RawScanRequest) -> RawScanResponse: raw_range::scan;
                RawBatchGet raw_batch_get(RawBatchGetRequest) -> RawBatchGetResponse: raw_range::batch_get;
                RawBatchPut raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse: raw_range::batch_put;
                RawBatchDelete raw_batch_delete(RawBatchDeleteRequest) -> RawBatchDeleteResponse:
                    raw_range::batch_delete;
                RawBatchScan raw_batch_scan(RawBatchScanRequest) -> RawBatchScanResponse: raw_range::batch_scan;
            }
            batched {
                Import, Coprocessor, RawCoprocessor,
                FlashbackToVersion, PrepareFlashbackToVersion, Flush, BufferBatchGet,
                BroadcastTxnStatus
            }
            refused {
                kv_flush(FlushRequest) -> FlushResponse;
                kv_buffer_batch_get(BufferBatchGetRequest) -> BufferBatchGetResponse;
                broadcast_txn_status(BroadcastTxnStatusRequest) -> BroadcastTxnStatusResponse;
                kv_import(ImportRequest) -> ImportResponse;
                kv_prepare_flashback_to_version(PrepareFlashbackToVersionRequest) -> PrepareFlashbackToVersionResponse;
                kv_flashback_to_version(FlashbackToVersionRequest) -> FlashbackToVersionResponse;
                register_lock_observer(RegisterLockObserverRequest) -> RegisterLockObserverResponse;
                check_lock_observer(CheckLockObserverRequest) -> CheckLockObserverResponse;
                remove_lock_observer(RemoveLockObserverRequest) -> RemoveLockObserverResponse;
                physical_scan_lock(PhysicalScanLockRequest) -> PhysicalScanLockResponse;
                raw_coprocessor(RawCoprocessorRequest) -> RawCoprocessorResponse;
                mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse;
                mvcc_get_by_start_ts(MvccGetByStartTsRequest) -> MvccGetByStartTsResponse;
                get_lock_wait_history(GetLockWaitHistoryRequest) -> GetLockWaitHistoryResponse;
            }
        }
    };
}

pub(crate) use tikv_calls;
