//! Disks are slow, stall, fill up, and fail a write or a sync: the node then stops by itself, and comes back once its
//! disk is mended. Compactions fall behind, so that flow control delays and rejects writes.

use std::sync::Arc;

use nokv_engine::{FaultPlan, PressureCause, WritePressure};

use super::{about, begins};
use crate::random::Random;
use crate::world::{DiskSpeed, World};

/// Initial speed of each disk.
pub(super) fn set_out(world: &Arc<World>, random: &mut Random) {
    for slot in world.slots() {
        slot.disk.set_speed(draw(random));
    }
}

/// Makes disks slow or fail, for ever.
pub(super) async fn fail(world: Arc<World>, mut random: Random) {
    let pace_ms = random.between(500, 8_000);
    loop {
        about(pace_ms, &mut random).await;
        let Some(slot) = random.pick(&world.slots()).copied() else { return };
        if random.chance(500) {
            let speed = draw(&mut random);
            begins(&world, format_args!("disk of store {}: {speed:?}", slot.store));
            slot.disk.set_speed(speed);
            continue;
        }
        let plan = match random.below(3) {
            0 => FaultPlan { fail_write: Some(random.between(1, 50)), ..FaultPlan::default() },
            1 => FaultPlan { fail_sync: Some(random.between(1, 50)), ..FaultPlan::default() },
            _ => {
                let bytes_max = Some(slot.engine().live_bytes() + random.between(0, 20_000));
                FaultPlan { bytes_max, ..FaultPlan::default() }
            }
        };
        begins(&world, format_args!("disk of store {}: {plan:?}", slot.store));
        slot.set_faults(plan, Some(&mut random));
    }
}

/// Raises the write pressure of a store for a time, again and again. [`super::Faults::end`] resets it.
pub(super) async fn fall_behind(world: Arc<World>, mut random: Random) {
    loop {
        about(4_000, &mut random).await;
        let Some(node) = random.pick(&world.nodes()).cloned() else { continue };
        let percent = if random.chance(500) { WritePressure::FULL } else { random.between(80, 99) as u8 };
        begins(&world, format_args!("write pressure of store {}: {percent} %", node.store));
        node.executor.raftstore().note_write_pressure(WritePressure::new(percent, PressureCause::Level0Files));
        about(1_000, &mut random).await;
        node.executor.raftstore().note_write_pressure(WritePressure::default());
    }
}

fn draw(random: &mut Random) -> DiskSpeed {
    let slow = random.chance(200);
    DiskSpeed {
        write_us_max: if random.chance(150) { random.between(10_000, 200_000) } else { random.between(0, 3_000) },
        sync_us_max: if slow { random.between(20_000, 200_000) } else { random.between(500, 10_000) },
        stall_permille: if random.chance(300) { random.below(20) } else { 0 },
        stall_ms_max: random.between(10, 1_500),
    }
}
