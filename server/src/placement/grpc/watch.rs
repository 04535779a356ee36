//! Streams that begin with all of something that placement keeps, and go on with what changes. Such a stream ends with
//! a status when this node does not lead any more: the client asks the next leader, and gets all of it again. It ends,
//! too, when users' rights change: whoever may still watch begins anew.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::unfold;
use nokv_engine::Engine;
use nokv_placement::state::State;
use tokio::time::sleep;
use tonic::Status;

use super::heartbeats::Answers;
use crate::placement::Placement;

/// How often it is looked whether anything has changed.
const LOOK: Duration = Duration::from_millis(200);

/// New values by key; `None` = the key is gone.
pub(crate) type Changes<K, V> = Vec<(K, Option<V>)>;

/// What a stream has sent, and of which term and revision it is.
struct Sent<K, V> {
    all: BTreeMap<K, V>,
    of: Option<(u64, u64)>,
    /// Revision of the users' rights by which it began.
    rights: Option<u64>,
}

/// Watches what `all` collects. `answer` makes a message of changes, and of the revision of the state.
pub(crate) fn watch<E, K, V, A>(
    placement: Placement<E>,
    all: impl Fn(&State) -> BTreeMap<K, V> + Send + 'static,
    answer: impl Fn(Changes<K, V>, u64) -> A + Send + 'static,
) -> Answers<A>
where
    E: Engine,
    K: Ord + Clone + Send + 'static,
    V: PartialEq + Clone + Send + 'static,
    A: Send + 'static,
{
    let sent = Sent { all: BTreeMap::new(), of: None, rights: None };
    placement.clone().until_shutdown(Box::pin(unfold(Some((placement, all, answer, sent)), |watching| async move {
        let (placement, all, answer, mut sent) = watching?;
        loop {
            let looked = placement.look(|leader| {
                let now = (leader.term, leader.state.revision());
                (now, leader.state.access().revision, (sent.of != Some(now)).then(|| all(&leader.state)))
            });
            let (now, rights, changed) = match looked {
                Ok(looked) => looked,
                Err(error) => return Some((Err(Status::from(error)), None)),
            };
            if *sent.rights.get_or_insert(rights) != rights {
                return Some((Err(Status::unavailable("permissions have changed; restart the watch")), None));
            }
            let is_first = sent.of.replace(now).is_none();
            let changes = changed.map(|all| differences(&std::mem::replace(&mut sent.all, all), &sent.all));
            if let Some(changes) = changes.filter(|changes| is_first || !changes.is_empty()) {
                return Some((Ok(answer(changes, now.1)), Some((placement, all, answer, sent))));
            }
            sleep(LOOK).await;
        }
    })))
}

fn differences<K: Ord + Clone, V: PartialEq + Clone>(before: &BTreeMap<K, V>, after: &BTreeMap<K, V>) -> Changes<K, V> {
    let gone = before.keys().filter(|key| !after.contains_key(key)).map(|key| (key.clone(), None));
    let new = after.iter().filter(|(key, value)| before.get(key) != Some(value));
    gone.chain(new.map(|(key, value)| (key.clone(), Some(value.clone())))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_new_changed_or_gone_is_sent() {
        let before = BTreeMap::from([(1, 'a'), (2, 'b'), (3, 'c')]);
        let after = BTreeMap::from([(1, 'a'), (2, 'x'), (4, 'd')]);
        assert_eq!(differences(&before, &after), [(3, None), (2, Some('x')), (4, Some('d'))]);
        assert!(differences(&after, &after).is_empty());
    }
}
