//! Every field of [`Settings`] under the name that administrators use, with its unit and range.
//! A setting that has a flag of `nokv serve` has that flag's name and unit. A short `gc-life` must name its unit.

use super::Settings;
use super::setting_values::{Unit, parse_labels, show_labels};
use crate::quantity::Quantity;

const SECOND: u64 = 1_000;
const DAY: u64 = 86_400 * SECOND;
const MIB: u64 = 1 << 20;
/// Stores report every second, those of release 0.2 every three: with less than this, healthy ones would count as lost.
const SILENCE_MIN_MS: u64 = 5 * SECOND;

/// A setting of the cluster.
#[derive(Debug)]
pub(super) struct Named {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    field: Field,
}

#[derive(Debug)]
enum Field {
    Number { unit: Unit, min: u64, max: u64, get: fn(&Settings) -> u64, set: fn(&mut Settings, u64) },
    Labels,
}

/// A row for a field of type `u32` or `u64`. Its range must fit that type.
macro_rules! number {
    ($name:literal, $field:ident, $unit:expr, $min:expr, $max:expr, $description:literal) => {
        Named {
            name: $name,
            description: $description,
            field: Field::Number {
                unit: $unit,
                min: $min,
                max: $max,
                get: |it| it.$field.into(),
                set: |it, number| it.$field = number.try_into().unwrap_or(it.$field),
            },
        }
    };
}

#[rustfmt::skip]
pub(super) const NAMED: [Named; 17] = [
    number!("replicas", replicas, Unit::Count, 1, 15, "Number of replicas of each region"),
    Named { name: "location-labels", description: "Labels across which replicas are spread", field: Field::Labels },
    number!("gc-life", gc_life_ms, Unit::Duration, 0, 365 * DAY,
        "Retention time of old versions; 0 = until `nokv gc`"),
    number!("store-disconnected-after", store_disconnected_ms, Unit::Duration, SILENCE_MIN_MS, 365 * DAY,
        "Time without a heartbeat until a store receives no replicas"),
    number!("store-down-after", store_down_ms, Unit::Duration, SILENCE_MIN_MS, 365 * DAY,
        "Time without a heartbeat until a store's replicas are replaced"),
    number!("min-free-percent", free_permille_min, Unit::Percent, 0, 900,
        "Free disk space below which replicas leave a store"),
    number!("enough-free-mib", free_bytes_enough, Unit::Bytes(Quantity::Mib), 0, (1 << 30) * MIB,
        "Free disk space from which a store below min-free-percent may receive replicas"),
    number!("moves-per-store", moves_per_store, Unit::Count, 1, 1_024,
        "Concurrent replica moves to a store, and from it"),
    number!("transfers-per-store", transfers_per_store, Unit::Count, 1, 1_024,
        "Concurrent leader transfers to a store"),
    Named {
        name: "balance-paused",
        description: "Pause balancing and merging; repairs continue",
        field: Field::Number {
            unit: Unit::Boolean,
            min: 0,
            max: 1,
            get: |it| it.balance_paused.into(),
            set: |it, number| it.balance_paused = number != 0,
        },
    },
    number!("balance-tolerance-percent", tolerance_permille, Unit::Percent, 0, 500,
        "Deviation from the mean that is not balanced"),
    number!("move-pause", cooldown_ms, Unit::Duration, 0, DAY,
        "Time until a moved region may be moved again"),
    number!("hot-flow-kib", hot_bytes_min, Unit::Bytes(Quantity::Kib), 0, 1_024 * MIB,
        "Traffic per second from which a region is hot; 0 = never"),
    number!("region-min-mib", merge_bytes_max, Unit::Bytes(Quantity::Mib), 0, 1_024 * MIB,
        "Size below which a region is merged; 0 = never"),
    number!("merged-region-max-mib", merged_bytes_max, Unit::Bytes(Quantity::Mib), 0, 2_048 * MIB,
        "Maximum size of a merged region"),
    number!("merge-after-split", merge_after_split_ms, Unit::Duration, 0, 365 * DAY,
        "Time after a split until a region may be merged"),
    number!("concurrent-merges", merges, Unit::Count, 0, 1_024, "Concurrent merges in the cluster"),
];

impl Named {
    pub(super) fn find(name: &str) -> Option<&'static Named> {
        NAMED.iter().find(|it| it.name == name)
    }

    pub(super) fn show(&self, settings: &Settings) -> String {
        match self.field {
            Field::Number { unit, get, .. } => unit.show(get(settings)),
            Field::Labels => show_labels(&settings.location_labels),
        }
    }

    /// Changes this field of `settings`; the error says what is expected.
    pub(super) fn set(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        match self.field {
            Field::Number { unit, min, max, set, .. } => {
                let number = unit.parse(text).filter(|number| (min..=max).contains(number));
                let number = number.ok_or_else(|| unit.expected(min, max))?;
                if self.name == "gc-life" {
                    check_short_gc_life(text.trim(), number)?;
                }
                set(settings, number);
            }
            Field::Labels => settings.location_labels = parse_labels(text)?,
        }
        Ok(())
    }
}

/// A short life deletes history at once, so it must not be a slip: `24` for `24h`, or `10ms` for `10m`.
fn check_short_gc_life(text: &str, life_ms: u64) -> Result<(), String> {
    let is_unclear = text.ends_with(|last: char| last.is_ascii_digit()) || text.to_ascii_lowercase().ends_with("ms");
    if is_unclear && (1..600_000).contains(&life_ms) {
        return Err("a duration with the unit s, m, h or d, such as 90s or 24h".to_owned());
    }
    Ok(())
}
