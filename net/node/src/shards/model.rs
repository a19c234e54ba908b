//! Compiles the queues again with loom's atomics, which runs each test in all interleavings.
#![expect(dead_code, clippy::duplicate_mod, reason = "these are second copies")]

use std::sync::Arc;

use fulmar_shard::{ShardIndex, ShardMask};
use loom::cell::UnsafeCell;
use loom::sync::{Condvar, Mutex};

use self::contenders::{Contender, Contenders};
use self::latches::{Hold, Latches, Taker};

#[path = "contenders.rs"]
mod contenders;
#[path = "latches.rs"]
mod latches;

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize};
    pub(super) use loom::sync::{Mutex, MutexGuard};
    pub(super) const SPINS_MAX: u32 = 1;
}

const WHO: Contender = Contender::Chores;

/// Loom fails if two cores use a shard at once, or if all sleep.
struct Node {
    latches: Latches,
    shards: [UnsafeCell<()>; 2],
    doorbells: [(Mutex<bool>, Condvar); 3],
}

// SAFETY: loom runs one thread at a time, and the cells are empty.
unsafe impl Sync for Node {}

impl Node {
    fn run_command(&self, core: u16, (shards, hold): (&[u16], Hold)) {
        let (taker, shards) = (Taker::core(ShardIndex(core)), mask(shards));
        let (contenders, signal) = (
            Contenders::new(&self.latches, taker),
            self.latches.receiver(taker),
        );
        let mut is_called = true;
        loop {
            let is_done = is_called && self.attempt(taker, &shards, hold);
            if is_called && !is_done {
                contenders.wait(WHO, &shards, hold == Hold::Long);
            }
            contenders.end_calls();
            for sleeper in self.latches.take_sleepers().into_iter().flatten() {
                let (is_rung, bell) = &self.doorbells[sleeper as usize];
                *is_rung.lock().expect("no panic") = true;
                bell.notify_one();
            }
            if is_done {
                return;
            }
            if signal.fall_asleep() {
                let (is_rung, bell) = &self.doorbells[usize::from(core)];
                let mut is_rung = is_rung.lock().expect("no panic");
                while !std::mem::take(&mut *is_rung) {
                    is_rung = bell.wait(is_rung).expect("no panic");
                }
            }
            signal.clear();
            is_called = contenders.ready().into_iter().any(|id| contenders.call(id));
        }
    }

    fn attempt(&self, taker: Taker, shards: &ShardMask, hold: Hold) -> bool {
        let held: ShardMask = shards
            .iter()
            .take_while(|shard| self.latches.try_take(shard.index(), taker))
            .collect();
        for shard in held.iter() {
            if held == *shards {
                self.latches.set_hold(shard, hold);
                self.shards[shard.index()].with_mut(|_| ());
                self.latches.set_hold(shard, Hold::Brief);
            }
            self.latches.release(shard.index(), taker);
        }
        held == *shards
    }
}

fn mask(indices: &[u16]) -> ShardMask {
    indices.iter().copied().map(ShardIndex).collect()
}

/// Each command is on a core of its own.
fn check(preemptions_max: usize, commands: &'static [(&[u16], Hold)]) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound.get_or_insert(preemptions_max);
    model.check(move || {
        let node = Arc::new(Node {
            latches: Latches::new(2),
            shards: Default::default(),
            doorbells: Default::default(),
        });
        for (core, &command) in (0..).zip(commands) {
            let node = Arc::clone(&node);
            loom::thread::Builder::new()
                .stack_size(1 << 14)
                .spawn(move || node.run_command(core, command))
                .expect("no real thread");
        }
    });
}

#[test]
fn two_commands_on_the_same_shards_both_end() {
    check(3, &[(&[0, 1], Hold::Brief), (&[0, 1], Hold::Brief)]);
}

#[test]
fn a_command_ends_between_two_others() {
    check(
        2,
        &[
            (&[0], Hold::Brief),
            (&[0, 1], Hold::Brief),
            (&[1], Hold::Brief),
        ],
    );
}

#[test]
fn one_that_stands_aside_is_called_again() {
    check(3, &[(&[1], Hold::Long), (&[0, 1], Hold::Long)]);
}

#[test]
fn only_a_long_hold_lets_others_pass() {
    loom::model(|| {
        let latches = Latches::new(2);
        let [busy, waiting] = [0, 1].map(|core| Taker::core(ShardIndex(core)));
        let [others, contenders] = [busy, waiting].map(|core| Contenders::new(&latches, core));
        assert!(latches.try_take(0, busy));
        contenders.wait(WHO, &mask(&[0, 1]), false);
        assert!(contenders.ready().is_empty() && !latches.try_take(1, busy));

        latches.set_hold(ShardIndex(0), Hold::Long);
        assert_eq!(contenders.ready().len(), 1, "it must learn of that");
        assert!(latches.has_older(ShardIndex(1), u64::MAX) && latches.try_take(1, busy));

        latches.set_hold(ShardIndex(0), Hold::Blocked);
        contenders.wait(WHO, &mask(&[0, 1]), false);
        assert!(
            others.admit_long(WHO, &mask(&[1])),
            "even long scripts pass"
        );

        latches.set_hold(ShardIndex(0), Hold::Brief);
        (0..2).for_each(|shard| latches.release(shard, busy));
        assert!(!latches.try_take(0, busy), "it is reserved");
        assert!(contenders.call(contenders.ready()[0]));
        contenders.end_calls();
        assert!(latches.try_take(0, busy), "a place ends with its call");
    });
}

#[test]
fn the_end_of_a_lock_goes_to_those_who_have_waited() {
    loom::model(|| {
        let latches = Latches::new(2);
        let [busy, waiting] = [0, 1].map(|core| Taker::core(ShardIndex(core)));
        let [others, contenders] = [busy, waiting].map(|core| Contenders::new(&latches, core));
        contenders.park(WHO, &mask(&[0, 1]), true);
        contenders.wait(WHO, &mask(&[0, 1]), false);
        assert!(contenders.ready().is_empty() && others.admit_long(WHO, &mask(&[1])));

        assert!(latches.try_take(0, busy));
        latches.unpark(ShardIndex(0));
        latches.release(0, busy);
        assert!(latches.receiver(waiting).is_set() && !latches.try_take(0, busy));

        assert!(contenders.call(contenders.ready()[0]));
        contenders.note_served(WHO, &mask(&[0, 1]));
        contenders.park(WHO, &mask(&[0, 1]), true);
        contenders.end_calls();
        assert!(latches.try_take(0, busy), "brief commands pass");
        assert!(!others.admit_long(WHO, &mask(&[0])), "long ones don't");
    });
}
