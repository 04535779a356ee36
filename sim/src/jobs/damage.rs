//! One kind of damage a run, in a cluster that has no other problem, for longer than the status may overlook it.
//! The watch of [`crate::status`] is the judge. The damage is then repaired as the manual says.

use std::time::Duration;

use nokv_client::ScanRange;
use nokv_placement::state::Command;
use nokv_proto::nokvpb::BackupSchedule;
use tokio::time::{sleep, timeout};

use super::{Story, eventually};
use crate::coverage::{RESTORED_PREFIX_IS_EMPTY, hit, is_arranged};
use crate::faults::begins;
use crate::random::Random;
use crate::status::{LASTING, ask, problems};
use crate::world::Loss;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    PausedRestore,
    EmptiedLocation,
    /// The stores reach placement, but not each other.
    Partition,
    StuckHold,
    MajorityDown,
    PausedRestoreBesideLog,
    LostBackupFiles,
    LostLogFiles,
    LocationDown,
    AbandonedJob,
    StalledOwner,
    DamagedBackupFiles,
    DamagedLogFiles,
}

/// The seeds take them in turn.
const ALL: [Damage; 13] = [
    Damage::PausedRestore,
    Damage::EmptiedLocation,
    Damage::Partition,
    Damage::StuckHold,
    Damage::MajorityDown,
    Damage::PausedRestoreBesideLog,
    Damage::LostBackupFiles,
    Damage::LostLogFiles,
    Damage::LocationDown,
    Damage::AbandonedJob,
    Damage::StalledOwner,
    Damage::DamagedBackupFiles,
    Damage::DamagedLogFiles,
];

impl Story {
    /// A restore of no keys is rejected, and the random writes may have deleted all keys of the prefix.
    async fn fill_restored_prefix(&self) -> Result<(), String> {
        let Self { client, .. } = self;
        for key in (0..10).map(|number| format!("h/{number}")).filter(|_| is_arranged(RESTORED_PREFIX_IS_EMPTY)) {
            eventually("a key is deleted", async || client.delete(key.clone()).await).await?;
        }
        if eventually("keys are read", async || client.scan(ScanRange::prefix("h/"), 1).await).await?.is_empty() {
            hit(RESTORED_PREFIX_IS_EMPTY);
        }
        eventually("a key is written", async || client.put("h/0", "0:").await).await.map(drop)
    }

    pub(super) async fn suffer(&self, seed: u64, random: &mut Random) -> Result<(), String> {
        use Damage::{
            DamagedBackupFiles, DamagedLogFiles, EmptiedLocation, LostBackupFiles, LostLogFiles, PausedRestoreBesideLog,
        };
        let Self { world, operator, .. } = self;
        let index = usize::try_from(seed).unwrap_or(0) % ALL.len();
        let damage = ALL.get(index).copied().unwrap_or(Damage::Partition);
        if matches!(
            damage,
            DamagedBackupFiles
                | DamagedLogFiles
                | EmptiedLocation
                | LostBackupFiles
                | LostLogFiles
                | PausedRestoreBesideLog
        ) {
            eventually("the log starts", async || operator.start_log(2_000).await).await?;
        }
        if matches!(damage, Damage::PausedRestore | PausedRestoreBesideLog) {
            self.fill_restored_prefix().await?;
        }
        let backup = operator.complete_backup().await?;
        self.write(random).await;
        sleep(random.millis(3_000, 8_000)).await;
        self.status.expect_clear().await?;
        begins(world, format_args!("lasting damage: {damage:?}"));
        match damage {
            Damage::PausedRestore | PausedRestoreBesideLog => {
                operator.pause_a_restore(backup, "h/", "p").await?;
                sleep(LASTING).await;
            }
            EmptiedLocation => self.replace_files("", None).await,
            LostBackupFiles => self.replace_files("backups/", None).await,
            LostLogFiles => self.replace_files("log/", None).await,
            DamagedBackupFiles => self.replace_files("backups/", Some("damaged")).await,
            DamagedLogFiles => self.replace_files("log/", Some("damaged")).await,
            Damage::Partition | Damage::MajorityDown => self.take_majority(damage == Damage::Partition).await,
            Damage::StuckHold => self.hold_safe_point().await?,
            Damage::LocationDown => {
                let schedule = BackupSchedule { every_s: 3, full_every_s: 9, keep_s: 9, ..Default::default() };
                eventually("a schedule is set", async || operator.set_schedule(Some(schedule.clone())).await).await?;
                world.backup_target().set_down_after(random.below(100));
                sleep(LASTING + Duration::from_secs(30)).await;
                world.backup_target().set_down(false);
            }
            Damage::AbandonedJob => {
                let _ = timeout(Duration::from_secs(1), self.own(random.number())).await;
                let shown = async || {
                    problems(world).await.into_iter().flatten().find(|it| it.check == "jobs").ok_or("it has no owner")
                };
                eventually("every job ends or is reported", shown).await?;
            }
            Damage::StalledOwner => self.outlast_lease(random).await,
        }
        Ok(())
    }

    /// Removes or overwrites the data files of a folder, or all files of the location, and puts them back later.
    async fn replace_files(&self, folder: &str, content: Option<&'static str>) {
        let target = self.world.backup_target();
        let is_hit = |name: &String| folder.is_empty() || name.starts_with(folder) && name.contains("/data/");
        let files: Vec<_> = target.names().into_iter().filter(is_hit).map(|name| (target.file(&name), name)).collect();
        self.world.note(format_args!("{} files are replaced by {content:?}", files.len()));
        files.iter().for_each(|(_, name)| target.set_file(name, content.map(Into::into)));
        // The problem must last when the segments of those files are no longer the newest.
        sleep(if folder == "log/" { LASTING * 2 } else { LASTING }).await;
        files.into_iter().for_each(|(content, name)| target.set_file(&name, content));
    }

    async fn take_majority(&self, stays_up: bool) {
        let world = &self.world;
        // The timer would fail too, and its problem could stand in for that of the regions.
        ask(world, |it| async move { it.set_setting("gc-life".into(), "0".into(), String::new()).await }).await;
        let stores: Vec<_> = world.slots().iter().map(|slot| slot.store).collect();
        if stays_up {
            for &from in &stores {
                stores.iter().filter(|&&to| to != from).for_each(|&to| world.network.partition(from, to));
            }
        } else {
            stores.iter().skip(1).for_each(|&store| world.kill(store, Loss::Everything, None));
        }
        sleep(LASTING).await;
        world.network.heal();
        world.start_all();
    }

    /// A service holds the safe point for ever, and has been gone for two hours.
    async fn hold_safe_point(&self) -> Result<(), String> {
        let safe_point = eventually("timestamps are allocated", async || self.client.timestamp().await).await?.0;
        let hold = async |ttl_s| {
            let command = Command::HoldSafePoint { holder: "forgotten".to_owned(), safe_point, ttl_s };
            ask(&self.world, move |it| async move { it.decide(command).await }).await.ok_or("a hold is stored: no")
        };
        hold(i64::MAX).await?;
        let hosts = self.world.options.placement.iter().flat_map(|hosts| hosts.slots());
        hosts.for_each(|slot| slot.clock.set_wall_off(2 * 3_600_000));
        sleep(LASTING).await;
        Ok(hold(0).await.map(drop)?)
    }
}
