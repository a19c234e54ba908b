//! Runs a plan.
//!
//! ```text
//! the cluster forms -> clients and faults -> it settles -> all keys are read -> all is deleted, and memory returns
//! ```

mod faults;
mod process;

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::task::{Context, Waker};

use fulmar_node::{Dispatch, Node, Port};

use self::process::Launch;
pub(crate) use self::process::Process;
use crate::checkers::{memory, replicas, settling};
use crate::clients::{Client, Scene, Task, Workload, port_number};
use crate::kernel::{CLIENTS, CoreId, Due, Kernel, MS};
use crate::plan::{Plan, Setup};
use crate::report::{Report, follow_clock};

/// The machine of a node with one shard and no faults, whose answers count as right.
pub(crate) const REFERENCE: usize = CLIENTS - 1;

const INSPECT_US: u64 = 100 * MS;
/// How long the world waits for the cluster to settle, or for clients to end.
const PATIENCE_US: u64 = 60_000 * MS;

struct World<'n> {
    plan: &'n Plan,
    scene: Rc<Scene>,
    /// By machine.
    processes: Vec<Option<Process<'n>>>,
    cores: [u16; CLIENTS],
    /// Where nodes live, since their cores borrow them.
    places: std::slice::Iter<'n, OnceCell<Node>>,
    /// `None` for clients that have ended.
    tasks: Vec<Option<Task>>,
    faults_left: usize,
    turns_count: u64,
}

/// Runs a plan to its end or to its first finding.
pub fn run(plan: &Plan) -> Report {
    let kernel = Kernel::new(plan.seed);
    follow_clock(&kernel);
    let starts_max = plan.setup.cores.len() + plan.faults.len() + 1;
    let places: Vec<OnceCell<Node>> = (0..starts_max).map(|_| OnceCell::new()).collect();
    let mut world = World {
        plan,
        scene: Rc::new(Scene::new(&kernel, plan)),
        processes: (0..CLIENTS).map(|_| None).collect(),
        cores: std::array::from_fn(|node| plan.setup.cores.get(node).copied().unwrap_or(0)),
        places: places.iter(),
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

impl<'n> World<'n> {
    /// `None` after a finding.
    fn run(&mut self) -> Option<()> {
        let kernel = self.scene.kernel.clone();
        (0..self.plan.setup.cores.len()).for_each(|node| self.start(node));
        let alone = Setup {
            is_cluster: false,
            full_memory: None,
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
                seed: None,
                bug: None,
            },
        );
        kernel.lock().after(INSPECT_US, Due::Inspect);
        self.settle()?;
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
        self.spawn(Workload::LastReads, 0, 0);
        self.await_clients()?;
        self.wait_for("replicas", |world| {
            replicas::compare(&world.members(), &world.plan.setup)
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
        })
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
                Due::TurnEnd(core) => self.end_turn(core),
                Due::Job(core, job) => {
                    if self.machine(core).is_some() {
                        job();
                    }
                }
                Due::Client(index) => self.poll(index),
                Due::Fault(index, begins) => self.change_fault(index, begins),
                Due::Inspect => {
                    self.inspect();
                    if is_done(self) {
                        break;
                    }
                }
            }
        }
        (!self.scene.has_failed()).then_some(())
    }

    /// The running nodes, without the reference.
    fn members(&self) -> Vec<&Process<'n>> {
        self.processes[..REFERENCE].iter().flatten().collect()
    }

    fn inspect(&self) {
        let (kernel, members) = (&self.scene.kernel, self.members());
        kernel.lock().after(INSPECT_US, Due::Inspect);
        for process in &members {
            self.scene
                .judge("memory", |_, _| memory::check_limit(process));
        }
        let timeline = &mut self.scene.checkers().timeline;
        if !timeline.is_calm() {
            timeline.note_state(
                settling::check(&members, &self.plan.setup).is_ok(),
                kernel.now(),
            );
        }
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
        if let Some(us @ 1..) = process.stalled_until.checked_sub(kernel.now()) {
            let mut state = kernel.lock();
            let us = us + state.jitter(100);
            return state.after(us, Due::Turn(core));
        }
        let _span = tracing::error_span!("node", machine).entered();
        process.turn(kernel, core);
        self.turns_count += 1;
        if process.node.is_stopping() {
            self.scene
                .checkers()
                .timeline
                .note_stop(machine, kernel.now());
        }
        if let Some(view) = process.node.cluster() {
            self.scene
                .checkers()
                .timeline
                .note_view(machine, &view, kernel.now());
        }
    }

    fn end_turn(&mut self, core: CoreId) {
        let Some(machine) = self.machine(core) else {
            return;
        };
        let process = self.processes[machine].as_mut().expect("its core is alive");
        process.end_turn(&self.scene.kernel, core);
        if process.has_ended() {
            let has_lost = process.node.report_drain().is_some();
            let is_member = |view: &fulmar_node::admin::ClusterView| {
                view.topology().member(view.own()).is_some()
            };
            if has_lost || process.node.cluster().is_some_and(|view| is_member(&view)) {
                self.scene
                    .checkers()
                    .timeline
                    .note_failed_drain(self.scene.kernel.now());
            }
            self.kill(machine, true);
        }
    }

    /// Starts the node of a machine, unless it runs, or has yet to join.
    fn start(&mut self, machine: usize) {
        if self.processes[machine].is_some() || self.cores[machine] == 0 {
            return;
        }
        let stays = |one: &Option<Process<'_>>| one.as_ref().is_some_and(|one| !one.is_draining);
        let seed = self.processes[..REFERENCE].iter().position(stays);
        let seed = seed.map(|seed| {
            SocketAddr::new(
                self.scene.kernel.lock().machines[seed].ip,
                port_number(Port::Node),
            )
        });
        let plan = self.plan;
        self.launch(
            &plan.setup,
            &Launch {
                machine,
                cores: self.cores[machine],
                seed,
                bug: plan.bug,
            },
        );
    }

    fn launch(&mut self, setup: &Setup, launch: &Launch) {
        let place = self
            .places
            .next()
            .expect("each fault starts one node at most");
        self.processes[launch.machine] =
            Some(Process::start(&self.scene.kernel, setup, launch, place));
    }

    fn drain(&mut self, machine: usize) {
        let others_count = self.members().iter().filter(|one| !one.is_draining).count();
        // The last member takes all keys with it, even if another node is about to join.
        let is_last = |process: &Process<'_>| {
            process
                .node
                .cluster()
                .is_some_and(|view| view.topology().members().len() == 1)
        };
        if let Some(process) = self.processes[machine]
            .as_mut()
            .filter(|process| others_count > 1 && !is_last(process))
        {
            process.is_draining = true;
            process.node.leave();
        }
    }

    fn kill(&mut self, machine: usize, has_power: bool) {
        let kernel = &self.scene.kernel;
        if let Some(process) = self.processes[machine].take() {
            kernel.lock().end_process(machine, has_power);
            drop(process);
            self.scene
                .checkers()
                .timeline
                .note_stop(machine, kernel.now());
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
