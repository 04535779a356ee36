//! Metrics of the whole cluster. Only placement's leader has series of them, so that none is stale or counted twice;
//! the other nodes list their names.

use nokv_engine::RocksEngine;
use nokv_server::placement::{CHECKS, Placement};

use super::help::names;
use super::metrics::Figures;

impl Figures {
    pub(super) async fn problems(&mut self, placement: Option<&Placement<RocksEngine>>) {
        let Some(placement) = placement else { return };
        let Ok(problems) = placement.problems().await else { return };
        for check in CHECKS {
            for (severity, is_failure) in [("critical", true), ("warning", false)] {
                let labels = [("check", check.to_owned()), ("severity", severity.to_owned())];
                let count = problems.iter().filter(|it| it.check == check && it.is_failure == is_failure).count();
                self.add("placement_problems", &labels, count);
            }
        }
    }

    pub(super) fn cluster(&mut self, placement: Option<&Placement<RocksEngine>>) {
        names().filter(|name| name.starts_with("nokv_placement_")).for_each(|name| self.declare(name));
        let Some(figures) = placement.map(Placement::cluster_figures) else { return };
        self.add("placement_leader", &[], u8::from(figures.is_some()));
        let Some(figures) = figures else { return };
        for (state, count) in figures.stores {
            self.add("placement_stores", &[("state", state.to_owned())], count);
        }
        self.add("placement_regions", &[], figures.regions);
        self.add("placement_regions_under_replicated", &[], figures.regions_under_replicated);
        self.add("placement_operators", &[], figures.operators);
        for (outcome, count) in figures.operators_ended {
            self.add("placement_operators_ended_total", &[("outcome", outcome.to_owned())], count);
        }
        self.add("placement_gc_life_seconds", &[], figures.gc_life.as_secs_f64());
        if let Some(age) = figures.safe_point_age {
            self.add("placement_safe_point_age_seconds", &[], age.as_secs_f64());
        }
        if let Some((role, lag)) = figures.replication {
            self.add("placement_replication_lag_seconds", &[("role", role.to_owned())], lag.as_secs_f64());
        }
        for (kind, holder, age) in figures.holds {
            let labels = [("holder", holder), ("kind", kind.to_owned())];
            self.add("placement_safe_point_hold_age_seconds", &labels, age.as_secs_f64());
        }
    }
}
