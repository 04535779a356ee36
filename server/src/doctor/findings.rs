//! The verdicts of `nokv doctor`.
//! Stores with the same verdict share one finding, so that a large cluster has a short report.

use nokv_proto::nokvpb::Problem;
use serde::Serialize;

/// From harmless to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    Skipped,
    Note,
    Warning,
    Failure,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    pub level: Level,
    pub message: String,
    pub remedy: Option<String>,
}

pub fn ok(message: impl Into<String>) -> Verdict {
    Verdict { level: Level::Ok, message: message.into(), remedy: None }
}

pub fn skipped(reason: impl Into<String>) -> Verdict {
    Verdict { level: Level::Skipped, ..ok(reason) }
}

/// Worth knowing, and possibly intended.
pub fn note(message: impl Into<String>, remedy: impl Into<String>) -> Verdict {
    Verdict { level: Level::Note, message: message.into(), remedy: Some(remedy.into()) }
}

/// The cluster serves, but is at risk.
pub fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Verdict {
    Verdict { level: Level::Warning, ..note(message, remedy) }
}

/// Something does not work now.
pub fn failure(message: impl Into<String>, remedy: impl Into<String>) -> Verdict {
    Verdict { level: Level::Failure, ..note(message, remedy) }
}

impl From<Problem> for Verdict {
    fn from(Problem { cause, remedy, is_failure, .. }: Problem) -> Self {
        if is_failure { failure(cause, remedy) } else { warning(cause, remedy) }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub check: String,
    /// Empty if it is about the whole cluster.
    pub store_ids: Vec<u64>,
    #[serde(flatten)]
    pub verdict: Verdict,
}

#[derive(Clone, Debug, Default)]
pub struct Findings(pub Vec<Finding>);

impl Findings {
    pub fn add(&mut self, check: &str, store: Option<u64>, verdict: Verdict) {
        match self.0.iter_mut().find(|found| found.check == check && found.verdict == verdict) {
            Some(found) => found.store_ids.extend(store),
            None => self.0.push(Finding { check: check.to_owned(), store_ids: store.into_iter().collect(), verdict }),
        }
    }

    pub fn worst(&self) -> Level {
        self.0.iter().map(|found| found.verdict.level).max().unwrap_or(Level::Ok)
    }

    pub fn count(&self, level: Level) -> usize {
        self.0.iter().filter(|found| found.verdict.level == level).count()
    }
}
