//! The statistics of seeded data, against what is known exactly of that data.
//! Histograms and counts must be exact; sketches and samples must have the properties that estimates rely on.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use nokv_coprocessor::testing::*;
use nokv_coprocessor::tipb::{self, AnalyzeColumnsResp, AnalyzeIndexResp, AnalyzeReq, CmSketch, Histogram};
use nokv_coprocessor::{KeyRange, Request, TYPE_ANALYZE};
use prost::Message;

fn analyze<M: Message + Default>(request: &AnalyzeReq, pairs: &mut Pairs, range: KeyRange) -> M {
    let request = Request::decode(TYPE_ANALYZE, &request.encode_to_vec()).unwrap();
    M::decode(request.run(pairs, &[range], &mut |_| true).unwrap().as_slice()).unwrap()
}

fn check_histogram(histogram: &Histogram, sorted: &[Vec<u8>], buckets_max: usize) {
    let distinct = BTreeSet::from_iter(sorted).len();
    assert_eq!(histogram.ndv as usize, distinct);
    assert!(histogram.buckets.len() <= buckets_max);
    assert!(histogram.buckets.len() >= distinct.min(buckets_max / 2));
    let mut before = 0;
    for bucket in &histogram.buckets {
        assert_eq!(bucket.lower_bound, sorted[before]);
        before = sorted.partition_point(|value| *value <= bucket.upper_bound);
        assert_eq!(bucket.count as usize, before);
        assert_eq!(bucket.repeats as usize, sorted.iter().filter(|value| **value == bucket.upper_bound).count());
    }
    assert_eq!(before, sorted.len());
}

fn check_count_min(sketch: &CmSketch, values: &[Vec<u8>]) {
    let mut expected = vec![vec![0; 2048]; 5];
    for value in values {
        let hash = murmur3::murmur3_x64_128_of_slice(value, 0);
        for (row, counters) in (0..).zip(&mut expected) {
            counters[(hash as u64).wrapping_add(((hash >> 64) as u64).wrapping_mul(row)) as usize % 2048] += 1;
        }
    }
    assert!(sketch.rows.iter().map(|row| &row.counters).eq(&expected));
}

#[test]
fn an_index_has_a_histogram_of_all_its_columns_and_a_sketch_of_each_prefix() {
    for seed in 0..60 {
        let mut random = Rng::with_seed(seed);
        let (buckets, spread) = (random.usize(1..20), random.i64(1..40));
        let mut entries = BTreeMap::new();
        for handle in 0..random.i64(0..300) {
            let first = if random.u8(..9) == 0 { Value::Null } else { Value::Int(random.i64(0..spread)) };
            let values = [first, Value::Bytes(vec![b'x'; 4 * random.usize(..4)]), Value::Int(handle)];
            entries.insert(index_key(1, 1, &values), values);
        }
        let mut request = AnalyzeReq::decode(analyze_index(2).as_slice()).unwrap();
        request.idx_req.as_mut().unwrap().bucket_size = buckets as i64;
        let pairs = &mut Pairs(entries.keys().map(|key| (key.clone(), b"0".to_vec())).collect());
        let response: AnalyzeIndexResp = analyze(&request, pairs, index_range(1, 1));

        let prefixes =
            |n: usize| Vec::from_iter(entries.values().map(|it| it[..n].iter().flat_map(Value::ordered).collect()));
        check_histogram(&response.hist.unwrap(), &prefixes(2), buckets);
        check_count_min(&response.cms.unwrap(), &[prefixes(1), prefixes(2)].concat());
    }
}

#[test]
fn columns_have_exact_counts_an_even_sample_and_an_estimate_of_distinct_values() {
    const ROWS: i64 = 12_000;
    let value = |handle: i64| if handle % 4 == 0 { Value::Null } else { Value::Int(handle) };
    let pairs = &mut Pairs((0..ROWS).map(|it| (row_key(1, it), row_value(&[(2, value(it))]))).collect());
    let mut request = AnalyzeReq::decode(analyze_columns(&[]).as_slice()).unwrap();
    let columns = request.col_req.as_mut().unwrap();
    let primary_key = tipb::ColumnInfo { pk_handle: true, ..column_info(1, Kind::Int) };
    columns.columns_info = encode_all([primary_key, column_info(2, Kind::Int)]);
    columns.sketch_size = 1000;
    let response: AnalyzeColumnsResp = analyze(&request, pairs, table_range(1));

    let histogram = response.pk_hist.unwrap();
    check_histogram(&histogram, &Vec::from_iter((0..ROWS).map(|it| Value::Int(it).ordered())), 256);
    assert!(histogram.buckets.iter().rev().skip(1).all(|bucket| bucket.count % 64 == 0), "equal depths");

    let [collector] = &response.collectors[..] else { panic!("one collector") };
    let known = Vec::from_iter((0..ROWS).map(value).filter(|it| *it != Value::Null).map(|it| it.compact()));
    assert_eq!((collector.null_count, collector.count), (3000, 9000));
    assert_eq!(collector.total_size as usize, known.iter().map(|it| it.len() - 1).sum::<usize>());
    check_count_min(collector.cm_sketch.as_ref().unwrap(), &known);

    let samples = BTreeSet::from_iter(&collector.samples);
    assert_eq!(samples.len(), 1000);
    for quarter in known.chunks(known.len() / 4) {
        let drawn = quarter.iter().filter(|it| samples.contains(it)).count();
        assert!((200..300).contains(&drawn), "{drawn} samples from a quarter of the rows");
    }
    let sketch = collector.fm_sketch.as_ref().unwrap();
    assert!(sketch.hashset.len() <= 1000 && sketch.hashset.iter().all(|hash| hash & sketch.mask == 0));
    assert!((8000..10_000).contains(&((sketch.mask + 1) * sketch.hashset.len() as u64)));
}
