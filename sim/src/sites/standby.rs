//! The stories of a standby: it follows its primary; the two switch over, and back; it is promoted by force, and the
//! former primary rejoins. One or two replicators run throughout. They and the operator's commands are killed and
//! started again.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::Client;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::replication_record::Phase::Draining;
use nokv_proto::nokvpb::replication_record::Role::Primary;
use nokv_replication::{Error, Link, Mode, Setup, Site};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::control::site;
use super::traffic::{Role, Traffic};
use super::{Side, Sites, restore};
use crate::checkers::Moment;
use crate::checkers::replicated::{Promotion, same_pairs};
use crate::coverage::{INITIAL_COPY_OUTLASTS_HOLD, LATER_COPY_OUTLASTS_HOLD, hit, is_arranged};
use crate::jobs::judge_restore;
use crate::random::Random;
use crate::status::{LASTING, StatusWatch};
use crate::workloads::ledgers::{ACCOUNTS, OPENING};

/// Pause before something is tried again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the operator waits for a copy under a short hold.
const COPY_PATIENCE: Duration = Duration::from_secs(50);

/// What happens once the standby follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plot {
    Nothing,
    Switchover,
    Promotion,
    /// A promotion in semi-synchronous mode.
    SemiSynchronous,
    /// A restore of one prefix, and then a switchover.
    Restore,
    /// Nothing, but the initial copy has stood still for long.
    Stalled,
}

struct Story {
    sites: Arc<Sites>,
    traffic: Arc<Traffic>,
    random: Random,
    primary: Side,
    /// True if garbage collection waits for the standby only briefly.
    has_short_hold: bool,
    /// Writers and readers.
    clients: JoinSet<()>,
    /// Replicators and garbage collection.
    services: JoinSet<()>,
}

pub(super) async fn story(sites: &Arc<Sites>, plot: Plot, random: &mut Random) -> Result<(), String> {
    let (clients, services) = (JoinSet::new(), JoinSet::new());
    let (sites, traffic) = (sites.clone(), Traffic::new(sites));
    let mut story =
        Story { sites, traffic, random: random.fork(), primary: Side::East, has_short_hold: false, clients, services };
    let status = story.sites.watch_status();
    if plot == Plot::Stalled {
        story.stall().await?;
    }
    // A short run cannot have faults in every part.
    let hurts_start = random.chance(if plot == Plot::Nothing { 600 } else { 100 });
    if hurts_start {
        story.sites.begin_faults(random);
    }
    story.start().await?;
    if plot == Plot::SemiSynchronous {
        story.make_semi_synchronous().await?;
    }
    let restore = match plot {
        Plot::Restore => {
            restore::begin(&story.sites.world(Side::East).clone(), &story.client(Side::East), random).await?
        }
        _ => 0,
    };
    if !hurts_start {
        story.sites.begin_faults(random);
    }
    let has_standby = match plot {
        Plot::Restore => story.end_restore_and_switch_over(restore).await.map(|()| true)?,
        Plot::Nothing | Plot::Stalled => story.stop_and_resume().await.map(|()| true)?,
        Plot::Switchover => story.switch_over_and_back().await.map(|()| true)?,
        Plot::Promotion | Plot::SemiSynchronous => story.promote_and_rejoin(plot == Plot::SemiSynchronous).await?,
    };
    story.end(has_standby, status).await
}

impl Story {
    async fn pause(&mut self, longest_ms: u64) {
        sleep(self.random.millis(0, longest_ms)).await;
    }

    fn client(&mut self, side: Side) -> Client {
        self.sites.connect(side, side, &mut self.random).0
    }

    /// Repeats a command of the operator until it succeeds. It gets the current primary and the other site.
    async fn command<T, F>(&mut self, name: &str, command: impl Fn(Site, Site) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (sites, primary, command) = (&self.sites, self.primary, &command);
        let repeated = sites.outlive(name, self.random.fork(), |at, clients| async move {
            let [primary, standby] = [primary, primary.other()].map(|side| site(sites, side, at, &clients));
            loop {
                match command(primary.clone(), standby.clone()).await {
                    Err(error) if error.is_retryable() => sites.world(at).note(format_args!("{name}: {error}")),
                    outcome => return outcome.map_err(|error| format!("{name} succeeds: {error}")),
                }
                sleep(PAUSE).await;
            }
        });
        let outcome = sites.eventually(&format!("{name} ends"), repeated).await?;
        sites.world(primary).note(format_args!("{name} has ended"));
        outcome
    }

    async fn start_with(&mut self, hold_max: Option<Duration>) -> Result<(), String> {
        let setup = Setup { hold_max, ..Setup::default() };
        self.command("start", |primary, standby| async move { Link::new(primary, standby).start_with(setup).await })
            .await
    }

