//! Runs a plan.
//!
//! ```text
//! the cluster forms -> clients and faults -> it settles -> all keys are read -> all is deleted, and memory returns
//! ```

mod faults;
mod flash;
mod inspection;
mod process;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};

use fulmar_engine::probe;
use fulmar_node::{Dispatch, Node, Port};

use self::process::Launch;
pub(crate) use self::process::Process;
use crate::checkers::{Timeline, memory, replicas, settling};
use crate::clients::{Client, Order, Scene, Task, Workload, port_number};
use crate::kernel::thread::Break;
use crate::kernel::{CLIENTS, CoreId, Due, Kernel, MS};
use crate::plan::{Plan, Setup};
use crate::report::{Report, follow_clock};

/// The machine of a node with one shard and no faults, whose answers count as right.
pub(crate) const REFERENCE: usize = CLIENTS - 1;

/// With less free memory a node counts as full, since it may refuse the longest value.
const FULL_BYTES: usize = 2 << 20;
/// The operator helps a full node that has asked for memory this long, since its cluster may not settle before.
const NOTICED_US: u64 = 30_000 * MS;
const INSPECT_US: u64 = 100 * MS;
/// How long the world waits for the cluster to settle, or for clients to end.
const PATIENCE_US: u64 = 60_000 * MS;

struct World<'n> {
    plan: &'n Plan,
    scene: Rc<Scene>,
    /// By machine.
    processes: Vec<Option<Process>>,
    cores: [u16; CLIENTS],
    /// `None` for clients that have ended.
    tasks: Vec<Option<Task>>,
    faults_left: usize,
    turns_count: u64,
}

/// Runs a plan to its end or to its first finding.
pub fn run(plan: &Plan) -> Report {
    let kernel = Kernel::new(plan.seed);
    kernel.lock().is_steady = plan.setup.is_crowded;
    follow_clock(&kernel);
    probe::take_evicted();
    let mut world = World {
        plan,
        scene: Rc::new(Scene::new(&kernel, plan)),
        processes: (0..CLIENTS).map(|_| None).collect(),
        cores: std::array::from_fn(|node| plan.setup.cores.get(node).copied().unwrap_or(0)),
        tasks: Vec::new(),
        faults_left: 0,
        turns_count: 0,
    };
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run())) {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        world
            .scene
            .fail("panic", text.unwrap_or_default().to_owned());
    }
    let report = world.scene.report(world.turns_count);
    kernel.clear();
    report
}

/// Records what may keep a node from serving, after one of its threads has run.
fn note_load(
    timeline: &mut Timeline,
    (machine, node): (usize, &Node),
    why: Option<Break>,
    now: u64,
) {
    if let Some(Break::Work(us)) = why {
        timeline.busy.add(machine, now..now + us);
    }
    if node.has_long_script() || node.has_long_command() {
        timeline.busy.add(machine, now..now + 2 * MS);
    }
    if node.has_long_script() {
        timeline.scripting.add(machine, now..now + 2 * MS);
    }
    if node.lacks_reserve() {
        timeline
            .without_reserve
            .add(machine, now..now + 2 * INSPECT_US);
    }
    if node.free_bytes() < FULL_BYTES {
        timeline.full.add(machine, now..now + 2 * INSPECT_US);
    }
}

