//! Long values that a follower needs whole, because an effect did not fit what it has.
//!
//! That happens after the follower has evicted a value, or let it expire. While it asks for the value, the range's
//! position waits, so WAIT confirms no write that the follower lacks. A follower that loses a value again and again has
//! no room for it. It asks less and less often, and meanwhile the key counts as evicted.

use std::collections::BTreeMap;

use crate::replication::limits::{
    MISSING_KEYS_MAX, MISSING_RETRY_MS, MISSING_RETRY_MS_MAX, STALL_MS,
};
use crate::replication::{Control, ControlSink};
use crate::{Range, Term, Time};

/// The keys of one primary's core that are missing, or were lately.
#[derive(Default)]
pub(super) struct MissingKeys(BTreeMap<Box<[u8]>, Missing>);

struct Missing {
    range: Range,
    term: Term,
    state: State,
    /// When it entered that state.
    since: Time,
    /// The least time from an arrival to the next request.
    wait_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Wanted,
    Asked,
    Arrived,
    /// It arrived at `since`, and is missing again.
    Postponed,
}

impl Missing {
    fn is_awaited(&self) -> bool {
        matches!(self.state, State::Wanted | State::Asked)
    }

    fn advance(&mut self, now: Time) {
        let passed_ms = now.ms_since(self.since);
        match self.state {
            State::Asked if passed_ms >= STALL_MS => {}
            State::Postponed if passed_ms >= self.wait_ms => {
                self.wait_ms = (2 * self.wait_ms).min(MISSING_RETRY_MS_MAX);
            }
            _ => return,
        }
        (self.state, self.since) = (State::Wanted, now);
    }
}

impl MissingKeys {
    /// An effect did not fit `key`. True if its value is requested at once, and the range's position waits for it.
    pub(super) fn want(&mut self, range: Range, term: Term, key: &[u8], now: Time) -> bool {
        if let Some(missing) = self.0.get_mut(key) {
            if missing.state == State::Arrived {
                missing.state = State::Postponed;
            }
            missing.term = term;
            missing.advance(now);
            return missing.is_awaited();
        }
        if self.0.len() >= MISSING_KEYS_MAX {
            self.0.retain(|_, missing| missing.state != State::Arrived);
        }
        let has_room = self.0.len() < MISSING_KEYS_MAX;
        if has_room {
            let missing = Missing {
                range,
                term,
                state: State::Wanted,
                since: now,
                wait_ms: MISSING_RETRY_MS,
            };
            self.0.insert(key.into(), missing);
        }
        has_room
    }

    /// The key's whole value has arrived, or the fact that it has none.
    #[inline]
    pub(super) fn note_arrived(&mut self, key: &[u8], now: Time) {
        if let Some(missing) = self.0.get_mut(key) {
            (missing.state, missing.since) = (State::Arrived, now);
        }
    }

    /// Whether the position of `range` waits for a value.
    #[inline]
    pub(super) fn holds(&self, range: Range, term: Term) -> bool {
        let mut all = self.0.values();
        all.any(|missing| (missing.range, missing.term) == (range, term) && missing.is_awaited())
    }

    /// A new session sends the effects again that positions were waiting for.
    pub(super) fn begin_session(&mut self) {
        self.0.retain(|_, missing| !missing.is_awaited());
    }

    /// Makes requests due whose time has come. Forgets old keys, and those of ranges that are not followed any more.
    pub(super) fn advance(&mut self, is_followed: impl Fn(Range, Term) -> bool, now: Time) {
        self.0.retain(|_, missing| {
            missing.advance(now);
            let is_old = missing.state == State::Arrived
                && now.ms_since(missing.since) > MISSING_RETRY_MS_MAX;
            !is_old && is_followed(missing.range, missing.term)
        });
    }

    /// Sends the requests that are due.
    pub(super) fn ask(&mut self, sink: &mut dyn ControlSink) {
        for (key, missing) in &mut self.0 {
            if missing.state == State::Wanted {
                missing.state = State::Asked;
                let (range, term) = (missing.range, missing.term);
                sink.control(&Control::Missing { range, term, key });
            }
        }
    }
}
