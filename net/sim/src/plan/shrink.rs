//! Makes a failing plan short.

use super::Plan;
use crate::checkers::Finding;
use crate::world::run;

/// Any change moves all later events, so a smaller plan is tried with this many seeds.
const SEEDS_PER_PLAN: u64 = 4;

/// The smallest plan that was found to break the same promise as `plan` does with `finding`, and its finding.
pub fn shrink(mut plan: Plan, mut finding: Finding) -> (Plan, Finding) {
    let mut skipped = 0;
    while let Some(smaller) = smaller_plans(&plan).into_iter().nth(skipped) {
        let failure = (0..SEEDS_PER_PLAN).find_map(|step| {
            let candidate = Plan {
                seed: smaller.seed.wrapping_add(step),
                ..smaller.clone()
            };
            let found = run(&candidate).finding?;
            (found.checker == finding.checker).then_some((candidate, found))
        });
        match failure {
            Some(failure) => (plan, finding) = failure,
            None => skipped += 1,
        }
    }
    (plan, finding)
}

/// The plans with one fault, client or core less, or with half the time after the last fault.
fn smaller_plans(plan: &Plan) -> Vec<Plan> {
    let changed = |change: &dyn Fn(&mut Plan)| {
        let mut plan = plan.clone();
        change(&mut plan);
        plan
    };
    let mut plans = Vec::new();
    plans
        .extend((0..plan.faults.len()).map(|index| changed(&|plan| _ = plan.faults.remove(index))));
    plans.extend(
        (0..plan.clients.len()).map(|index| changed(&|plan| _ = plan.clients.remove(index))),
    );
    let larger = (0..plan.setup.cores.len()).filter(|&node| plan.setup.cores[node] > 1);
    plans.extend(larger.map(|node| changed(&|plan| plan.setup.cores[node] -= 1)));
    let last_ms = plan.faults.last().map_or(0, |fault| fault.at_ms);
    if plan.duration_ms > last_ms + 500 {
        plans.push(changed(&|plan| {
            plan.duration_ms = last_ms.midpoint(plan.duration_ms);
        }));
    }
    plans
}
