//! Changing one setting of a running cluster. The new value, its event and the record of who changed it are one batch.
//! Below cluster version 0.3 only the value is written, so that scheduling can be tuned during an upgrade.

use nokv_engine::WriteBatch;
use nokv_engine::failpoint::{self, KEEP_SETTINGS_IN_MEMORY};
use nokv_proto::nokvpb::{Event, SetSettingResponse, Setting};

use super::records::Records;
use super::setting_names::{NAMED, Named};
use super::{EventKind, Refusal, Settings, State};

/// The value that stands for a setting's default.
pub const DEFAULT_VALUE: &str = "default";
/// Two settings, and the check that the first is not greater than the second.
type Order = (&'static str, &'static str, fn(&Settings) -> bool);
const ORDERED: [Order; 2] = [
    ("store-disconnected-after", "store-down-after", |it| it.store_disconnected_ms <= it.store_down_ms),
    ("region-min-mib", "merged-region-max-mib", |it| it.merge_bytes_max <= it.merged_bytes_max),
];

/// Why a setting was not changed; the text says what is accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(String);

impl InvalidSetting {
    /// No setting has this name; `known` are those that exist.
    pub fn name<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Self {
        Self(format!("unknown setting {}; the settings are {}", quoted(name), Vec::from_iter(known).join(", ")))
    }

    /// The setting `name` does not accept `value`.
    pub fn value(name: &str, value: &str, expected: &str) -> Self {
        Self(format!("invalid value {} for {name}: expected {expected}", quoted(value)))
    }
}

/// The beginning of a text that a user has sent.
fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(64).collect::<String>())
}

impl State {
    /// All settings, as administrators see them.
    pub fn described_settings(&self) -> Vec<Setting> {
        NAMED.iter().map(|named| self.describe(named)).collect()
    }

    fn describe(&self, named: &Named) -> Setting {
        let change = self.setting_changes.get(named.name);
        Setting {
            name: named.name.to_owned(),
            value: named.show(&self.settings),
            default_value: named.show(&Settings::initial()),
            description: named.description.to_owned(),
            changed_ms: change.map_or(0, |event| event.time_ms),
            changed_by: change.map(|event| event.user.clone()).unwrap_or_default(),
        }
    }

    /// Sets the setting `name` to `value` for `user`, at `now_ms` since 1970. Its current value writes nothing.
    ///
    /// # Errors
    /// [`InvalidSetting`]; nothing was changed.
    pub fn change_setting(
        &mut self,
        (name, value): (&str, &str),
        user: &str,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<SetSettingResponse, InvalidSetting> {
        if self.cluster.id == 0 {
            return Err(InvalidSetting(Refusal::NotInitialized.to_string()));
        }
        let named = Named::find(name).ok_or_else(|| InvalidSetting::name(name, NAMED.iter().map(|it| it.name)))?;
        let changed = with_value(&self.settings, named, value.trim())?;
        let previous = std::mem::replace(&mut self.settings, changed);
        let (previous_value, mut warnings) = (named.show(&previous), self.warnings(&previous));
        if previous != self.settings {
            if !failpoint::is_on(KEEP_SETTINGS_IN_MEMORY) {
                Records(batch).settings(&self.settings, &self.version);
            }
            let message = format!("{name} changed from {previous_value} to {}", named.show(&self.settings));
            let event = Event { user: user.to_owned(), ..EventKind::Setting.event(message) };
            match self.record_event(event, now_ms, batch).cloned() {
                Some(event) => {
                    Records(batch).setting_change(name, &event);
                    self.setting_changes.insert(name.to_owned(), event);
                }
                None => warnings.push("changes are not recorded in the event log until the upgrade is finished".into()),
            }
        }
        Ok(SetSettingResponse { setting: Some(self.describe(named)), previous_value, warnings })
    }

    /// Consequences of the change from `previous` that an administrator may not expect.
    fn warnings(&self, previous: &Settings) -> Vec<String> {
        let (settings, mut warnings) = (&self.settings, Vec::new());
        let (replicas, stores) = (settings.replicas, self.stores_up().count());
        if replicas != previous.replicas {
            if usize::try_from(replicas).is_ok_and(|replicas| replicas > stores) {
                warnings.push(format!("{replicas} replicas need {replicas} stores, and the cluster has {stores}"));
            }
            if replicas == 1 {
                warnings.push("with one replica, the loss of any store loses data".to_owned());
            } else if replicas.is_multiple_of(2) {
                warnings.push(format!("{replicas} replicas tolerate no more failures than {}", replicas - 1));
            }
        }
        for label in settings.location_labels.iter().filter(|label| !previous.location_labels.contains(label)) {
            let lacking = self.stores_up().filter(|store| store.label(label).is_none()).count();
            if lacking > 0 {
                warnings.push(format!(
                    "the label {label} is missing on {lacking} of {stores} stores; restart their nodes with --label \
                     {label}=VALUE"
                ));
            }
        }
        let retention = match (previous.gc_life_ms, settings.gc_life_ms) {
            (before, now) if before == now => None,
            (_, 0) => Some("old versions now accumulate until you run `nokv gc`"),
            (before, now) if before == 0 || now < before => {
                Some("older versions will be deleted permanently, and longer transactions will fail")
            }
            _ => None,
        };
        warnings.extend(retention.map(str::to_owned));
        warnings
    }
}

/// `settings` with one of them changed, if scheduling can work with the result.
fn with_value(settings: &Settings, named: &Named, value: &str) -> Result<Settings, InvalidSetting> {
    let (mut changed, default) = (settings.clone(), named.show(&Settings::initial()));
    let value = if value == DEFAULT_VALUE { &default } else { value };
    named.set(&mut changed, value).map_err(|expected| InvalidSetting::value(named.name, value, &expected))?;
    if let Some((lower, upper, _)) = ORDERED.into_iter().find(|(.., holds)| !holds(&changed)) {
        let show = |name| Named::find(name).map(|it| it.show(&changed)).unwrap_or_default();
        let other = if named.name == lower { upper } else { lower };
        return Err(InvalidSetting(format!(
            "{lower} ({}) must not be greater than {upper} ({}); change {other} first",
            show(lower),
            show(upper)
        )));
    }
    changed.check().map_err(|why| InvalidSetting(why.to_owned()))?;
    Ok(changed)
}
