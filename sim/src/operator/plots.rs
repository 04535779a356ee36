//! Sequences of steps on one pair of clusters, which independent draws would rarely produce.
//! Their flags, writes and interruptions are as random as those of any step.

use super::{Fallible, STEPS, Step, Story, Theme};
use crate::coverage::{BACKUP_EXPIRES_WHILE_IDLE, DRILL_REJOINS_PROMOTED, LOST_STORE_IS_MEMBER, is_arranged};

/// The name of a step, and the cluster of the pair that it has as `--addr`.
#[derive(Clone, Copy)]
enum Cue {
    First(&'static str),
    Second(&'static str),
}

const WRITE: Cue = Cue::First("write");
const REST: Cue = Cue::First("rest");
const START: Cue = Cue::First("nokv replication start --overwrite");
const PROMOTE: Cue = Cue::Second("nokv replication promote");
const TWO_WAY: Cue = Cue::First("nokv replication two-way");
const BACK_UP: Cue = Cue::First("nokv backup create");
const LOG_FROM: Cue = Cue::First("nokv backup log start --from");
/// The first takes the copy, and the second puts it back.
const DISKS: Cue = Cue::First("return from old disks");
const PEERS_DISKS: Cue = Cue::Second("return from old disks");
const STORES: Cue = Cue::First("old disks of stores");
const PEERS_STORES: Cue = Cue::Second("old disks of stores");

const PLOTS: [&[Cue]; 11] = [
    &[START, PEERS_STORES, WRITE, REST, PEERS_STORES, REST],
    &[PEERS_STORES, START, REST, PEERS_STORES],
    &[START, STORES, PROMOTE, STORES],
    &[START, PEERS_STORES, PROMOTE, PEERS_STORES],
    &[START, PROMOTE, STORES, Cue::First("nokv replication stop"), STORES],
    &[START, WRITE, REST, Cue::Second("nokv recover"), REST],
    &[START, PEERS_DISKS, WRITE, REST, PEERS_DISKS, REST],
    &[TWO_WAY, DISKS, TWO_WAY, DISKS, TWO_WAY],
    &[BACK_UP, DISKS, BACK_UP, DISKS, BACK_UP, Cue::Second("nokv restore")],
    &[BACK_UP, LOG_FROM, REST, Cue::First("nokv restore, a part"), LOG_FROM, REST],
    &[Cue::First("nokv backup schedule"), REST, WRITE, REST, Cue::First("damage a backup file")],
];

/// The plots that lead to a coverage mark. While the mark is arranged, a run repeats its plot.
const ARRANGED: [(&str, &[Cue]); 3] = [
    (BACKUP_EXPIRES_WHILE_IDLE, &[Cue::First("nokv backup schedule"), REST, REST, REST, REST, REST, REST, REST, REST]),
    (LOST_STORE_IS_MEMBER, &[Cue::First("nokv recover"), STORES, STORES]),
    (
        DRILL_REJOINS_PROMOTED,
        &[
            START,
            PEERS_DISKS,
            Cue::Second("nokv replication switchover"),
            PEERS_DISKS,
            Cue::First("nokv replication promote"),
            Cue::Second("nokv replication promote --drill"),
            Cue::First("nokv replication rejoin"),
        ],
    ),
];

impl Cue {
    fn step(self) -> Step {
        let (Cue::First(name) | Cue::Second(name)) = self;
        STEPS.into_iter().find(|step| step.name == name).expect("a plot names only steps that exist")
    }
}

impl Story {
    /// Sometimes queues a plot that has only steps of these `themes`.
    pub(super) async fn draw_plot(&mut self, themes: &[Theme]) -> Fallible {
        let fits = |plot: &&[Cue]| plot.iter().all(|cue| themes.contains(&cue.step().theme));
        let plots = Vec::from_iter(PLOTS.into_iter().filter(fits));
        let drawn = self.random.pick(&plots).copied().filter(|_| self.random.chance(50));
        let arranged = ARRANGED.into_iter().find_map(|(mark, plot)| is_arranged(mark).then_some(plot));
        let Some(plot) = arranged.or(drawn) else { return Ok(()) };
        self.choose(&Vec::from_iter(plot.first().map(|cue| cue.step()))).await?;
        for &cue in plot {
            let at = if matches!(cue, Cue::First(_)) { self.at } else { (self.at.1, self.at.0) };
            if cue.step().theme == Theme::OldDisks {
                self.cluster_mut(at.0).old_disks = None;
            }
            self.plot.push_back((cue.step(), at));
        }
        Ok(())
    }
}
