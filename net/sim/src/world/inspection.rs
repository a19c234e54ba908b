//! Looks at all nodes, ten times a second.

use super::{INSPECT_US, REFERENCE, World};
use crate::checkers::{Case, memory, order, require, settling};
use crate::kernel::Due;

/// The engines are checked at one in this many inspections, since that is slow.
const INTEGRITY_DIVISOR: u64 = 30;

impl World<'_> {
    pub(super) fn inspect(&mut self) {
        let (scene, now) = (&*self.scene, self.scene.kernel.now());
        scene.kernel.lock().after(INSPECT_US, Due::Inspect);
        let written_at = scene.checkers().losses.written_at;
        let unused = written_at
            .map(|at| Case {
                keys: None,
                machines: 0,
                span: at..now,
            })
            .filter(|case| order::applies(case, &scene.checkers().timeline));
        for (machine, process) in self.processes[..REFERENCE].iter_mut().enumerate() {
            let Some(process) = process else { continue };
            if !scene.checkers().timeline.is_calm() {
                scene.checkers().losses.look_at(machine, process, now);
            }
            let stats = process.node.stats();
            scene.checkers().losses.is_reported |= stats.cluster.lost_ranges > 0;
            scene.judge("memory", |checkers, _| {
                memory::check_limit(process, &stats)?;
                memory::check_told(process, machine, &checkers.timeline, now)
            });
            if let Some(case) = &unused {
                scene.judge("order", |_, _| order::check(process, machine, case));
            }
            // Its count shows that nodes learn more than once.
            if stats.dictionaries_count > 1 && stats.shards.engine.compressed_items > 0 {
                scene.judge("dictionaries", |_, _| {
                    memory::check_dictionaries(process, &stats)
                });
            }
            // Its count shows that strings are read from the disk.
            if let Some((_, disk)) = stats.flash.filter(|(_, disk)| disk.reads.count() > 0) {
                scene.judge("flash", |_, _| {
                    require(
                        disk.failed_reads == 0 || scene.setup.has_faulty_flash(),
                        || format!("{} reads of a sound disk have failed", disk.failed_reads),
                    )
                });
            }
            if stats.persistence.is_on {
                scene.judge("snapshots", |checkers, _| {
                    process.snapshots.check(
                        &stats,
                        (machine, &scene.kernel.lock().machines[machine]),
                        &checkers.timeline,
                        now,
                    )
                });
            }
        }
        if (now / INSPECT_US).is_multiple_of(INTEGRITY_DIVISOR) {
            self.check_integrity();
        }
        let timeline = &mut scene.checkers().timeline;
        if !timeline.is_calm() {
            timeline.note_state(
                settling::check(&self.members(), &self.plan.setup).is_ok(),
                now,
            );
        }
    }

    /// Panics if a shard that is not in use is inconsistent.
    pub(super) fn check_integrity(&self) {
        for process in self.members() {
            for mut shard in process
                .shards()
                .filter_map(|index| process.node.take_shard(index))
            {
                shard.get().cache().check_integrity();
                shard
                    .get()
                    .replication()
                    .inspect(|replication| replication.check_integrity());
            }
        }
    }
}
