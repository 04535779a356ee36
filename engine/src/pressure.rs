//! Write pressure: how close an engine is to a write stall. Flow control slows clients down as the pressure rises, so
//! that flushes and compactions catch up before the engine blocks a thread.

/// How far an engine's background work is behind its writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct WritePressure {
    /// 0 if writes need no limit, up to [`WritePressure::FULL`].
    pub percent: u8,
    /// The backlog that causes the pressure. Meaningless if `percent` is 0.
    pub cause: PressureCause,
}

/// A backlog that can stall an engine's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PressureCause {
    /// Tables in level 0 wait for compaction.
    #[default]
    Level0Files,
    /// Full write buffers wait for a flush.
    WriteBuffers,
    /// The lower levels have outgrown their target sizes.
    PendingCompaction,
}

impl WritePressure {
    /// The pressure at which writes that add data are rejected. The engine itself stalls only well beyond it.
    pub const FULL: u8 = 100;

    /// Creates a pressure. A `percent` above [`WritePressure::FULL`] counts as full.
    pub fn new(percent: u8, cause: PressureCause) -> Self {
        Self { percent: percent.min(Self::FULL), cause }
    }
}

impl PressureCause {
    /// All causes.
    pub const ALL: &[Self] = &[Self::Level0Files, Self::WriteBuffers, Self::PendingCompaction];

    /// The name in metrics and in the cluster's status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Level0Files => "level0_files",
            Self::WriteBuffers => "write_buffers",
            Self::PendingCompaction => "pending_compaction",
        }
    }
}
