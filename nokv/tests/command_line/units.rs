//! Durations and sizes are exact or refused.
//! A number without a unit means what it meant in earlier releases.

use std::time::Duration;

use nokv_placement::quantity::Quantity;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::parse;

#[test]
fn any_value_is_exact_or_refused() {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..5_000 {
        let [days, hours, minutes, quarters] = [400_u64, 24, 60, 240].map(|end| random.random_range(0..end));
        let fraction = format!("{}.{:02}", quarters / 4, quarters % 4 * 25);
        let (text, ms) = (
            format!("{days}d{hours}h{minutes}m{fraction}s"),
            ((days * 24 + hours) * 60 + minutes) * 60_000 + quarters * 250,
        );
        assert_eq!(Quantity::Millis.parse(&text), Ok(ms));
        assert_eq!(Quantity::Seconds.parse(&text).ok(), (ms % 1_000 == 0).then_some(ms / 1_000), "{text}");
        for (unit, shift) in [("Ki", 10), (" MiB", 20), ("gib", 30), ("Ti", 40)] {
            let (text, bytes) = (format!("{fraction}{unit}"), (quarters << shift) / 4);
            assert_eq!(Quantity::Bytes.parse(&text), Ok(bytes));
            assert_eq!(Quantity::Mib.parse(&text).ok(), (bytes % (1 << 20) == 0).then_some(bytes >> 20), "{text}");
        }
    }
    for bad in
        ["", ".", "s", "-1s", "1.5", "1,5h", "1h30", "1s1h", "1M", "1..5s", "1e3s", "1 000s", "1Gi1Mi", "2G", "٣s"]
    {
        assert!(Quantity::Millis.parse(bad).is_err() && Quantity::Bytes.parse(bad).is_err(), "{bad}");
    }
    assert!(Quantity::Bytes.parse("16777216TiB").is_err());
}

#[test]
fn flags_convert_to_their_unit_and_keep_their_range() {
    let serve = |flag: &str| parse(&format!("serve --workdir d --{flag}"), &[]);
    for (flag, text, number) in [
        ("block-cache-mib", "2Gi", 2_048_u32),
        ("block-cache-mib", "64", 64),
        ("hot-flow-kib", "1.5MiB", 1_536),
        ("slow-request-ms", "2s", 2_000),
        ("slow-request-ms", "2", 2),
        ("check-interval", "1h30m", 5_400),
    ] {
        assert_eq!(serve(&format!("{flag} {text}")).unwrap().get_one(&flag.replace('-', "_")), Some(&number));
    }
    for (flag, said) in [
        ("gc-life 500ms", "a whole number of seconds"),
        ("region-max-mib 512Ki", "a whole number of MiB"),
        ("move-pause 2d", "86400 (seconds)"),
        ("block-cache-mib 4096Ti", "4294967295 (MiB)"),
        ("memory-limit 2GB", "as in 2GiB"),
    ] {
        let error = serve(flag).unwrap_err();
        assert!(error.contains(said), "{error}");
    }
    for (text, ms) in [("5", 5_000), ("250ms", 250)] {
        let matches = parse(&format!("get k --addr x:1 --timeout {text}"), &[]).unwrap();
        assert_eq!(matches.get_one("timeout"), Some(&Duration::from_millis(ms)));
    }
}
