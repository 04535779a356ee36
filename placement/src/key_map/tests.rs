//! The key map against a model that keeps every load of every region, through splits, merges and pauses.
//! Also its limits of rows, age and memory.

use std::collections::BTreeSet;
use std::ops::Range;

use super::*;

const BEGIN_MS: u64 = 1_800_000_000_000;

fn key(number: u32) -> Bytes {
    if number == 0 { Bytes::new() } else { Bytes::copy_from_slice(&number.to_be_bytes()) }
}

fn written(write_bytes: u64) -> Flow {
    Flow { write_bytes, ..Flow::default() }
}

fn whole(map: &KeyMap, time: Range<u64>, measure: Measure, starts: &[Bytes]) -> Picture {
    map.picture(&Window { time, regions: 0..usize::MAX, measure }, starts)
}

/// One recorded step: its start, and the numbers of its regions' first keys with their loads.
type Step = (u64, Vec<(u32, Flow)>);

/// The mean load of a range of keys over the steps in `time`.
fn modelled(steps: &[Step], time: Range<u64>, keys: Range<u32>, measure: Measure) -> Option<f32> {
    let within: Vec<_> = steps.iter().filter(|(start_ms, _)| time.contains(start_ms)).collect();
    let regions = within.iter().flat_map(|(_, regions)| regions).filter(|(start, _)| keys.contains(start));
    let sum: f64 = regions.map(|(_, flow)| f64::from(measure.of(*flow))).sum();
    (!within.is_empty()).then(|| (sum / within.len() as f64) as f32)
}

/// Regions split and merge within zones of 100 keys, whose bounds stay. So the load of each zone is known exactly.
#[test]
fn each_zone_has_the_load_of_the_model_through_splits_merges_and_pauses() {
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut numbers: BTreeSet<u32> = (0..6).map(|zone| zone * 100).collect();
        let (mut map, mut steps, mut now_ms) = (KeyMap::default(), Vec::<Step>::new(), BEGIN_MS);
        let pause_max = [2, 40, 4_000][seed as usize % 3];
        for _ in 0..600 {
            now_ms += STEP_MS * if random.u8(..20) == 0 { random.u64(1..pause_max) } else { 1 };
            let bound = random.u32(..600);
            if !bound.is_multiple_of(100) && !numbers.remove(&bound) && numbers.len() < 60 {
                numbers.insert(bound);
            }
            // Loads differ from each other, so no row crosses the bound of a zone.
            let mut load = |number: u32| u64::from(number) + 1 + 1_000 * random.u64(..50) * u64::from(number / 100);
            let mut flow = |at| Flow { write_bytes: load(at), records: load(at), read_bytes: 0, lookups: load(at) };
            let regions: Vec<(u32, Flow)> = numbers.iter().map(|number| (*number, flow(*number))).collect();
            let (starts, flows): (Vec<_>, Vec<_>) = regions.iter().map(|(number, flow)| (key(*number), *flow)).unzip();
            map.record(now_ms + random.u64(..STEP_MS), &starts, &flows);
            steps.push((now_ms - STEP_MS, regions));
        }
        let zones: Vec<Bytes> = (0..6).map(|zone| key(zone * 100)).collect();
        let recent = now_ms - 10 * MINUTE_MS..now_ms;
        for (time, measure) in [0..u64::MAX, recent].into_iter().flat_map(|it| Measure::ALL.map(|m| (it.clone(), m))) {
            let picture = whole(&map, time, measure, &zones);
            assert!((1..=361).contains(&picture.columns.len()), "seed {seed}");
            for (column, start_ms) in picture.columns.iter().zip((picture.from_ms..).step_by(picture.step_ms as usize))
            {
                // A column that is narrower than the stored one shows the mean of the stored one.
                let stored = map.columns().find(|it| it.time.contains(&start_ms)).map(|it| it.time.clone());
                let wider = stored.filter(|time| time.end - time.start > picture.step_ms);
                let time = wider.unwrap_or(start_ms..start_ms + picture.step_ms);
                for zone in 0..6 {
                    let expected = modelled(&steps, time.clone(), zone * 100..zone * 100 + 100, measure);
                    let shown = column.get(zone as usize).copied();
                    let is_near = match (shown, expected) {
                        (Some(shown), Some(expected)) => (shown - expected).abs() <= expected / 1_000.0,
                        _ => shown == expected,
                    };
                    assert!(is_near, "seed {seed}, {measure:?}, zone {zone}, {time:?}: {shown:?}, not {expected:?}");
                }
            }
        }
    }
}

