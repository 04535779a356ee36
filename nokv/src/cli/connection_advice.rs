//! Advice for mistakes in the setup of a client or a node, which show as a failed connection.
//! Every command looks here before it falls back to its general advice about unavailable nodes.

use nokv_proto::errors::released;

/// Advice for a plaintext connection to a port that requires TLS.
pub(super) const USE_TLS: &str = "the cluster requires TLS; specify its certificates with --certs-dir DIR";
/// Advice for a node that waits for a cluster.
pub(super) const RUN_INIT: &str = "the node has not joined a cluster yet; for a new cluster, run `nokv cluster init`; \
                                   otherwise check the node's --join list and its log";
const OMIT_TLS: &str = "the node does not use TLS; omit --certs-dir and --ca-path and unset NOKV_CERTS_DIR and \
                        NOKV_CA_PATH, or start the node with --certs-dir";
const RENEW: &str = "check this machine's clock; renew the node's certificate with \
                     `nokv cert create-node --overwrite`, and copy the files to the node";
const ALLOW_TOKENS: &str = "to authenticate with a token alone, start the nodes with --tls-client-auth optional; \
                            otherwise specify a client certificate with --certs-dir";

/// True if the TLS settings of the command do not match the node's. A retry cannot succeed.
pub(super) fn is_tls_mismatch(cause: &str) -> bool {
    released::requires_tls(cause) || released::lacks_tls(cause) || released::requires_certificate(cause)
}

/// The advice for a connection that failed with the message `cause`, if the message shows a known mistake.
pub(super) fn connection_advice(cause: &str) -> Option<&'static str> {
    let mistakes = [
        (released::requires_tls(cause), USE_TLS),
        (released::lacks_tls(cause), OMIT_TLS),
        (released::requires_certificate(cause), ALLOW_TOKENS),
        (released::has_expired_certificate(cause), RENEW),
        (released::awaits_init(cause), RUN_INIT),
    ];
    mistakes.into_iter().find_map(|(applies, advice)| applies.then_some(advice))
}
