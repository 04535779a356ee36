//! A store's CPU figures as they travel in its heartbeat, in kvproto's field `cpu_usages`. The placement of release 0.4
//! ignores that field, and its stores leave it empty.

use nokv_placement::schedule::CpuReport;
use nokv_proto::pdpb::RecordPair;

const BUSIEST_THREAD: &str = "nokv-busiest-thread";
const IDLE: &str = "nokv-idle";

pub(super) fn encode(cpu: CpuReport) -> Vec<RecordPair> {
    let figures = [(BUSIEST_THREAD, cpu.busiest_thread_percent), (IDLE, cpu.idle_percent)];
    figures.map(|(key, value)| RecordPair { key: key.to_owned(), value }).into()
}

/// `None` unless both figures are there.
pub(crate) fn decode(pairs: &[RecordPair]) -> Option<CpuReport> {
    let figure = |key| pairs.iter().find(|pair| pair.key == key).map(|pair| pair.value);
    Some(CpuReport::new(figure(BUSIEST_THREAD)?, figure(IDLE)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_arrive_as_they_were_sent_and_none_are_made_up() {
        let cpu = CpuReport::new(85, 140);
        assert_eq!(decode(&encode(cpu)), Some(cpu));
        assert_eq!(decode(&[]), None);
        assert_eq!(decode(&encode(cpu)[..1]), None);
    }
}
