//! What each tenant of a cluster has had, and when. It is made of the writes that were sent, and shares no code with
//! the product. A change happens somewhere between two timestamps, so at one timestamp several states may be right.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Keys and their values.
pub(super) type Pairs = BTreeMap<String, String>;
/// The pairs of each tenant.
pub(super) type Data = BTreeMap<Tenant, Pairs>;

/// Somebody with keys of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tenant {
    Prefix(&'static str),
    Space(&'static str),
    Redis(u8),
    /// The one bucket of this account.
    Account(&'static str),
    Raw,
    /// Names of tokens, each with its user.
    Tokens,
    /// Names of keyspaces, each with its id.
    Keyspaces,
}

impl Tenant {
    /// False for what has no timestamps, and so is copied a little earlier or later than the rest.
    pub(super) fn is_transactional(self) -> bool {
        !matches!(self, Tenant::Raw | Tenant::Tokens | Tenant::Keyspaces)
    }
}

#[derive(Clone, Debug)]
struct Span {
    from: u64,
    until: u64,
    pairs: Pairs,
}

/// The past and present of one cluster's own data. Of the present, a standby has only raw keys.
#[derive(Clone, Debug)]
pub(super) struct Timeline {
    spans: BTreeMap<Tenant, Vec<Span>>,
    /// It has lost ranges as a standby, when nobody could read which raw keys were left.
    pub(super) may_lack_raw_keys: bool,
}

impl Timeline {
    /// That of a new cluster.
    pub(super) fn new(tenants: &[Tenant]) -> Self {
        let empty = vec![Span { from: 0, until: u64::MAX, pairs: Pairs::new() }];
        Self { spans: tenants.iter().map(|it| (*it, empty.clone())).collect(), may_lack_raw_keys: false }
    }

    /// What each tenant has had last.
    pub(super) fn latest(&self) -> Data {
        self.spans.iter().filter_map(|(tenant, spans)| Some((*tenant, spans.last()?.pairs.clone()))).collect()
    }

    /// The earliest timestamp at which the last change may have happened.
    pub(super) fn last_change(&self) -> u64 {
        self.spans.values().filter_map(|spans| spans.last()).map(|span| span.from).max().unwrap_or(0)
    }

    /// The tenant has got these pairs at some timestamp `between` two.
    pub(super) fn change(&mut self, tenant: Tenant, between: RangeInclusive<u64>, pairs: Pairs) {
        let spans = self.spans.entry(tenant).or_default();
        if let Some(last) = spans.last_mut() {
            last.until = last.until.min(*between.end());
        }
        spans.push(Span { from: *between.start(), until: u64::MAX, pairs });
    }

    /// The cluster has become a standby by this timestamp.
    pub(super) fn end(&mut self, by: u64) {
        let replicated = self.spans.iter_mut().filter(|(tenant, _)| **tenant != Tenant::Raw);
        replicated.filter_map(|(_, spans)| spans.last_mut()).for_each(|last| last.until = last.until.min(by));
    }

    /// All that the tenant may have had at some timestamp `between` two.
    pub(super) fn states(&self, tenant: Tenant, between: RangeInclusive<u64>) -> Vec<Pairs> {
        let spans = self.spans.get(&tenant).into_iter().flatten();
        let spans = spans.filter(|it| it.from <= *between.end() && *between.start() <= it.until);
        if tenant == Tenant::Raw && self.may_lack_raw_keys {
            return spans.flat_map(|it| subsets(&it.pairs)).collect();
        }
        spans.map(|it| it.pairs.clone()).collect()
    }
}

fn subsets(pairs: &Pairs) -> impl Iterator<Item = Pairs> {
    let subset =
        |bits: u32| (0u32..).zip(pairs.clone()).filter(|(bit, _)| bits >> bit & 1 == 1).map(|it| it.1).collect();
    (0..1 << pairs.len()).map(subset)
}

/// The hash of a user's token. As with real hashes, the first bytes tell them apart.
pub(super) fn token_hash(user: &str) -> String {
    format!("{user:>32}").chars().rev().collect()
}

/// All that a standby has `copied`, with any of its `own` pairs. One whose name is taken gets another, and keeps it.
/// So one whose name is in an `earlier` state of another cluster has either.
pub(super) fn merges(copied: &Pairs, own: &Pairs, earlier: &[Pairs]) -> Vec<Pairs> {
    let mut merges = vec![copied.clone()];
    for (name, value) in own {
        let other = token_hash(value).bytes().take(8).fold("standby-".to_owned(), |it, byte| format!("{it}{byte:02x}"));
        let is_taken = copied.contains_key(name);
        let was_taken = earlier.iter().any(|it| it.get(name).is_some_and(|theirs| theirs != value));
        let names = (!is_taken).then_some(name).into_iter().chain((is_taken || was_taken).then_some(&other));
        let with = |name: &String, it: &Pairs| [(name.clone(), value.clone())].into_iter().chain(it.clone()).collect();
        let more: Vec<Pairs> = names.flat_map(|name| merges.iter().map(|it| with(name, it))).collect();
        merges.extend(more);
    }
    merges
}

/// Whether each key is as in one of `states`: regions that are recovered go back by different amounts.
pub(super) fn is_mixture(found: &Pairs, states: &[Pairs]) -> bool {
    let mut keys = states.iter().chain([found]).flat_map(Pairs::keys);
    keys.all(|key| states.iter().any(|state| state.get(key) == found.get(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Pairs {
        text.split_whitespace().map(|it| (it[..1].to_owned(), it[1..].to_owned())).collect()
    }

    #[test]
    fn two_states_are_right_only_during_a_change() {
        let mut timeline = Timeline::new(&[Tenant::Raw]);
        timeline.change(Tenant::Raw, 10..=20, pairs("a1"));
        let expected = [vec![pairs("")], vec![pairs(""), pairs("a1")], vec![pairs("a1")]];
        assert_eq!([9, 15, 21].map(|at| timeline.states(Tenant::Raw, at..=at)), expected);
    }

    #[test]
    fn a_token_is_renamed_only_if_its_name_is_or_was_taken() {
        let names = |(copied, earlier)| {
            let merges = merges(&pairs(copied), &pairs("k1"), &[pairs(earlier)]);
            merges.iter().flatten().filter(|it| it.1 == "1").map(|it| &it.0[..1]).collect::<String>()
        };
        assert_eq!([("", "a2"), ("", "k1"), ("k2", ""), ("", "k2")].map(names), ["k", "k", "s", "ks"]);
    }

    #[test]
    fn a_mixture_neither_invents_nor_loses_a_key() {
        let states = [pairs("a1 b1"), pairs("a2 b2 c2")];
        let found = ["a1 b2", "a1", "a3 b1", "a1 b1 d1"].map(|it| is_mixture(&pairs(it), &states));
        assert_eq!(found, [true, false, false, false]);
    }
}
