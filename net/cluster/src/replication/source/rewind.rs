//! Rewinding: a copy that has writes from after the fork asks the primary for the values of these keys.
//!
//! One pass over this core's log finds the keys of all copies that wait for it. They are requested in groups,
//! the next one when the last was answered. Then the copies continue from their forks.

use super::Source;
use crate::NodeId;
use crate::replication::copies::Copies;
use crate::replication::copy::State;
use crate::replication::key_set::KeySet;
use crate::replication::limits::{ASKED_BYTES_MAX, FETCH_KEYS_MAX, REWIND_SCAN_MAX};
use crate::replication::{Control, ControlSink, Log, LogEntry, LogKind, LogOffset};

/// A pass over the log.
pub(super) struct Pass {
    cursor: LogOffset,
    end: LogOffset,
}

impl Source {
    /// Whether there is more of the log to read.
    pub(in crate::replication) fn is_rewinding(&self) -> bool {
        self.is_open && self.is_fetch_answered && (self.pass.is_some() || self.needs_pass)
    }

    /// Requests the next group of keys. Returns how many of them this node wrote as their primary.
    pub(super) fn continue_rewinding(
        &mut self,
        own: NodeId,
        copies: &mut Copies,
        log: &Log,
        keys: &mut KeySet,
        sink: &mut dyn ControlSink,
    ) -> u64 {
        if !self.is_rewinding() {
            return 0;
        }
        self.begin_pass(copies, log);
        let Some(mut pass) = self.pass.take() else {
            return 0;
        };
        keys.clear();
        let (mut asked, mut asked_bytes, mut divergent) = (0, 0, 0);
        pass.cursor = pass.cursor.max(log.oldest());
        for _ in 0..REWIND_SCAN_MAX {
            if asked == FETCH_KEYS_MAX || asked_bytes >= ASKED_BYTES_MAX || pass.cursor >= pass.end
            {
                break;
            }
            let Some((entry, next)) = log.at(pass.cursor) else {
                pass.cursor = pass.end;
                break;
            };
            if self.is_beyond_fork(copies, pass.cursor, &entry) {
                let copy = copies.get_mut(entry.range).expect("it was found");
                match entry.kind {
                    // The log doesn't tell which keys the flush removed, so the copy has to be filled again.
                    LogKind::Flushed(_) => copies.begin_emptying(entry.range),
                    // The keys that it removed have entries of their own.
                    LogKind::Swept(_) => {}
                    LogKind::Changed(key) | LogKind::Deleted(key) | LogKind::Edited(key, ..) => {
                        if keys.insert(log, pass.cursor, entry.range, key) {
                            let (range, term) = (entry.range, copy.term);
                            sink.control(&Control::Fetch { range, term, key });
                            asked += 1;
                            asked_bytes += key.len();
                            let last = copy.history.last();
                            let is_own = last.is_some_and(|fork| fork.primary_term.primary == own);
                            divergent += u64::from(is_own);
                        }
                    }
                }
            }
            pass.cursor = next;
        }
        if asked > 0 {
            sink.control(&Control::FetchEnd);
            self.is_fetch_answered = false;
            self.pass = Some(pass);
        } else if pass.cursor < pass.end {
            self.pass = Some(pass);
        } else {
            self.end_pass(copies);
        }
        divergent
    }

    fn begin_pass(&mut self, copies: &mut Copies, log: &Log) {
        if self.pass.is_some() || !std::mem::take(&mut self.needs_pass) {
            return;
        }
        let from = self.from;
        for copy in copies.iter_mut().filter(|copy| copy.source() == Some(from)) {
            if let State::Rewinding { is_listed, .. } = &mut copy.state {
                (*is_listed, copy.rewound_at) = (true, log.head());
            }
        }
        self.pass = Some(Pass {
            cursor: log.oldest(),
            end: log.head(),
        });
    }

    fn is_beyond_fork(&self, copies: &Copies, at: LogOffset, entry: &LogEntry<'_>) -> bool {
        let copy = copies.get(entry.range);
        let Some(copy) = copy.filter(|copy| copy.source() == Some(self.from)) else {
            return false;
        };
        match copy.state {
            State::Rewinding {
                from, is_listed, ..
            } => is_listed && at >= copy.log_start && entry.seq > from,
            _ => false,
        }
    }

    /// All keys were requested and have arrived.
    fn end_pass(&mut self, copies: &mut Copies) {
        let own = self.from;
        let mut given_up = Vec::new();
        for copy in copies.iter_mut().filter(|copy| copy.source() == Some(own)) {
            if copy.waits_for_pass() {
                self.needs_pass = true;
            } else if matches!(copy.state, State::Rewinding { .. }) {
                if copy.end_rewind() {
                    self.answers.insert(copy.range);
                } else {
                    given_up.push(copy.range);
                }
            }
        }
        for range in given_up {
            copies.begin_emptying(range);
        }
    }
}
