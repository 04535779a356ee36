//! Releases, the cluster version, and the table of features that it gates.
//!
//! The cluster version is the oldest release that a node of the cluster may run. `nokv cluster upgrade finish` raises
//! it, and it never falls. Until then a node must write and send only what the previous release can read.
//!
//! To add a log entry, record, stored layout or call, add a row to the table and check it before writing or sending.
//! Reading and applying are never gated: another node may learn of a new cluster version first.
//!
//! | where | check |
//! | --- | --- |
//! | placement | `state.cluster_version().require(feature)?` |
//! | a store | `raftstore.cluster_version().require(feature)?` |
//! | a client | `client.require(feature).await?` |

use std::fmt;

/// The version of this program. It equals the version of the package `nokv`.
pub const RELEASE: &str = "0.5.0";

/// A release without its patch number. Patch releases do not change formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    major: u16,
    minor: u16,
}

macro_rules! features {
    ($($(#[$doc:meta])* $feature:ident = ($major:literal, $minor:literal, $name:literal),)*) => {
        /// Log entries, records, stored layouts or messages that were introduced together.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature {
            $($(#[$doc])* $feature,)*
        }

        impl Feature {
            /// Every row of the table.
            pub const ALL: &[Feature] = &[$(Feature::$feature,)*];

            /// The lowest cluster version at which it may be used.
            pub const fn since(self) -> Version {
                match self {
                    $(Feature::$feature => Version::new($major, $minor),)*
                }
            }

            /// The error message for its use below that version.
            pub const fn refusal(self) -> &'static str {
                match self {
                    $(Feature::$feature => concat!(
                        $name, " requires cluster version ", $major, ".", $minor, ": run `nokv cluster upgrade finish`"
                    ),)*
                }
            }
        }
    };
}

features! {
    /// Everything that release 0.2 can read. Tests pin this set; nothing is added to it.
    Base = (0, 2, "this operation"),
    /// The cluster version in placement's settings, in a store's record `14`, and in the file `NOKV`.
    StoredVersion = (0, 3, "storing the cluster version"),
    /// The service `nokvpb.Backup`, and placement's record `10`.
    Backup = (0, 3, "backup"),
    /// History numbers and restore marks: log entry `08`, raft record `15`, snapshot head `03`, `nokvpb.Restore`.
    Restore = (0, 3, "restoring a backup"),
    /// Log entry `07`, a store's record `17`, and the service `nokvpb.Consistency`.
    Digest = (0, 3, "the consistency check"),
    /// The call `nokvpb.ChangeFeed/Subscribe`, which relies on the history numbers of regions.
    ChangeFeed = (0, 3, "the change feed"),
    /// Placement's records `13` and `14`, and the service `nokvpb.EventLog`.
    Events = (0, 3, "the event log"),
    /// The fields 7 and 8 of a lock record, which several transactions hold.
    SharedLocks = (0, 3, "a shared lock"),
    /// Option `02` of a space's directory record, and the shard number in its keys.
    Sharding = (0, 3, "a sharded space"),
    /// The log backup task in placement.
    LogBackup = (0, 3, "log backup"),
    /// The services `nokvpb.Recovery` and `RecoveryFence`, a store's records `16` and `19`, placement's record `11`.
    Recovery = (0, 3, "recovery from a lost majority"),
    /// The services `nokvpb.Replication` and `Standby`, placement's replication record, and standby marks of regions.
    Standby = (0, 3, "replication to a standby cluster"),
    /// The option `03` of a space's directory record, the value flag `04`, and the records of two-way replication.
    TwoWay = (0, 3, "a two-way space"),
    /// Transactions that the stores commit above the commit timestamp that their caller gave.
    LaterCommit = (0, 4, "committing later than the given commit timestamp"),
    /// Placement's record `16`.
    Jobs = (0, 4, "storing jobs"),
    /// The key ranges of a region's recent history numbers.
    RangeHistory = (0, 4, "history numbers of key ranges"),
    /// Placement's records from `17` on, and all else that is stored with the identity of a history or a location.
    Histories = (0, 4, "tracking histories"),
    /// The service `nokvpb.LogExport`, and the records that one store forwards to another in a restore.
    LogShares = (0, 4, "sharing the log backup among the stores"),
    /// Values of more than 255 bytes within lock and commit records.
    InlineValues = (0, 4, "storing longer values in commit records"),
    /// The field 9 of a lock record.
    CopiedTs = (0, 4, "recording in a lock how far its key was copied"),
    /// A store's record `1c`.
    RegionSizes = (0, 5, "storing the sizes of regions"),
    /// The field 29 of placement's replication record.
    UnfencedPeer = (0, 5, "recording that a former primary is not fenced"),
    /// The field `change_peer_v2` in the response to a region heartbeat.
    JointMoves = (0, 5, "moving a replica by a joint change"),
    /// The service `nokvpb.Scheduling`.
    RegionPause = (0, 5, "pausing the scheduling of a region"),
    /// The service `nokvpb.BackupPolicy`, field 6 of the schedule, a location's file `policy` and its guests' claims.
    BackupPolicy = (0, 5, "the backup policy"),
    /// Indexes whose id has the highest bit set. Their entries hold the nearest double of each number.
    ExactIndexes = (0, 5, "an index with exact doubles"),
}

/// A feature was used before the upgrade was finished. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disabled(pub Feature);

/// A node's release does not fit the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incompatible {
    /// The node's release.
    pub node: Version,
    /// The cluster version.
    pub cluster: Version,
}

impl Version {
    /// The cluster version where none is stored, and in every cluster without placement.
    pub const BASE: Version = Version::new(0, 2);
    /// The release of this program.
    pub const CURRENT: Version = Version::new(0, 5);

    /// The release `major.minor`.
    pub const fn new(major: u16, minor: u16) -> Self {
        Self { major, minor }
    }

    /// Parses `0.3`, `0.3.1` or `v0.3.1-rc1`. Release 0.2 reports itself as `0.1.0`, so that is read as 0.2.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.trim_start_matches('v').split('.').map(|number| number.parse().ok());
        let version = Self::new(numbers.next()??, numbers.next()??);
        Some(if text == "0.1.0" { Self::BASE } else { version })
    }

    /// Parses a version field of a message. Release 0.2 leaves these fields empty.
    pub fn of_field(text: &str) -> Self {
        Self::parse(text).unwrap_or(Self::BASE)
    }

    /// The stored form: the major number in the high half. Numbers are ordered as versions are.
    pub fn to_number(self) -> u32 {
        u32::from(self.major) << 16 | u32::from(self.minor)
    }

    /// Reads the stored form; 0 (absent) is [`Version::BASE`].
    pub fn from_number(number: u32) -> Self {
        Self::new((number >> 16) as u16, number as u16).max(Self::BASE)
    }

    /// True if `feature` may be used at this cluster version.
    pub fn enables(self, feature: Feature) -> bool {
        self >= feature.since()
    }

    /// Checks that `feature` may be used at this cluster version.
    ///
    /// # Errors
    /// [`Disabled`].
    pub fn require(self, feature: Feature) -> Result<(), Disabled> {
        if self.enables(feature) { Ok(()) } else { Err(Disabled(feature)) }
    }

    /// Checks that a node of release `node` fits this cluster version: it is the same, or one minor version ahead.
    /// The releases up to this one also fit every earlier cluster version, because they still write its formats.
    ///
    /// # Errors
    /// [`Incompatible`].
    pub fn admit(self, node: Version) -> Result<(), Incompatible> {
        let next = Self::new(self.major, self.minor.saturating_add(1));
        let fits = (self..=next.max(Self::CURRENT)).contains(&node);
        if fits { Ok(()) } else { Err(Incompatible { node, cluster: self }) }
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::BASE
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Disabled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.refusal())
    }
}

