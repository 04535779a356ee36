//! A model of one bucket: transactions with conditions, times to live, a unique index, and queries.
//! It has no index entries: a query is a filter over the documents.

use std::rc::Rc;

use super::expiring::{Entries, Entry, Window, outcomes};
use super::linearizable::Step;

/// A JSON document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Document {
    /// No other write has it.
    pub id: u64,
    /// Unique among the documents of some buckets.
    pub email: u64,
    /// Shared by several documents.
    pub group: u64,
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
pub enum Action {
    /// Reads a key.
    Get(String),
    /// Writes a key, with a time to live in seconds.
    Put(String, Document, Option<u64>),
    /// Deletes a key.
    Delete(String),
}

/// A request.
#[derive(Clone, Debug)]
pub enum Request {
    /// Runs the actions if each of these keys has this document, or with `None` is absent.
    Txn(Vec<(String, Option<Document>)>, Vec<Action>),
    /// Lists all documents.
    List,
    /// Finds the documents with this email.
    ByEmail(u64),
    /// Finds the documents of this group.
    ByGroup(u64),
    /// Deletes the bucket, and creates it again.
    Recreate,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The ids of the documents that were read; `None` for an absent key.
    Done(Vec<Option<u64>>),
    /// A condition did not hold.
    ConditionFailed,
    /// Two keys would have had the same email.
    Taken,
}

/// A request to a bucket, and its response.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// The request.
    pub request: Request,
    /// The response, if it is known.
    pub response: Option<Response>,
    /// True if the bucket has a unique index on emails.
    pub has_unique_emails: bool,
    /// The cluster's time while it ran.
    pub now: Window,
}

impl Step for Exchange {
    type State = Entries<Document>;

    fn apply(&self, state: &Self::State) -> Vec<Self::State> {
        outcomes(state, self.now, |entries| {
            let response = self.run(entries);
            self.response.as_ref().is_none_or(|seen| *seen == response)
        })
    }
}

impl Exchange {
    fn run(&self, entries: &mut Entries<Document>) -> Response {
        let find = |is_wanted: &dyn Fn(&Document) -> bool| {
            let found = entries.values().filter(|entry| is_wanted(&entry.value));
            Response::Done(found.map(|entry| Some(entry.value.id)).collect())
        };
        match &self.request {
            Request::List => find(&|_| true),
            Request::ByEmail(email) => find(&|document| document.email == *email),
            Request::ByGroup(group) => find(&|document| document.group == *group),
            Request::Recreate => {
                entries.clear();
                Response::Done(Vec::new())
            }
            Request::Txn(conditions, actions) => {
                if conditions.iter().all(|(key, wanted)| entries.get(key).map(|entry| entry.value) == *wanted) {
                    self.transact(entries, actions)
                } else {
                    Response::ConditionFailed
                }
            }
        }
    }

    fn transact(&self, entries: &mut Entries<Document>, actions: &[Action]) -> Response {
        let (mut after, mut read, mut written) = (entries.clone(), Vec::new(), Vec::new());
        for action in actions {
            match action {
                Action::Get(key) => read.push(after.get(key).map(|entry| entry.value.id)),
                Action::Delete(key) => drop(after.remove(key)),
                Action::Put(key, value, ttl) => {
                    let expires = ttl.map(|seconds| Window {
                        earliest_ms: self.now.earliest_ms + seconds * 1_000,
                        latest_ms: self.now.latest_ms.saturating_add(seconds * 1_000),
                    });
                    after.insert(key.clone(), Rc::new(Entry { value: *value, expires }));
                    written.push(key);
                }
            }
        }
        let holders = |email| after.values().filter(|entry| entry.value.email == email).count();
        let mut written = written.into_iter().filter_map(|key| after.get(key));
        if self.has_unique_emails && written.any(|entry| holders(entry.value.email) > 1) {
            return Response::Taken;
        }
        *entries = after;
        Response::Done(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_email_has_one_holder_until_that_expires() {
        let put = |key: &str, ttl| Action::Put(key.to_owned(), Document { id: 1, email: 7, group: 0 }, ttl);
        let run = |state: &Entries<Document>, actions, response, at_ms| {
            let (request, now) = (Request::Txn(Vec::new(), actions), Window { earliest_ms: at_ms, latest_ms: at_ms });
            Exchange { request, response: Some(response), has_unique_emails: true, now }.apply(state).pop()
        };
        let done = || Response::Done(Vec::new());
        let state = run(&Entries::new(), vec![put("ann", Some(1))], done(), 0).unwrap();
        assert_eq!(run(&state, vec![put("ann", None), put("bob", None)], done(), 0), None);
        assert_eq!(run(&state, vec![put("bob", None)], Response::Taken, 999), Some(state.clone()));
        assert!(run(&state, vec![Action::Delete("ann".to_owned()), put("bob", None)], done(), 0).is_some());
        let state = run(&state, vec![put("bob", None)], done(), 1_000).unwrap();
        assert_eq!(run(&state, vec![put("ann", None)], done(), 1_001), None);
    }
}
