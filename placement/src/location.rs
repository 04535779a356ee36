//! Distance between stores by their location labels. The replicas of regions and the members of placement are both
//! kept apart by this one measure.

/// Weight of a level of location labels over the one below; each weighs as much more than all below it as there could
/// be replicas.
const LEVEL_FACTOR: u64 = 32;

/// Distance of two locations of `levels` labels, strongest first, that first differ at label `differs`.
pub(crate) fn distance(levels: usize, differs: Option<usize>) -> u64 {
    let below = differs.and_then(|at| levels.checked_sub(at + 1));
    below.map_or(0, |below| LEVEL_FACTOR.saturating_pow(u32::try_from(below).unwrap_or(0)))
}
