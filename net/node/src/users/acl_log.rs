//! The log of refused commands and failed authentications, for ACL LOG.

use std::collections::VecDeque;

use fulmar_engine::Time;

const ENTRIES_MAX: usize = 128;
/// Equal refusals within this time share an entry.
const SAME_MS_MAX: u64 = 60_000;
/// The most bytes that are kept of a key or a name.
const TEXT_BYTES_MAX: usize = 256;

/// The kind of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The user may not execute the command.
    Command,
    /// The user may not use the key.
    Key,
    /// The user may not use the channel.
    Channel,
    /// Wrong name or password.
    Auth,
    /// Authentication by certificate failed.
    Certificate,
}

impl Reason {
    /// Redis's word for it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Auth => "auth",
            Self::Certificate => "tls-cert",
        }
    }
}

/// Where a user was refused something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusedIn {
    /// A command outside of a transaction or script.
    TopLevel,
    /// A transaction.
    Transaction,
    /// A script.
    Script,
}

impl RefusedIn {
    /// Redis's word for it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Transaction => "multi",
            Self::Script => "lua",
        }
    }
}

/// A refusal; equal ones share an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// Why.
    pub reason: Reason,
    /// Where.
    pub place: RefusedIn,
    /// The command, key or channel.
    pub object: Box<[u8]>,
    /// The user.
    pub user: Box<[u8]>,
    /// The client's line in CLIENT LIST.
    pub client: String,
}

impl Refusal {
    /// Whether it counts as the same refusal, whichever the client.
    fn is_same(&self, other: &Self) -> bool {
        self.reason == other.reason
            && self.place == other.place
            && self.object == other.object
            && self.user == other.user
    }
}

/// The entries of ACL LOG.
#[derive(Debug, Default)]
pub(crate) struct AclLog {
    /// Each with its count and the time of the first refusal; the newest first.
    entries: VecDeque<(Refusal, u64, Time)>,
}

impl AclLog {
    /// Adds a refusal.
    pub(crate) fn add(&mut self, mut refusal: Refusal, now: Time) {
        for text in [&mut refusal.object, &mut refusal.user] {
            if text.len() > TEXT_BYTES_MAX {
                *text = text[..TEXT_BYTES_MAX].into();
            }
        }
        let is_same = |(one, _, since): &(Refusal, u64, Time)| {
            one.is_same(&refusal) && now.0.saturating_sub(since.0) <= SAME_MS_MAX
        };
        let place = self.entries.iter().position(is_same);
        let before = place.and_then(|place| self.entries.remove(place));
        let (count, since) = before.map_or((0, now), |(_, count, since)| (count, since));
        self.entries.push_front((refusal, count + 1, since));
        self.entries.truncate(ENTRIES_MAX);
    }

    /// The refusals, each with its count and the time of the first one; the newest first.
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = &(Refusal, u64, Time)> {
        self.entries.iter()
    }

    /// Deletes all entries.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use fulmar_engine::Time;

    use super::{AclLog, ENTRIES_MAX, Reason, Refusal, RefusedIn, SAME_MS_MAX};

    fn refusal(object: &str) -> Refusal {
        Refusal {
            reason: Reason::Key,
            place: RefusedIn::TopLevel,
            object: object.as_bytes().into(),
            user: b"u"[..].into(),
            client: String::new(),
        }
    }

    #[test]
    fn equal_refusals_are_counted_together_for_a_while() {
        let mut log = AclLog::default();
        log.add(refusal("a"), Time(0));
        log.add(refusal("b"), Time(1));
        log.add(refusal("a"), Time(SAME_MS_MAX));
        log.add(refusal("a"), Time(SAME_MS_MAX + 1));
        let told: Vec<_> = log
            .entries()
            .map(|(one, count, _)| (&*one.object, *count))
            .collect();
        assert_eq!(told, [(&b"a"[..], 1), (b"a", 2), (b"b", 1)]);
    }

    #[test]
    fn it_is_bounded() {
        let mut log = AclLog::default();
        for number in 0..1_000 {
            log.add(refusal(&format!("{number}{}", "x".repeat(1_000))), Time(0));
        }
        assert_eq!(log.entries().len(), ENTRIES_MAX);
        assert!(log.entries().all(|(one, ..)| one.object.len() == 256));
        assert!(
            log.entries()
                .next()
                .is_some_and(|(one, ..)| one.object.starts_with(b"999x"))
        );
    }
}
