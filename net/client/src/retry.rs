//! Decides what follows an attempt. Pure: these are the rules that keep commands from being executed twice.
//!
//! | attempt | read | idempotent write | write |
//! |---|---|---|---|
//! | never sent: no connection, or it ended before | retry | retry | retry |
//! | MOVED | redirect at once | redirect at once | redirect at once |
//! | TRYAGAIN, CLUSTERDOWN, BUSY for a command with one key: refused, not executed | retry | retry | retry |
//! | the same with several keys or none: a part may be executed | retry | retry | fails, may have been applied |
//! | sent, and the connection ended | retry | ask for its receipt: that has the reply, or cancels it for a retry | the same |
//! | the same, and no receipt tells | retry | retry, once it can't be executed any more | fails, may have been applied |
//! | the server does not know the outcome | retry | fails, may have been applied | the same |
//! | the call's time-out passed | fails | fails, may have been applied if it was sent | the same |
//! | any other error for a command with one key | fails | fails | fails |
//! | the same with several keys or none | fails | fails, may have been applied | the same |
//!
//! A write that is executed late would undo newer ones. So it is repeated only after the node has dropped the
//! connection, or has been replaced as the primary of the key. A write without a key is not repeated.
//!
//! There is a pause before a retry, and the number of retries is limited. If an idempotent write fails in the
//! end, it may have been applied if this is so for any of its attempts.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::backoff::backoff;
use crate::command::{Kind, Request};
use crate::connection::{Fence, Lost};
use crate::decode::Decoder;
use crate::error::{Error, ErrorKind, Result};
use crate::options::Options;
use crate::value::Value;
use crate::write_id::{Slots, WriteId};

/// How many redirections are followed at once. After that there is a pause, because the nodes disagree.
const REDIRECTIONS_MAX: u32 = 3;

/// The result of an attempt.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// The node has replied, possibly with an error.
    Answered(Value),
    /// No connection could be opened.
    Unreachable(Error),
    /// The connection has ended.
    Lost(Lost, Fence),
    /// It was not sent, since an earlier attempt may still be executed, or the receipts of its batch come first.
    AwaitsFence,
    /// The call's time-out passed.
    TimedOut {
        /// Whether the node may have received the command.
        was_sent: bool,
    },
}

/// What to do next.
#[derive(Debug)]
pub(crate) enum Decision {
    Done(Result<Value>),
    /// Send it to this node at once.
    Redirect(Arc<str>),
    /// Send it to the node that the map names, after a pause.
    Retry(Duration),
}

/// The state of a call's attempts.
#[derive(Debug)]
pub(crate) struct Attempts {
    kind: Kind,
    has_one_key: bool,
    is_script: bool,
    retries: u32,
    redirections: u32,
    /// An attempt was sent, and its outcome is unknown.
    is_doubtful: bool,
    /// The connections that were lost with this write in them, and the addresses of their nodes.
    lost: Vec<(Box<str>, Fence)>,
    has_slot: bool,
    /// The id of the last attempt at a write.
    write_id: Option<WriteId>,
    /// Set while the receipt of that attempt is asked for: why it has no reply, its node and its connection.
    unanswered: Option<(Error, Box<str>, Fence)>,
    /// The node that has cancelled an attempt at another one, if this write is not safe to repeat. It may be cut off from
    /// a primary that has executed that attempt, so the write is repeated nowhere else.
    cancelled_at: Option<Arc<str>>,
    /// Why the last attempt failed.
    last: Option<Error>,
}

impl Attempts {
    pub(crate) fn new(request: &Request) -> Self {
        Self {
            kind: request.kind,
            has_one_key: request.has_one_key,
            is_script: request.is_script(),
            retries: 0,
            redirections: 0,
            is_doubtful: false,
            lost: Vec::new(),
            has_slot: request.slot().is_some(),
            last: None,
            write_id: None,
            unanswered: None,
            cancelled_at: None,
        }
    }