    /// Starts the traffic and the replication, and waits for the initial copy.
    async fn start(&mut self) -> Result<(), String> {
        self.traffic.begin(Side::East, &mut self.clients, &mut self.random);
        for side in Side::BOTH {
            if self.random.chance(600) {
                self.services.spawn(self.sites.clone().collect_garbage(side, self.random.fork()));
            }
        }
        self.pause(600).await;
        // Garbage collection may pass the standby, which is then copied again.
        let mut hold_max = self.random.chance(200).then(|| self.random.millis(100, 2_000));
        if is_arranged(INITIAL_COPY_OUTLASTS_HOLD) || is_arranged(LATER_COPY_OUTLASTS_HOLD) {
            hold_max = Some(Duration::from_millis(1));
        }
        self.has_short_hold = hold_max.is_some();
        self.start_with(hold_max).await?;
        self.traffic.close(Side::West);
        self.traffic.history.lock().started = self.traffic.moment();
        self.traffic.begin(Side::West, &mut self.clients, &mut self.random);
        for number in 1..=self.random.between(1, 2) {
            self.services.spawn(replicate(self.sites.clone(), number, self.random.fork()));
        }
        if self.has_short_hold {
            return self.outlast_hold(INITIAL_COPY_OUTLASTS_HOLD, async |it| it.readable().await.map(drop)).await;
        }
        self.readable().await.map(drop)
    }