impl World<'_> {
    /// `None` after a finding.
    fn run(&mut self) -> Option<()> {
        let kernel = self.scene.kernel.clone();
        (0..self.plan.setup.cores.len()).for_each(|node| self.start(node));
        let alone = Setup {
            is_cluster: false,
            is_memory_full: false,
            flash: None,
            has_core_ports: false,
            element_us: 0,
            times_holds: false,
            brief_work_max: usize::MAX / 2,
            busy_ms: 0,
            snapshot_ms: None,
            dispatch: Dispatch::Borrow,
            ..self.plan.setup.clone()
        };
        self.launch(
            &alone,
            &Launch {
                machine: REFERENCE,
                cores: 1,
                is_restart: false,
                seed: None,
                bug: None,
            },
        );
        kernel.lock().after(INSPECT_US, Due::Inspect);
        self.settle()?;
        self.spawn(Workload::FirstWrites, 0, 0);
        self.await_clients()?;
        self.schedule_faults();
        self.scene
            .end_at
            .set(kernel.now() + self.plan.duration_ms * MS);
        for client in &self.plan.clients {
            self.spawn(client.workload, client.seed, client.pause_ms);
        }
        self.run_until(|world| world.faults_left == 0 && kernel.now() >= world.scene.end_at.get())?;
        self.await_clients()?;
        self.settle()?;
        if !self.plan.setup.is_unruly {
            self.spawn(Workload::LastReads, 0, 0);
        }
        self.await_clients()?;
        self.add_lacking_memory(0);
        self.await_clients()?;
        let read = RefCell::default();
        self.wait_for("replicas", |world| {
            replicas::compare(
                &world.members(),
                &mut read.borrow_mut(),
                &world.scene.checkers().timeline,
                kernel.now(),
            )
        })?;
        self.check_integrity();
        // The commands of a client that has hung up are still executed.
        self.wait_for("memory", |world| {
            world
                .members()
                .into_iter()
                .try_for_each(memory::check_clients_gone)
        })?;
        self.spawn(Workload::Flush, 0, 0);
        self.await_clients()?;
        self.wait_for("memory", |world| {
            world
                .members()
                .into_iter()
                .try_for_each(memory::check_returned)
        })
    }

    fn settle(&mut self) -> Option<()> {
        self.wait_for("settling", |world| {
            match world.scene.checkers().timeline.is_calm() {
                true => Ok(()),
                false => settling::check(&world.members(), &world.plan.setup)
                    .and_then(|()| Err("it keeps changing".to_owned())),
            }
        })
    }

    /// A small node may be full of keys that it must not evict. Once it gets the memory that it asks for, it must catch up.
    fn add_lacking_memory(&mut self, waited_us: u64) {
        let now = self.scene.kernel.now();
        for machine in 0..REFERENCE {
            if let Some(process) = &mut self.processes[machine]
                && process
                    .lacks_room_since
                    .is_some_and(|since| now - since >= waited_us)
                && process.node.free_bytes() < FULL_BYTES
            {
                tracing::info!(machine, stats = ?process.node.stats().shards.engine, "gets more memory");
                process.memory_bytes_max *= 2;
                process.lacks_room_since = None;
                let order = Order::SetMemory(machine, process.memory_bytes_max);
                self.order(order);
            }
        }
    }

    fn await_clients(&mut self) -> Option<()> {
        self.wait_for("replies", |world| {
            match world.tasks.iter().position(Option::is_some) {
                Some(client) => Err(format!("client {client} does not end")),
                None => Ok(()),
            }
        })
    }

    /// Runs until `check` passes. If it does not in time, its last error is a finding.
    fn wait_for(
        &mut self,
        checker: &'static str,
        check: impl Fn(&Self) -> Result<(), String>,
    ) -> Option<()> {
        let deadline = self.scene.kernel.now() + PATIENCE_US;
        self.run_until(|world| match check(world) {
            Err(text) if world.scene.kernel.now() > deadline => {
                world.scene.fail(checker, text);
                true
            }
            result => result.is_ok(),
        })?;
        self.scene.judge(checker, |_, _| Ok(()));
        Some(())
    }

    /// Handles events until `is_done`, which is asked at each inspection.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Option<()> {
        while !self.scene.has_failed() {
            match self
                .scene
                .kernel
                .next_due()
                .expect("an inspection is always due")
            {
                Due::Turn(core) => self.turn(core),
                Due::Job(core, job) => {
                    if self.machine(core).is_some() {
                        job();
                    }
                }
                Due::Client(index) => self.poll(index),
                Due::Fault(index, begins) => self.change_fault(index, begins),
                Due::Inspect => {
                    self.inspect();
                    self.add_lacking_memory(NOTICED_US);
                    if is_done(self) {
                        break;
                    }
                }
            }
        }
        (!self.scene.has_failed()).then_some(())
    }

    /// The running nodes, without the reference.
    fn members(&self) -> Vec<&Process> {
        self.processes[..REFERENCE].iter().flatten().collect()
    }

    // --- nodes ---

    fn machine(&self, core: CoreId) -> Option<usize> {
        self.scene.kernel.lock().machine_of(core)
    }

    fn turn(&mut self, core: CoreId) {
        let kernel = &self.scene.kernel;
        let Some(machine) = self.machine(core) else {
            return;
        };
        let process = self.processes[machine].as_mut().expect("its core is alive");
        let (_span, now) = (
            tracing::error_span!("node", machine).entered(),
            kernel.now(),
        );
        let (was_loading, why) = (process.node.is_loading(), process.resume(kernel, core));
        if was_loading {
            self.scene.checkers().losses.look_at(machine, process, now);
        }
        match why {
            Some(Break::Work(us) | Break::Idle(us)) => kernel.lock().after(us, Due::Turn(core)),
            Some(Break::Sleep) => kernel.lock().sleep(core),
            None => {}
        }
        self.turns_count += 1;
        for ([from, to], span) in kernel.lock().saturations.drain(..) {
            self.scene
                .checkers()
                .timeline
                .saturated
                .entry(to)
                .or_default()
                .add(from, span);
        }
        note_load(
            &mut self.scene.checkers().timeline,
            (machine, &process.node),
            why,
            now,
        );
        if process.has_flash {
            flash::demote_some(process, kernel);
        }
        for item in probe::take_evicted() {
            if self.scene.setup.tenant_policy.is_some() && item.loss != probe::Loss::Invalidated {
                self.scene.judge("shares", |_, _| {
                    crate::checkers::shares::check_eviction(&item.key)
                });
            }
            self.scene.judge("memory", |checkers, _| {
                checkers.timeline.note_eviction(machine, item, now)
            });
        }
        self.scene.checkers().timeline.steps_down[machine] = process.node.is_stepping_down();
        if process.node.is_stopping() {
            self.scene.checkers().timeline.stopped_at[machine] = Some(now);
        }
        if let Some(view) = process.node.cluster()
            && !process
                .view
                .as_ref()
                .is_some_and(|seen| Arc::ptr_eq(seen, &view))
        {
            self.scene.judge("members", |checkers, _| {
                checkers.timeline.note_view(machine, &view, now)
            });
            let was_whole = (process.view.as_ref()).is_some_and(|seen| seen.topology().is_whole());
            if was_whole && !view.topology().is_whole() {
                self.scene.checkers().timeline.spread_at[machine] = Some(now);
            }
            process.view = Some(view);
        }
        if process.has_ended() {
            if process
                .node
                .report_drain()
                .is_some_and(|lost| lost.ranges > 0)
            {
                let (bytes, losses) = (process.memory_bytes_max, &mut self.scene.checkers().losses);
                let mut others = self.processes[..REFERENCE].iter().flatten();
                match others.any(|other| other.memory_bytes_max < bytes) {
                    true => losses.is_crowding_reported = true,
                    false => losses.is_reported = true,
                }
            }
            self.kill(machine, true);
        }
    }

    /// Starts the node of a machine, unless it runs, or has yet to join.
    fn start(&mut self, machine: usize) {
        if self.processes[machine].is_some() || self.cores[machine] == 0 {
            return;
        }
        let stays = |one: &Option<Process>| one.as_ref().is_some_and(|one| !one.is_draining);
        let seed = self.processes[..REFERENCE].iter().position(stays);
        let seed = seed.map(|seed| {
            SocketAddr::new(
                self.scene.kernel.lock().machines[seed].ip,
                port_number(Port::Node),
            )
        });
        let (plan, is_restart) = (
            self.plan,
            self.scene.checkers().timeline.stopped_at[machine].is_some(),
        );
        self.launch(
            &plan.setup,
            &Launch {
                machine,
                cores: self.cores[machine],
                is_restart,
                seed,
                bug: plan.bug,
            },
        );
    }

    fn launch(&mut self, setup: &Setup, launch: &Launch) {
        let process = Process::start(&self.scene.kernel, setup, launch);
        self.scene.checkers().timeline.names[launch.machine] = process.name;
        self.processes[launch.machine] = Some(process);
    }

    fn drain(&mut self, machine: usize) {
        let stays = |&other: &usize| {
            self.plan.setup.voter != Some(other)
                && self.processes[other]
                    .as_ref()
                    .is_some_and(|one| !one.is_draining)
        };
        let others_count = (0..REFERENCE).filter(stays).count();
        // The last member takes all keys with it, even if another node is about to join.
        let is_last = |process: &Process| {
            process.node.cluster().is_some_and(|view| {
                view.topology()
                    .members()
                    .iter()
                    .filter(|one| !one.is_vote_only())
                    .count()
                    == 1
            })
        };
        if let Some(process) = self.processes[machine]
            .as_mut()
            .filter(|process| others_count > 1 && !is_last(process))
        {
            if !std::mem::replace(&mut process.is_draining, true) {
                self.scene.checkers().timeline.drained_at[machine] = Some(self.scene.kernel.now());
            }
            // Beside other faults the command might not arrive.
            match self.plan.faults.len() {
                1 => self.order(Order::Drain(machine)),
                _ => process.node.leave(),
            }
        }
    }

    fn kill(&mut self, machine: usize, has_power: bool) {
        let kernel = &self.scene.kernel;
        if let Some(process) = self.processes[machine].take() {
            kernel.lock().end_process(machine, has_power);
            self.scene.checkers().losses.is_reported |=
                process.node.stats().cluster.lost_ranges > 0;
            drop(process);
            self.scene.checkers().losses.note_death(kernel.now());
            self.scene.checkers().timeline.stopped_at[machine] = Some(kernel.now());
        }
    }

    // --- clients ---

    fn spawn(&mut self, workload: Workload, seed: u64, pause_ms: u64) {
        let index = self.tasks.len();
        let client = Client::new(&self.scene, index, seed, pause_ms);
        self.tasks.push(Some(workload.start(client)));
        self.poll(index);
    }

    fn poll(&mut self, index: usize) {
        let _span = tracing::error_span!("client", index).entered();
        let context = &mut Context::from_waker(Waker::noop());
        self.tasks[index].take_if(|task| task.as_mut().poll(context).is_ready());
    }
}