    /// Whether there was no attempt yet.
    pub(crate) fn is_first(&self) -> bool {
        self.retries == 0
    }

    /// Whether an earlier attempt could be executed after one that is sent to this node now. Without the
    /// map of a cluster, another address does not mean another primary.
    pub(crate) fn must_wait_for(&self, address: &str, has_map: bool) -> bool {
        let mut open = self.lost.iter().filter(|(_, fence)| !fence.is_set());
        open.any(|(asked, _)| !has_map || **asked == *address)
    }

    /// The only node at which the next attempt may be made.
    pub(crate) fn only_node(&self) -> Option<Arc<str>> {
        self.cancelled_at.clone().filter(|_| !self.is_inquiring())
    }

    pub(crate) fn is_inquiring(&self) -> bool {
        self.unanswered.is_some()
    }

    /// What the next attempt sends, and a command before that. Without `slots` its server keeps no receipts.
    pub(crate) fn frames(
        &mut self,
        request: &Request,
        slots: Option<&Slots>,
    ) -> (Option<Bytes>, Bytes) {
        if let (Some(_), Some(id), Some(key)) = (&self.unanswered, &self.write_id, &request.key) {
            return (None, id.inquiry(key));
        }
        self.write_id = slots
            .filter(|_| request.can_have_receipt())
            .map(Slots::next_id);
        (
            self.write_id.as_ref().map(WriteId::announcement),
            request.frame.clone(),
        )
    }

    /// Decides what follows an attempt at the node at `asked`.
    pub(crate) fn decide(&mut self, outcome: Outcome, asked: &str, options: &Options) -> Decision {
        match self.unanswered.take() {
            None => self.follow_command(outcome, asked, options),
            Some(unanswered) => self.follow_inquiry(unanswered, outcome, asked, options),
        }
    }

    fn follow_inquiry(
        &mut self,
        unanswered: (Error, Box<str>, Fence),
        outcome: Outcome,
        asked: &str,
        options: &Options,
    ) -> Decision {
        let decision = match outcome {
            Outcome::Answered(Value::Bytes(reply)) => {
                let Ok(Some(reply)) =
                    Decoder::new(options.reply_bytes_max).decode(&mut BytesMut::from(reply))
                else {
                    return self.without_receipt(unanswered, options);
                };
                self.is_doubtful = !self.lost.is_empty();
                return self.follow_command(Outcome::Answered(reply), asked, options);
            }
            // It stays doubtful: a primary on the other side of a partition may have executed it.
            Outcome::Answered(Value::Integer(known_ms))
                if self
                    .write_id
                    .as_ref()
                    .is_some_and(|id| id.is_younger_than(known_ms)) =>
            {
                if self.kind == Kind::Write && *unanswered.1 != *asked {
                    self.cancelled_at.get_or_insert_with(|| asked.into());
                }
                return Decision::Redirect(asked.into());
            }
            // It may have been executed, and can be repeated.
            Outcome::Answered(Value::Null) => return Decision::Redirect(asked.into()),
            Outcome::Answered(Value::Error(error)) => match error.moved_to(asked) {
                Some(address) => self.redirect(address, asked, unanswered.0.clone(), options),
                None if error.is_temporary() && !error.is_outcome_unknown() => {
                    self.retry(unanswered.0.clone(), options)
                }
                None => return self.without_receipt(unanswered, options),
            },
            Outcome::Answered(_) => return self.without_receipt(unanswered, options),
            Outcome::Lost(..) => self.retry(unanswered.0.clone(), options),
            other => self.follow_command(other, asked, options),
        };
        self.unanswered = Some(unanswered);
        decision
    }

    /// A command was sent, and nothing tells whether it was executed.
    fn without_receipt(
        &mut self,
        (error, asked, fence): (Error, Box<str>, Fence),
        options: &Options,
    ) -> Decision {
        match self.kind {
            Kind::Read => {}
            Kind::IdempotentWrite if self.has_slot => {
                fence.request();
                self.lost.push((asked, fence));
            }
            // A write without a key may be on its way to other nodes.
            _ => return self.fail(error),
        }
        self.retry(error, options)
    }