    /// Runs `work`, which waits for a copy. A copy that takes longer than the hold restarts forever, so the operator
    /// then lengthens the hold and repeats `work`.
    async fn outlast_hold(
        &mut self,
        mark: &'static str,
        work: impl AsyncFn(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let (mut collector, mut patience) = (JoinSet::new(), COPY_PATIENCE);
        if is_arranged(mark) {
            collector.spawn(self.sites.clone().raise_safe_point(self.primary, self.random.fork(), 30, 0));
            sleep(Duration::from_secs(1)).await;
            patience /= 10;
        }
        if let Ok(ended) = timeout(patience, work(self)).await {
            return ended;
        }
        hit(mark);
        self.lengthen_hold().await?;
        work(self).await
    }

    async fn lengthen_hold(&mut self) -> Result<(), String> {
        self.start_with(Some(Duration::from_secs(3_600))).await
    }

    /// The only replicator dies, as a rule before the initial copy is complete.
    async fn stall(&mut self) -> Result<(), String> {
        self.command("start", |primary, standby| async { Link::new(primary, standby).start().await }).await?;
        let _ = timeout(self.random.millis(0, 300), replicate(self.sites.clone(), 0, self.random.fork())).await;
        sleep(LASTING).await;
        Ok(())
    }

    async fn end_restore_and_switch_over(&mut self, job: u64) -> Result<(), String> {
        let (sites, [east, west]) = (self.sites.clone(), Side::BOTH.map(|side| self.client(side)));
        let passed = async {
            let paused = timestamp(&east).await;
            while timestamp(&west).await < paused {
                sleep(PAUSE).await;
            }
        };
        sites.eventually("a paused restore does not stop the standby", passed).await?;
        if self.random.chance(300) {
            let refused = |primary: Site, standby: Site| async move {
                match Link::new(primary.clone(), standby.clone()).switchover(&standby).await {
                    Err(error) if error.is_retryable() => Err(error),
                    _ => Ok(primary.status().await?.record.unwrap_or_default()),
                }
            };
            let record = self.command("switchover during a restore", refused).await?;
            if record.role() != Primary || record.phase() == Draining {
                return Err(format!("a switchover during a restore is refused before it stops writes: {record:?}"));
            }
        }
        let restore = restore::end(sites.world(Side::East), job, &mut self.random).await?;
        self.switch_over().await?;
        judge_restore(sites.world(Side::East), &west, &restore).await
    }

    /// A timestamp of the standby, once it has one.
    async fn readable(&mut self) -> Result<Timestamp, String> {
        let client = self.client(self.primary.other());
        self.sites.eventually("the standby becomes readable", timestamp(&client)).await
    }

    /// The mode outlasts a switchover.
    async fn make_semi_synchronous(&mut self) -> Result<(), String> {
        let mode = Mode::SemiSynchronous { timeout: self.random.millis(100, 1_000) };
        let set_mode = |primary: Site, _| async move { primary.set_mode(mode).await };
        // It waits for the standby, which a later copy under a short hold keeps behind too.
        if self.has_short_hold {
            self.outlast_hold(LATER_COPY_OUTLASTS_HOLD, async |it| it.command("mode", set_mode).await).await?;
        } else {
            self.command("mode", set_mode).await?;
        }
        if self.random.chance(150) { self.switch_over().await } else { Ok(()) }
    }

    /// Sometimes, replication is stopped for a while.
    async fn stop_and_resume(&mut self) -> Result<(), String> {
        if self.random.chance(750) {
            return Ok(());
        }
        self.pause(1_000).await;
        self.command("stop", |primary, standby| async { Link::new(primary, standby).stop().await }).await?;
        self.pause(1_500).await;
        self.command("resume", |primary, standby| async { Link::new(primary, standby).start().await }).await
    }

    async fn interrupt_switchover(&mut self) -> Result<(), String> {
        let (next, patience) = (self.primary.other(), self.random.millis(1, 1_500));
        *self.traffic.role(next).lock() = Role { takes_over_since: Some(self.traffic.moment()), closed_since: None };
        let interrupted = |primary, standby: Site| async move {
            let _ = timeout(patience, Link::new(primary, standby.clone()).switchover(&standby)).await;
            Ok(())
        };
        self.command("interrupted switchover", interrupted).await
    }

    /// Starts a switchover and interrupts it. True if it could then be aborted.
    async fn abort_switchover(&mut self) -> Result<bool, String> {
        self.interrupt_switchover().await?;
        // Its last request may still be on the way.
        sleep(Duration::from_millis(400)).await;
        let abort = |primary: Site, _| async move {
            match primary.abort_switchover().await {
                Err(Error::Refused(_)) => Ok(false),
                outcome => outcome.map(|()| true),
            }
        };
        let is_aborted = self.command("abort", abort).await?;
        if is_aborted {
            self.traffic.close(self.primary.other());
        }
        Ok(is_aborted)
    }

    async fn switch_over_and_back(&mut self) -> Result<(), String> {
        self.pause(1_200).await;
        if self.random.chance(250) && self.abort_switchover().await? && self.random.chance(500) {
            return Ok(());
        }
        self.switch_over().await?;
        if self.random.chance(700) {
            self.pause(700).await;
            self.switch_over().await?;
        }
        Ok(())
    }

    async fn switch_over(&mut self) -> Result<(), String> {
        let (former, next) = (self.primary, self.primary.other());
        *self.traffic.role(next).lock() = Role { takes_over_since: Some(self.traffic.moment()), closed_since: None };
        let switchover =
            |primary, standby: Site| async move { Link::new(primary, standby.clone()).switchover(&standby).await };
        let last = self.command("switchover", switchover).await?;
        self.traffic.close(former);
        self.traffic.role(next).lock().takes_over_since = None;
        self.take_over(last).await
    }

    /// The standby has become the primary, after it had seen timestamps up to `seen`.
    async fn take_over(&mut self, seen: Timestamp) -> Result<(), String> {
        self.primary = self.primary.other();
        let client = self.client(self.primary);
        let first = self.sites.eventually("the new primary allocates timestamps", timestamp(&client)).await?;
        if first <= seen {
            return Err(format!("timestamps continue above all that was seen: {first} follows {seen}"));
        }
        Ok(())
    }

    /// True if the former primary has rejoined.
    async fn promote_and_rejoin(&mut self, is_semi_synchronous: bool) -> Result<bool, String> {
        self.pause(2_000).await;
        let is_switching = self.random.chance(200);
        if is_switching {
            self.interrupt_switchover().await?;
        }
        if !self.promote(is_semi_synchronous, is_switching).await? {
            return self.switch_over().await.map(|()| true);
        }
        self.pause(700).await;
        // After a part of a switchover, the former primary may refuse writes.
        if !is_switching && self.random.chance(400) {
            return Ok(false);
        }
        self.command("rejoin", |primary, former| async { Link::new(primary, former).rejoin().await }).await?;
        self.traffic.close(self.primary.other());
        let rejoined = self.traffic.moment();
        self.traffic.history.lock().promotions.iter_mut().for_each(|promotion| promotion.rejoined = rejoined);
        if self.random.chance(300) {
            self.readable().await?;
            self.switch_over().await?;
        }
        Ok(true)
    }

    /// The former primary goes on, and so do the replicators. False if a switchover has left nothing to force.
    async fn promote(&mut self, is_semi_synchronous: bool, is_switching: bool) -> Result<bool, String> {
        let (former, next) = (self.primary, self.primary.other());
        let (promoting, is_promoted) = watch::channel(());
        self.clients.spawn(self.traffic.clone().write_across_promotion(next, is_promoted, self.random.fork()));
        let applied = self.sites.highest_commit(next);
        *self.traffic.role(next).lock() = Role::default();
        let promote = |_, standby: Site| async move {
            let promoted = standby.promote().await;
            let is_switched = is_switching && standby.status().await?.record.unwrap_or_default().role() == Primary;
            if is_switched { Ok(None) } else { promoted.map(Some) }
        };
        let Some(complete_to) = self.command("promote", promote).await? else { return Ok(false) };
        drop(promoting);
        let promotion = Promotion { former, complete_to: complete_to.0, rejoined: Moment::MAX, is_semi_synchronous };
        self.traffic.history.lock().promotions.push(promotion);
        self.take_over(applied.max(complete_to)).await?;
        for side in Side::BOTH {
            let (traffic, client) = (self.traffic.clone(), self.client(side));
            self.clients.spawn(async move {
                let call = traffic.call(side);
                if let Err(error) = traffic.read_at(call, &client, complete_to).await {
                    traffic.ended(call, "read", &error);
                }
            });
        }
        Ok(true)
    }

    /// After the faults: the primary commits, the standby catches up, and the history is judged.
    async fn end(mut self, has_standby: bool, status: Vec<(Side, StatusWatch)>) -> Result<(), String> {
        let sites = self.sites.clone();
        sites.calm().await;
        self.traffic.stop();
        let answers = async {
            while let Some(ended) = self.clients.join_next().await {
                ended.map_err(|error| format!("nothing panics: {error}"))?;
            }
            Ok::<(), String>(())
        };
        sites.eventually("every request is answered", answers).await??;
        // A range deletion that arrives late changes the primary's past, and the standby's only with the next copy.
        let primary = sites.world(self.primary);
        let deletions = || primary.invariants.history.lock().as_ref().map(|history| history.deleted_at.len());
        loop {
            let (before, compared) = (deletions(), self.compare(has_standby).await);
            if deletions() == before {
                break compared?;
            }
        }
        // It can be shorter than the usual lag, of which the status warns.
        if has_standby && self.has_short_hold {
            self.lengthen_hold().await?;
        }
        // A former primary that has not rejoined has lost its standby for good.
        for (_, status) in status.into_iter().filter(|(side, _)| has_standby || *side == self.primary) {
            status.expect_clear().await?;
        }
        if let Some(Err(error)) = self.services.try_join_next() {
            return Err(format!("nothing panics: {error}"));
        }
        self.services.abort_all();
        self.traffic.history.lock().check(ACCOUNTS * OPENING.balance)?;
        let writable = if has_standby { vec![self.primary] } else { Side::BOTH.to_vec() };
        sites.heal(&writable, &mut self.random).await
    }

    /// Commits at the primary, and reads everything at both sites once the standby has that commit.
    async fn compare(&mut self, has_standby: bool) -> Result<(), String> {
        let sites = self.sites.clone();
        let client = self.client(self.primary);
        let last = sites.eventually("the primary accepts writes", until_done(|| client.put("last", "write"))).await?;
        let version = if has_standby { self.catch_up(last).await? } else { last };
        let read = until_done(|| self.traffic.read_at(self.traffic.call(self.primary), &client, version));
        let pairs = sites.eventually("the primary can be read", read).await?;
        if has_standby {
            let (standby, client) = (self.primary.other(), self.client(self.primary.other()));
            let read = until_done(|| self.traffic.read_at(self.traffic.call(standby), &client, version));
            let copy = sites.eventually("the standby can be read", read).await?;
            same_pairs((self.primary, &pairs), (standby, &copy))
                .map_err(|it| format!("the standby catches up: {it}"))?;
        }
        Ok(())
    }

    /// Waits until the standby has passed `last`, and client-go can read there. Returns the standby's timestamp.
    async fn catch_up(&mut self, last: Timestamp) -> Result<Timestamp, String> {
        let standby = self.primary.other();
        let (client, go) = self.sites.connect_both(standby, &mut self.random);
        let caught_up = async {
            loop {
                let version = timestamp(&client).await;
                if version >= last && self.traffic.read_as_go(self.traffic.call(standby), &go, 0).await.is_some() {
                    return version;
                }
                sleep(PAUSE).await;
            }
        };
        self.sites.eventually("the standby catches up", caught_up).await
    }
}

/// One replicator, which a supervisor starts again whenever it ends.
async fn replicate(sites: Arc<Sites>, number: u64, mut random: Random) {
    let (sites, name) = (&sites, &format!("replicator {number}"));
    loop {
        let lives = sites.outlive(name, random.fork(), |at, clients| async move {
            let [east, west] = Side::BOTH.map(|side| site(sites, side, at, &clients));
            let note = |event| sites.world(at).note(format_args!("{name}: {event:?}"));
            let ended = Link::new(east, west).run(note).await;
            sites.world(at).note(format_args!("{name} ends: {ended:?}"));
        });
        lives.await;
        sleep(random.millis(100, 500)).await;
    }
}

async fn timestamp(client: &Client) -> Timestamp {
    until_done(|| client.timestamp()).await
}

async fn until_done<T, F: Future<Output = nokv_client::Result<T>>>(operation: impl Fn() -> F) -> T {
    loop {
        match operation().await {
            Ok(done) => return done,
            Err(_) => sleep(PAUSE).await,
        }
    }
}