#[test]
fn a_hot_region_and_a_quiet_range_stay_in_place_among_ten_thousand_noisy_regions() {
    let mut random = fastrand::Rng::with_seed(1);
    let starts: Vec<Bytes> = (0..10_000).map(key).collect();
    let mut flows: Vec<Flow> = (0..5_000).map(|_| written(random.u64(90_000..100_000))).collect();
    flows.resize(10_000, Flow::default());
    flows[1_234] = written(5_000_000);
    flows[7_000..7_010].fill(written(2_000));
    let mut map = KeyMap::default();
    map.record(BEGIN_MS, &starts, &flows);
    assert!(map.bytes() < 100_000, "{}", map.bytes());

    let column = |regions| {
        map.picture(&Window { time: 0..u64::MAX, regions, measure: Measure::BytesWritten }, &starts).columns.remove(0)
    };
    assert_eq!(column(1_234..1_235), [5_000_000.0]);
    assert_eq!(column(6_999..7_001), [0.0, 2_000.0]);
    let all = column(0..usize::MAX);
    assert_eq!(all.len(), 500);
    let total: u64 = flows.iter().map(|flow| flow.write_bytes).sum();
    assert!((all.iter().sum::<f32>() / total as f32 - 1.0).abs() < 1e-4);
}

#[test]
fn load_is_spread_over_the_parts_of_a_split_and_added_by_a_merge() {
    let mut map = KeyMap::default();
    map.record(BEGIN_MS, &[0, 10, 20].map(key), &[1, 60, 5].map(written));
    map.record(BEGIN_MS + 1, &[key(0)], &[written(999)]);
    let columns = |starts: &[Bytes]| whole(&map, 0..u64::MAX, Measure::BytesWritten, starts).columns;
    assert_eq!(columns(&[0, 10, 12, 14, 20].map(key)), [[1.0, 20.0, 20.0, 20.0, 5.0]]);
    assert_eq!(columns(&[0, 20].map(key)), [[61.0, 5.0]]);
    assert!(columns(&[]).is_empty());
}

#[test]
fn a_day_is_kept_by_the_minute_and_a_week_by_the_quarter_hour() {
    let (mut map, starts) = (KeyMap::default(), [key(0)]);
    let end_ms = BEGIN_MS + 8 * DAY_MS;
    for now_ms in (BEGIN_MS..=end_ms).step_by(MINUTE_MS as usize) {
        map.record(now_ms, &starts, &[written(now_ms / MINUTE_MS % 2)]);
    }
    assert!(map.since_ms().unwrap().abs_diff(end_ms - KEPT_MS) <= 15 * MINUTE_MS);
    let quarter = |ago_ms: u64| {
        let time = end_ms - ago_ms..end_ms - ago_ms + 15 * MINUTE_MS;
        whole(&map, time, Measure::BytesWritten, &starts).columns.concat()
    };
    assert!(quarter(DAY_MS).iter().all(|value| [0.0, 1.0].contains(value)));
    assert!(quarter(2 * DAY_MS).iter().all(|value| (0.4..0.6).contains(value)));
    assert_eq!((quarter(DAY_MS).len(), quarter(2 * DAY_MS).len()), (180, 180));
    // Full columns over a whole week fit, with room for their keys.
    let columns = 16 * 12 + 24 * 60 + 15 + 6 * 24 * 4;
    assert!(map.columns().count() <= columns && columns * ROWS_MAX * 24 < BYTES_MAX - (4 << 20));
}

#[test]
fn long_keys_that_keep_changing_cost_history_and_not_memory() {
    let mut map = KeyMap::default();
    let flows: Vec<Flow> = (0..64).map(written).collect();
    for step in 0..40 {
        let long = |number: u32| Bytes::from([key(step * 64 + number + 1).to_vec(), vec![0; 32 << 10]].concat());
        map.record(BEGIN_MS + u64::from(step) * STEP_MS, &(0..64).map(long).collect::<Vec<_>>(), &flows);
        assert!(map.bytes() <= BYTES_MAX);
    }
    assert_eq!(map.columns().count(), 15);
    map.record(BEGIN_MS + 30 * DAY_MS, &[key(0)], &[written(1)]);
    assert!(map.bytes() < 10_000, "{}", map.bytes());
}
