//! What the client says of its work to whoever listens: events of `tracing`, each with its reason, and the span of the
//! transaction that they belong to.

use std::fmt::Debug;
use std::process::Command;
use std::sync::Arc;

use nokv_client::Error;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};

/// Notes spans and events of the client as lines.
#[derive(Clone, Default)]
struct Listener(Arc<Mutex<Vec<String>>>);

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.push_str(&format!(" {field}={value:?}"));
    }
}

impl Subscriber for Listener {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("nokv_client")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut line = Line(format!("span {}", span.metadata().name()));
        span.record(&mut line);
        let mut lines = self.0.lock();
        lines.push(line.0);
        Id::from_u64(lines.len() as u64)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line("event".to_owned());
        event.record(&mut line);
        self.0.lock().push(line.0);
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn retries_and_conflicts_are_events_with_their_reasons() {
    let this = std::env::current_exe().unwrap();
    let alone = Command::new(this).args(["--exact", "events::one_listens_alone", "--ignored"]).output().unwrap();
    let said = String::from_utf8(alone.stdout).unwrap();
    assert!(alone.status.success() && said.contains("1 passed"), "{said}");
}

/// `tracing` remembers for each place in the code whether anybody listens, and asks whichever thread is there first.
#[tokio::test(start_paused = true)]
#[ignore = "needs a process of its own, which another test gives it"]
async fn one_listens_alone() {
    let listener = Listener::default();
    let _listening = tracing::subscriber::set_default(listener.clone());
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.fail(Fault::once("KvGet", Effect::LoseRequest));
    let other = client.clone();
    let work = client.run(move |transaction, attempt| {
        let other = other.clone();
        Box::pin(async move {
            transaction.get("apple").await?;
            if attempt == 1 {
                other.put("apple", "theirs").await?;
            }
            transaction.put("apple", "mine")
        })
    });
    assert_eq!(work.await, Ok::<_, Error>(()));
    let lines = listener.0.lock();
    let has = |parts: &[&str]| lines.iter().any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(has(&["event", "retrying", "operation=\"get\"", "reason=Network", "connection lost"]), "{lines:#?}");
    assert!(has(&["event", "transaction aborted", "apple was written by concurrent transaction"]), "{lines:#?}");
    assert!(has(&["span transaction", "attempt=2"]) && has(&["span commit", "keys=1"]), "{lines:#?}");
}