impl std::error::Error for Disabled {}

#[cfg(feature = "grpc")]
impl From<Disabled> for tonic::Status {
    fn from(disabled: Disabled) -> Self {
        Self::failed_precondition(disabled.0.refusal())
    }
}

impl fmt::Display for Incompatible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, cluster } = self;
        if node < cluster {
            return write!(f, "NoKV {node} is older than cluster version {cluster}: run NoKV {cluster} on this node");
        }
        write!(
            f,
            "NoKV {node} is more than one minor version ahead of cluster version {cluster}: upgrade one minor version \
             at a time, and run `nokv cluster upgrade finish` after each"
        )
    }
}

impl std::error::Error for Incompatible {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_versions_are_read_as_releases() {
        assert_eq!(Version::parse(RELEASE), Some(Version::CURRENT));
        assert_eq!(Version::parse("0.1.0"), Some(Version::BASE));
        assert_eq!(Version::parse("v1.12.3-rc1"), Some(Version::new(1, 12)));
        assert_eq!(["", "3", "a.b", "0.70000"].map(Version::parse), [None; 4]);
        assert_eq!([0, 3, 0x1_0002].map(|number| Version::from_number(number).to_string()), ["0.2", "0.3", "1.2"]);
    }

    #[test]
    fn a_cluster_admits_its_own_version_and_the_next() {
        let admitted = |major, minor| Version::new(0, 5).admit(Version::new(major, minor)).is_ok();
        assert_eq!([4, 5, 6, 7].map(|minor| admitted(0, minor)), [false, true, true, false]);
        assert!(!admitted(1, 5));
    }

    #[test]
    fn every_earlier_cluster_version_admits_this_release_but_no_later_one() {
        let later = Version::new(0, Version::CURRENT.minor + 1);
        for cluster in (Version::BASE.minor..Version::CURRENT.minor).map(|minor| Version::new(0, minor)) {
            assert_eq!([Version::CURRENT, later].map(|node| cluster.admit(node).is_ok()), [true, false], "{cluster}");
        }
    }

    #[test]
    fn only_the_base_is_enabled_before_the_first_upgrade() {
        let enabled: Vec<_> = Feature::ALL.iter().filter(|feature| Version::BASE.enables(**feature)).collect();
        assert_eq!(enabled, [&Feature::Base]);
        assert!(Feature::ALL.iter().all(|feature| Version::CURRENT.enables(*feature)));
        assert_eq!(
            Version::BASE.require(Feature::StoredVersion).unwrap_err().to_string(),
            "storing the cluster version requires cluster version 0.3: run `nokv cluster upgrade finish`"
        );
    }
}
