//! Mistakes after a loss of data or a change of peers, for the simulator to find.
//! They are switched on by `nokv_engine::failpoint`, and compiled in only with its feature.

pub use nokv_client::failpoints::COMMIT_ACROSS_LOSS;

/// The regions on an old disk keep its standby marks.
pub const KEEP_OLD_MARKS: &str = "histories: keep the marks of an old disk";

/// A store serves before it knows whether its disk is an old copy.
pub const SERVE_BEFORE_RECEIPT: &str = "histories: serve before the receipt is checked";

/// A former primary serves reads after it is fenced.
pub const READ_WHILE_FENCED: &str = "histories: serve reads while fenced";

/// NoKV's Go client is sent to a leader that is not among the peers that it knows.
pub const NAME_UNKNOWN_LEADER: &str = "name a leader that the Go client lacks";

/// A store that cannot reach placement keeps its leaders.
pub const LEAD_WITHOUT_PLACEMENT: &str = "lead without a link to placement";