    fn follow_command(&mut self, outcome: Outcome, asked: &str, options: &Options) -> Decision {
        match outcome {
            Outcome::Answered(Value::Error(error)) => {
                if let Some(address) = error.moved_to(asked) {
                    let error = Error::new(ErrorKind::Server(error));
                    return match self.cancelled_at {
                        Some(_) => self.fail(error),
                        None => self.redirect(address, asked, error, options),
                    };
                }
                let is_unknown = error.is_outcome_unknown();
                let is_from_script = self.is_script && !error.precedes_script();
                let is_final = match is_unknown {
                    true => self.kind != Kind::Read,
                    false => !error.is_temporary() || is_from_script,
                };
                let may_be_executed = is_unknown || is_from_script || !self.has_one_key;
                if may_be_executed {
                    self.doubt();
                }
                let error = Error::new(ErrorKind::Server(error));
                if is_final {
                    self.fail(error)
                } else if may_be_executed {
                    self.retry_if_harmless(error, options)
                } else {
                    self.retry(error, options)
                }
            }
            Outcome::Answered(value) => Decision::Done(Ok(value)),
            Outcome::Unreachable(error) => self.retry(error, options),
            Outcome::AwaitsFence => Decision::Retry(backoff(self.retries + 2, options)),
            Outcome::Lost(lost, fence) => {
                let error = Error::new(ErrorKind::Disconnected(lost.reason));
                if !lost.was_sent {
                    return self.retry(error, options);
                }
                self.doubt();
                if self.write_id.is_none() {
                    return self.without_receipt((error, asked.into(), fence), options);
                }
                self.unanswered = Some((error.clone(), asked.into(), fence));
                self.retry(error, options)
            }
            Outcome::TimedOut { was_sent } => {
                if was_sent {
                    self.doubt();
                    self.last = None;
                }
                Decision::Done(Err(self.end()))
            }
        }
    }

    fn doubt(&mut self) {
        self.is_doubtful = self.kind != Kind::Read;
    }

    fn redirect(
        &mut self,
        address: String,
        asked: &str,
        error: Error,
        options: &Options,
    ) -> Decision {
        self.redirections += 1;
        if address == asked || self.redirections > REDIRECTIONS_MAX {
            return self.retry(error, options);
        }
        match self.retry(error, options) {
            Decision::Retry(_) => Decision::Redirect(address.into()),
            other => other,
        }
    }

    /// After an attempt that may have been executed.
    fn retry_if_harmless(&mut self, error: Error, options: &Options) -> Decision {
        if self.kind == Kind::Write {
            self.fail(error)
        } else {
            self.retry(error, options)
        }
    }

    fn retry(&mut self, error: Error, options: &Options) -> Decision {
        if self.retries >= options.retries_max {
            return self.fail(error);
        }
        self.retries += 1;
        self.last = Some(error);
        Decision::Retry(backoff(self.retries, options))
    }

    /// The time-out has passed. Returns the last attempt's error, if there was no time for another one.
    pub(crate) fn end(&mut self) -> Error {
        let error = self.last.take().unwrap_or_else(Error::timed_out);
        error.doubtful_if(self.is_doubtful)
    }

