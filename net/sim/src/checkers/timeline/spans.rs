//! When each machine was in some state.

use std::ops::Range as Span;

use crate::kernel::MACHINES_MAX;

/// By machine, in the order of their starts.
#[derive(Default)]
pub(crate) struct Spans([Vec<Span<u64>>; MACHINES_MAX]);

impl Spans {
    pub(crate) fn add(&mut self, machine: usize, span: Span<u64>) {
        match self.0[machine].last_mut() {
            Some(last) if last.end >= span.start => last.end = last.end.max(span.end),
            _ => self.0[machine].push(span),
        }
    }

    /// The time within `span` that these machines were in that state, added up.
    pub(super) fn us(&self, machines: u16, span: &Span<u64>) -> u64 {
        let chosen = (0..MACHINES_MAX).filter(|machine| machines >> machine & 1 == 1);
        let recent = chosen.flat_map(|machine| {
            self.0[machine]
                .iter()
                .rev()
                .take_while(|one| one.end > span.start)
        });
        recent
            .map(|one| {
                one.end
                    .min(span.end)
                    .saturating_sub(one.start.max(span.start))
            })
            .sum()
    }
}
