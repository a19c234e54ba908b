//! Thousands of clients at a full node that can evict nothing for their buffers.
//!
//! Commands that wait, as for a pause or a script, would fill the fixed base. So when little of it is left, only one more may wait
//! on each core. The others stay in their sockets, unless they fit one short step of input.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::Core;
use crate::connection::Progress;
use crate::host::{Backend, ConnectionId};

/// The most clients that are let in during one turn.
const RELEASES_PER_TURN: usize = 32;

#[derive(Default)]
pub(super) struct Crowd {
    /// The clients whose commands stay in their sockets, oldest first.
    held: VecDeque<ConnectionId>,
    last_delayed: Option<Delayed>,
    has_released: bool,
}

impl Crowd {
    /// Whether clients are held, or were let in since the last call.
    pub(super) fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.has_released) || !self.held.is_empty()
    }
}

/// A command that was let in, and then had to wait.
#[derive(Clone, Copy)]
struct Delayed {
    id: ConnectionId,
    wait_number: u16,
    step_bytes: usize,
}

impl<B: Backend> Core<'_, B> {
    /// Reads the rest of a command that a step has cut, or holds its client back. Returns the number of bytes.
    pub(super) fn complete_or_hold(
        &mut self,
        id: ConnectionId,
        step_bytes: usize,
    ) -> (usize, Progress) {
        let is_next = self.crowd.held.front().is_none_or(|&first| first == id);
        let must_hold = !is_next || self.must_hold();
        let Some(connection) = self.connections.get_mut(id) else {
            return (0, Progress::Idle);
        };
        let is_cut = connection.is_cut(step_bytes);
        if is_cut && must_hold && connection.hold() {
            self.crowd.held.push_back(id);
        }
        let read = connection.complete_command(step_bytes, &mut self.dispatcher, &mut self.pool);
        if is_cut && let Some(wait_number) = connection.delay() {
            self.crowd.last_delayed = Some(Delayed {
                id,
                wait_number,
                step_bytes,
            });
        }
        read
    }

    fn must_hold(&mut self) -> bool {
        self.crowd.last_delayed = self.crowd.last_delayed.filter(|last| {
            let connection = self.connections.get_mut(last.id);
            connection.is_some_and(|one| one.is_delayed_since(last.wait_number, last.step_bytes))
        });
        self.crowd.last_delayed.is_some() && !self.dispatcher.memory.can_take_commands()
    }

    #[inline]
    pub(super) fn can_release_held(&mut self) -> bool {
        !self.crowd.held.is_empty() && !self.must_hold()
    }

    #[inline]
    pub(super) fn release_held(&mut self) {
        for _ in 0..RELEASES_PER_TURN {
            if !self.can_release_held() {
                break;
            }
            let id = self.crowd.held[0];
            if let Some(connection) = self.connections.get_mut(id) {
                connection.listed.as_held = false;
                let progress = self.receive_rest(id);
                self.follow(id, progress);
            }
            // Only now, so that it was the next in line while it was read.
            self.crowd.held.pop_front();
            self.crowd.has_released = true;
        }
    }

    /// The last resort if thousands of clients leave commands unfinished or replies unread, and nothing can be evicted for them.
    pub(super) fn thin_crowd(&mut self) {
        if !self.dispatcher.memory.is_crowded() {
            return;
        }
        let mut holders: Vec<_> = (self.connections.ids().into_iter())
            .filter_map(|id| {
                let connection = self.connections.get_mut(id)?;
                let is_spared = connection.client_state()?.is_no_evict;
                Some((is_spared, Reverse(connection.bytes_in_crowd()?), id))
            })
            .collect();
        holders.sort_unstable();
        let held_bytes = holders.iter().map(|(_, bytes, _)| bytes.0).sum();
        let mut lacking = self.dispatcher.memory.bytes_to_shed(held_bytes);
        for (_, Reverse(bytes), id) in holders {
            if lacking == 0 {
                break;
            }
            lacking = lacking.saturating_sub(bytes);
            self.shed_client(id, bytes);
        }
    }
}