    fn fail(&self, error: Error) -> Decision {
        Decision::Done(Err(error.doubtful_if(self.is_doubtful)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Attempts, Decision, Outcome, REDIRECTIONS_MAX};
    use crate::command::{Command, Kind};
    use crate::connection::{Fence, Lost};
    use crate::error::{ConnectError, Disconnect, Error, ErrorKind};
    use crate::options::Options;
    use crate::value::{ServerError, Value};
    use crate::write_id::Slots;

    fn error(text: &'static str) -> Outcome {
        Outcome::Answered(Value::Error(ServerError::new(Bytes::from_static(
            text.as_bytes(),
        ))))
    }

    fn lost(was_sent: bool) -> Outcome {
        let reason = Disconnect::Closed;
        Outcome::Lost(Lost { reason, was_sent }, Fence::default())
    }

    fn unreachable() -> Outcome {
        let reason = ConnectError::Backoff;
        Outcome::Unreachable(Error::new(ErrorKind::Unreachable {
            address: "a:1".into(),
            reason,
        }))
    }

    fn attempts(kind: Kind, keys_count: usize) -> Attempts {
        let named = Command::new(kind, "COMMAND");
        let command = (0..keys_count).fold(named, |command, _| command.key("k"));
        Attempts::new(&command.into_request())
    }

    /// `again`, `there`, `fails`, `doubtful`, or `ok`.
    fn decision(attempts: &mut Attempts, outcome: Outcome) -> &'static str {
        match attempts.decide(outcome, "a:1", &Options::default()) {
            Decision::Retry(_) => "retry",
            Decision::Redirect(_) => "there",
            Decision::Done(Ok(_)) => "ok",
            Decision::Done(Err(error)) if error.may_have_been_applied() => "doubtful",
            Decision::Done(Err(_)) => "fails",
        }
    }

    #[test]
    fn each_attempt_is_judged_by_what_may_have_happened() {
        let kinds = [Kind::Read, Kind::IdempotentWrite, Kind::Write];
        type Case = (fn() -> Outcome, [&'static str; 3]);
        let cases: [Case; 13] = [
            (|| Outcome::Answered(Value::Null), ["ok"; 3]),
            (unreachable, ["retry"; 3]),
            (|| lost(false), ["retry"; 3]),
            (|| lost(true), ["retry", "retry", "doubtful"]),
            (|| error("MOVED 1 b:1"), ["there"; 3]),
            (|| error("MOVED 1 a:1"), ["retry"; 3]),
            (|| error("TRYAGAIN x"), ["retry"; 3]),
            (|| error("CLUSTERDOWN x"), ["retry"; 3]),
            (|| error("BUSY x"), ["retry"; 3]),
            (
                || error("ERR outcome is unknown: x"),
                ["retry", "doubtful", "doubtful"],
            ),
            (|| error("WRONGTYPE x"), ["fails"; 3]),
            (
                || Outcome::TimedOut { was_sent: true },
                ["fails", "doubtful", "doubtful"],
            ),
            (|| Outcome::TimedOut { was_sent: false }, ["fails"; 3]),
        ];
        for (outcome, expected) in cases {
            for (kind, expected) in kinds.into_iter().zip(expected) {
                let found = decision(&mut attempts(kind, 1), outcome());
                assert_eq!(found, expected, "{kind:?} after {:?}", outcome());
            }
        }
    }

    #[test]
    fn what_is_refused_of_several_keys_or_none_may_be_executed_in_part() {
        for text in ["TRYAGAIN x", "CLUSTERDOWN x", "BUSY x"] {
            for keys_count in [0, 2] {
                let decided = |kind| decision(&mut attempts(kind, keys_count), error(text));
                assert_eq!(decided(Kind::Read), "retry");
                assert_eq!(decided(Kind::IdempotentWrite), "retry");
                assert_eq!(decided(Kind::Write), "doubtful");
            }
        }
        let decided = |kind| decision(&mut attempts(kind, 2), error("ERR x"));
        assert_eq!(decided(Kind::Read), "fails");
        assert_eq!(decided(Kind::IdempotentWrite), "doubtful");
        assert_eq!(decided(Kind::Write), "doubtful");
        let mut keyless = attempts(Kind::IdempotentWrite, 0);
        assert_eq!(decision(&mut keyless, lost(true)), "doubtful");
        let mut moved = attempts(Kind::Write, 2);
        assert_eq!(decision(&mut moved, error("MOVED 1 b:1")), "there");
    }

    #[test]
    fn a_script_is_not_repeated_after_its_own_error() {
        let script = Command::write("evalsha").arg("0").arg("1").key("k");
        let request = script.into_request();
        for (text, expected) in [
            ("BUSY taken", "doubtful"),
            ("TRYAGAIN later", "doubtful"),
            ("WRONGTYPE x", "doubtful"),
            ("NOSCRIPT x", "fails"),
            ("BUSY Redis is busy running a script.", "retry"),
            ("CLUSTERDOWN The cluster is down", "retry"),
            ("MOVED 1 b:1", "there"),
        ] {
            let found = decision(&mut Attempts::new(&request), error(text));
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn only_a_new_primary_spares_a_write_its_fence() {
        let mut attempts = attempts(Kind::IdempotentWrite, 1);
        assert_eq!(decision(&mut attempts, lost(true)), "retry");
        assert!(attempts.must_wait_for("a:1", true));
        assert!(!attempts.must_wait_for("b:1", true));
        assert!(attempts.must_wait_for("b:1", false));
    }

    #[test]
    fn a_write_that_another_node_has_cancelled_is_repeated_only_there() {
        for (cancelling, after_moved) in [("a:1", "there"), ("b:1", "doubtful")] {
            let request = Command::write("INCR").key("k").into_request();
            let (mut attempts, slots) = (Attempts::new(&request), Slots::default());
            attempts.frames(&request, Some(&slots));
            assert_eq!(decision(&mut attempts, lost(true)), "retry");
            let cancelled = Outcome::Answered(Value::Integer(1 << 40));
            attempts.decide(cancelled, cancelling, &Options::default());
            assert_eq!(
                attempts.only_node(),
                (cancelling != "a:1").then(|| cancelling.into())
            );
            assert_eq!(decision(&mut attempts, error("MOVED 1 c:1")), after_moved);
        }
    }

    #[test]
    fn retries_are_bounded_and_doubts_are_kept() {
        for (kind, last) in [
            (Kind::Read, "fails"),
            (Kind::IdempotentWrite, "doubtful"),
            (Kind::Write, "fails"),
        ] {
            let mut attempts = attempts(kind, 1);
            let first = if kind == Kind::Write {
                lost(false)
            } else {
                lost(true)
            };
            assert_eq!(decision(&mut attempts, first), "retry");
            for _ in 1..Options::default().retries_max {
                assert_eq!(decision(&mut attempts, unreachable()), "retry");
            }
            assert_eq!(decision(&mut attempts, unreachable()), last, "{kind:?}");
        }
    }

    #[test]
    fn when_time_is_up_the_last_reason_and_all_doubts_are_told() {
        let mut sent = attempts(Kind::IdempotentWrite, 1);
        assert_eq!(decision(&mut sent, lost(true)), "retry");
        assert_eq!(decision(&mut sent, error("BUSY x")), "retry");
        let error_of_sent = sent.end();
        assert!(matches!(error_of_sent.kind(), ErrorKind::Server(_)));
        assert!(error_of_sent.may_have_been_applied());
        for (was_sent, is_timeout) in [(false, false), (true, true)] {
            let mut refused = attempts(Kind::Write, 1);
            assert_eq!(decision(&mut refused, unreachable()), "retry");
            let outcome = Outcome::TimedOut { was_sent };
            match refused.decide(outcome, "a:1", &Options::default()) {
                Decision::Done(Err(error)) => {
                    assert_eq!(error.is_timeout(), is_timeout);
                    assert_eq!(error.may_have_been_applied(), was_sent);
                }
                other => panic!("{other:?}"),
            }
        }
        assert!(attempts(Kind::Read, 1).end().is_timeout());
    }

    #[test]
    fn nodes_that_send_a_call_to_and_fro_are_not_followed_at_once_for_ever() {
        let mut attempts = attempts(Kind::Write, 1);
        for _ in 0..REDIRECTIONS_MAX {
            assert_eq!(decision(&mut attempts, error("MOVED 1 b:1")), "there");
        }
        assert_eq!(decision(&mut attempts, error("MOVED 1 b:1")), "retry");
    }
}
