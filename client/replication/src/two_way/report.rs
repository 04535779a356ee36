//! What the replicator tells its jobs: its position, and why keys wait for the user.
//! Users who may not read the space see these texts, so they contain no key.

use nokv_spaces::two_way::Progress;

use super::Event;

/// Why a key is not replicated until the user acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    InDoubt,
    TooLarge,
}

impl Obstacle {
    /// The obstacle of a key that was reported with `event`.
    pub(super) fn of(event: &Event) -> Self {
        if matches!(event, Event::InDoubt(..)) { Self::InDoubt } else { Self::TooLarge }
    }

    /// The error of the jobs of the space `name`. `stops_all`: so many keys wait that no others are read.
    pub(super) fn error(self, name: &str, stops_all: bool) -> String {
        let effect = if stops_all { "no writes are replicated" } else { "some keys are not replicated" };
        match self {
            Self::InDoubt => format!(
                "{effect}, because only one cluster has certain keys, and the other may have deleted them; see the \
                 replicator's log, delete those that must not return, then run `nokv replication verify --repair \
                 --space {name}`"
            ),
            Self::TooLarge => format!(
                "{effect}, because the new values of certain keys are too large; see the replicator's log, and write \
                 smaller ones"
            ),
        }
    }
}

/// The progress of a job. Placement reports a job whose text stays the same for too long.
pub(super) fn progress_text(position: &Progress) -> String {
    let state = if position.is_comparing() { "comparing all keys, at" } else { "replicated up to" };
    format!("{state} {}", position.resolved.0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_error_names_the_effect_and_the_remedy_but_no_key() {
        let key = Bytes::from_static(b"secret");
        let [in_doubt, too_large] =
            [Event::InDoubt(key.clone(), "east".to_owned()), Event::TooLarge(key)].map(|event| Obstacle::of(&event));
        let (all, some) = (in_doubt.error("carts", true), too_large.error("carts", false));
        assert!(all.starts_with("no writes") && all.ends_with("verify --repair --space carts`"), "{all}");
        assert!(some.starts_with("some keys") && some.ends_with("write smaller ones"), "{some}");
        assert!(!all.contains("secret") && !some.contains("secret"));
    }
}
