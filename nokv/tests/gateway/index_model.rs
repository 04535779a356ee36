//! Index maintenance against a model: seeded transactions on several keys, some of which expire.
//! A transaction is refused if and only if two keys would share a unique value, and the indexes list every live key.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::indexes::{USERS, keys, with_indexes};
use super::served::Served;
use crate::harness::until;

const SEEDS: u64 = 8;
const ROUNDS: usize = 6;
const TRANSACTIONS: usize = 5;

#[derive(Clone, Copy)]
struct Document {
    /// Has a unique index.
    id: u64,
    group: u64,
    expires: bool,
}

/// The keys of one seed. No other seed uses its keys or values, which lie between `100 * seed` and the next hundred.
struct Model {
    seed: u64,
    random: StdRng,
    live: BTreeMap<String, Document>,
    /// What each key had last, even if it has expired or was deleted.
    last: BTreeMap<String, Document>,
    history: Vec<Value>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self { seed, random, live: BTreeMap::new(), last: BTreeMap::new(), history: Vec::new() }
    }

    fn transact(&mut self, served: &Served, may_expire: bool) {
        let (mut after, mut operations) = (self.live.clone(), Vec::new());
        for _ in 0..self.random.random_range(1..=3) {
            let key = format!("{}-{}", self.seed, self.random.random_range(0..4));
            if self.random.random_ratio(1, 8) {
                operations.push(json!({"delete": {"key": key}}));
                after.remove(&key);
                continue;
            }
            let [id, group] = [4, 2].map(|count| self.seed * 100 + self.random.random_range(0..count));
            let last = self.last.get(&key).filter(|_| self.random.random_bool(0.6));
            let (id, group) = last.map_or((id, group), |last| (last.id, last.group));
            let expires = may_expire && self.random.random_bool(0.8);
            let ttl = if expires { Some(1) } else { self.random.random_ratio(1, 4).then_some(3_600) };
            let value = json!({"id": id, "group": group}).to_string();
            operations.push(json!({"put": {"key": key, "value": value, "ttl": ttl}}));
            after.insert(key, Document { id, group, expires });
        }
        let is_unique = after.values().map(|document| document.id).collect::<BTreeSet<_>>().len() == after.len();
        let status = served.json(&format!("{USERS}/txn"), &json!({"then": operations})).status;
        self.history.push(json!([operations, status]));
        assert_eq!(status, if is_unique { 200 } else { 409 }, "seed {}: {}", self.seed, json!(self.history));
        if is_unique {
            self.last.extend(after.clone());
            self.live = after;
        }
    }

    fn expire(&mut self, served: &Served) {
        for (key, _) in self.live.iter().filter(|(_, document)| document.expires) {
            until("the key expires", || match served.ask("GET", &format!("{USERS}/kv/{key}"), &[], "").status {
                404 => Ok(()),
                status => Err(json!(status)),
            });
        }
        self.live.retain(|_, document| !document.expires);
        self.history.push(json!("expiry"));
    }

    fn check(&self, served: &Served) {
        for index in ["id", "group"] {
            let mut expected: Vec<String> = self.live.keys().cloned().collect();
            expected.sort_by_key(|key| if index == "id" { self.live[key].id } else { self.live[key].group });
            let found = keys(served, &format!("index={index}&from={}&to={}", self.seed * 100, self.seed * 100 + 100));
            assert_eq!(found, expected, "seed {}, index {index}: {}", self.seed, json!(self.history));
        }
    }
}

#[test]
fn indexes_agree_with_a_model() {
    let served = Served::start(1);
    with_indexes(&served, &json!([{"name": "id", "path": "/id", "unique": true}, {"name": "group", "path": "/group"}]));
    let mut models: Vec<Model> = (0..SEEDS).map(Model::new).collect();
    for _ in 0..ROUNDS {
        for model in &mut models {
            // Only the last one writes keys that expire, so that no outcome depends on the machine's speed.
            (1..=TRANSACTIONS).for_each(|number| model.transact(&served, number == TRANSACTIONS));
        }
        for model in &mut models {
            model.expire(&served);
            model.check(&served);
        }
    }
}
