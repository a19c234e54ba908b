//! WATCH for a plain client, whose keys may be on any nodes.
//!
//! ```text
//! WATCH   reads the versions of other nodes' keys
//! EXEC    1. node by node, in the order of their ids: check the versions, and reserve the watched and written ranges
//!         2. at all of them: release these, and execute the node's part; if a check has failed, only release.
//!            A node that has all watched keys goes first
//!         3. end the writes of watched keys; a WATCH before that fails, since its client may have seen only some parts
//! ```
//! That is two-phase locking, and the order prevents deadlocks. If one node has all keys, it does all steps at once.
//! A node that has lost its reservations, by a stall or a failover, executes its part only if its watched keys still have their values.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range as Places;

use fulmar_cluster::Time;
use fulmar_cluster::{FormatLevel, NodeId, Range, RangeSet};
use fulmar_commands::table::{CommandId, Keys};
use fulmar_commands::{CHECKED_MARK, Transaction, WRITTEN_MARK, WatchedKey};
use fulmar_protocol::resp::{Token, next_token, next_value};

use crate::cluster::view::{Owner, View};
use crate::forward::forwards::FORWARD_MS_MAX;
use crate::forward::gather::Gather;
use crate::forward::patience::LAST_CHANCE_MS;
use crate::request::Context;
use crate::wire::pending::Pending;

/// If the checks take longer, they are made again, which also renews the reservations.
const CHECKS_MS_MAX: u64 = 500;

const LATE_CHECK: &[u8] = b"-TRYAGAIN a node did not check the watched keys in time\r\n";

/// What follows when a gather has its reply.
pub(crate) enum Sequel {
    /// That has the versions of the watched keys with these places.
    Versions(Places<usize>),
    /// That is of one node's check.
    Checking(Box<Checks>),
    /// That is of the transaction.
    Executing(Guards),
    /// This is the client's reply.
    Reply(Vec<u8>),
}

/// The first step of a transaction on several nodes.
pub(crate) struct Checks {
    guards: Guards,
    queue: Gather,
    /// The nodes that were asked in this round, and when it began.
    asked_count: usize,
    since: Time,
}

impl Checks {
    /// What follows when all checks so far have passed.
    fn next(mut self: Box<Self>, context: &Context<'_, '_>) -> (Gather, Option<Sequel>) {
        if self.asked_count == self.guards.by_node.len() {
            if context.now().ms_since(self.since) <= CHECKS_MS_MAX {
                self.queue
                    .set_deadline(context.waits_since().plus_ms(FORWARD_MS_MAX));
                return (self.queue, Some(Sequel::Executing(self.guards)));
            }
            (self.asked_count, self.since) = (0, context.now());
        }
        let mut gather = context.new_gather(true);
        gather.set_deadline(self.queue.deadline());
        for (key, version) in self
            .guards
            .by_node
            .values()
            .nth(self.asked_count)
            .into_iter()
            .flatten()
        {
            self.guards
                .add(CommandId::CLUSTER_RESERVE, key, version, &mut gather);
        }
        self.asked_count += 1;
        (gather, Some(Sequel::Checking(self)))
    }
}

impl Sequel {
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Checking(checks) => checks.queue.heap_bytes(),
            Self::Reply(reply) => reply.capacity(),
            Self::Executing(_) | Self::Versions(_) => 0,
        }
    }

    /// Takes the reply of a gather. Returns the next with its sequel, or else the client's reply.
    pub(super) fn follow(
        self,
        reply: Vec<u8>,
        transaction: &mut Transaction,
        context: &Context<'_, '_>,
    ) -> Result<(Gather, Option<Self>), Vec<u8>> {
        match self {
            Self::Reply(reply) => Err(reply),
            Self::Versions(places) => Err(take_versions(&reply, places, transaction).to_vec()),
            Self::Checking(checks) => Ok(match failure_in(&reply) {
                None => checks.next(context),
                Some(failure) => {
                    // Whatever has become of a check, the transaction was not executed.
                    let failure = if failure.starts_with(b"-ERR outcome is unknown") {
                        LATE_CHECK
                    } else {
                        failure
                    };
                    let guards = &checks.guards;
                    guards.release(
                        guards.keys(),
                        failure.to_vec(),
                        checks.queue.deadline(),
                        context,
                    )
                }
            }),
            // A node that has refused its part, as for lack of memory, still has its reservations.
            Self::Executing(guards) if failure_in(&reply).is_some() => {
                Ok(guards.release(guards.keys(), reply, context.now(), context))
            }
            Self::Executing(guards) if !guards.written.is_empty() => Ok(guards.release(
                guards.written.iter().map(Box::as_ref),
                reply,
                context.now(),
                context,
            )),
            Self::Executing(_) => Err(reply),
        }
    }
}

/// The replies to a queue's commands; `None` if it was not executed.
fn replies_in(mut reply: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    matches!(next_token(&mut reply)?, Token::Array(_))
        .then(|| std::iter::from_fn(move || next_value(&mut reply)))
}

/// Why a queue or one of its commands was not executed.
fn failure_in(reply: &[u8]) -> Option<&[u8]> {
    replies_in(reply).map_or(Some(reply), |mut all| all.find(|one| one.starts_with(b"-")))
}

/// Returns the reply to WATCH.
fn take_versions<'r>(
    reply: &'r [u8],
    places: Places<usize>,
    transaction: &mut Transaction,
) -> &'r [u8] {
    for (place, mut one) in places.zip(replies_in(reply).into_iter().flatten()) {
        if let Some(Token::Bulk(version)) = next_token(&mut one) {
            transaction.set_version(place, version);
        }
    }
    failure_in(reply).unwrap_or(b"+OK\r\n")
}

impl Context<'_, '_> {
    pub(super) fn new_gather(&self, is_queue: bool) -> Gather {
        Gather::new(is_queue, self.waits_since())
    }

    /// Reads the versions of keys.
    pub(super) fn gather_versions(&self, keys: &[&[u8]]) -> Gather {
        let mut gather = self.new_gather(true);
        for key in keys {
            gather.add(
                CommandId::CLUSTER_KEYVERSION.spec(),
                Pending::of(&[b"CLUSTER", b"KEYVERSION", key]),
            );
        }
        gather
    }
}

/// The keys of a transaction that must be checked or reserved, by their nodes.
pub(crate) struct Guards {
    owner: String,
    by_node: BTreeMap<NodeId, Vec<WatchedKey>>,
    /// The watched keys that it writes.
    written: BTreeSet<Box<[u8]>>,
    is_on_one_node: bool,
    /// All nodes understand marks behind versions.
    has_marks: bool,
}

impl Guards {
    pub(super) fn new(
        mut guarded: Vec<WatchedKey>,
        transaction: &Transaction,
        view: &View,
        random: u64,
    ) -> Self {
        let node_of = |key: &[u8]| match view.owner(Range::of(key)) {
            Owner::Node(node) => node,
            Owner::Own => view.own(),
        };
        let (mut ranges, first) = (
            RangeSet::EMPTY,
            guarded.first().map(|(key, _)| node_of(key)),
        );
        let mut unwritten = BTreeSet::from_iter(guarded.iter().map(|(key, _)| key.clone()));
        let (mut written, mut is_on_one_node) = (BTreeSet::new(), true);
        for (spec, args) in transaction.commands().filter(|(spec, _)| spec.is_on_data()) {
            is_on_one_node &= !matches!(spec.keys, Keys::All(_));
            for key in spec.keys_in(&args) {
                is_on_one_node &= Some(node_of(key)) == first;
                if spec.is_write() {
                    written.extend(unwritten.take(key));
                }
                if spec.is_write() && !ranges.contains(Range::of(key)) {
                    ranges.insert(Range::of(key));
                    guarded.push((key.into(), Box::default()));
                }
            }
        }
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for guard in guarded {
            by_node.entry(node_of(&guard.0)).or_default().push(guard);
        }
        Self {
            owner: (random >> 1).to_string(),
            is_on_one_node: is_on_one_node && by_node.len() == 1 || view.sole_owner().is_some(),
            has_marks: view.topology().format_level() >= FormatLevel::CHECKED_COMMITS,
            by_node,
            written,
        }
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.by_node.values().flatten().map(|(key, _)| &**key)
    }

    /// Begins the queue that is executed.
    pub(super) fn begin(&self, gather: &mut Gather) {
        let (watched, unwatched): (Vec<_>, Vec<_>) =
            (self.by_node.values().flatten()).partition(|(_, version)| !version.is_empty());
        let watches = |keys: &&Vec<WatchedKey>| keys.iter().any(|(_, version)| !version.is_empty());
        let can_decide_alone = self.by_node.values().filter(watches).count() == 1;
        if can_decide_alone && !self.is_on_one_node {
            gather.deciding_count = watched.len();
        }
        for (key, version) in watched.into_iter().chain(unwatched) {
            let version = match () {
                () if self.is_on_one_node || !self.has_marks || version.is_empty() => {
                    version.to_vec()
                }
                () if self.written.contains(key) => [version, WRITTEN_MARK].concat(),
                () => [version, CHECKED_MARK].concat(),
            };
            self.add(CommandId::CLUSTER_RELEASE, key, &version, gather);
        }
        gather.hide_replies();
        gather.is_for_one_node = self.is_on_one_node;
    }

    /// The first gather and its sequel, for a queue that begins so.
    pub(super) fn around(
        self,
        queue: Gather,
        context: &Context<'_, '_>,
    ) -> (Gather, Option<Sequel>) {
        match self.is_on_one_node {
            true => (queue, None),
            false => Box::new(Checks {
                guards: self,
                queue,
                asked_count: 0,
                since: context.now(),
            })
            .next(context),
        }
    }

    /// Ends the reservations of `keys`, and then gives the client this reply.
    fn release<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        reply: Vec<u8>,
        deadline: Time,
        context: &Context<'_, '_>,
    ) -> (Gather, Option<Sequel>) {
        let mut gather = context.new_gather(true);
        gather.ignores_failures = true;
        gather.set_deadline(deadline.max(context.now().plus_ms(LAST_CHANCE_MS)));
        for key in keys {
            self.add(CommandId::CLUSTER_RELEASE, key, b"", &mut gather);
        }
        (gather, Some(Sequel::Reply(reply)))
    }

    fn add(&self, id: CommandId, key: &[u8], version: &[u8], gather: &mut Gather) {
        let name: &[u8] = if id == CommandId::CLUSTER_RESERVE {
            b"RESERVE"
        } else {
            b"RELEASE"
        };
        gather.add(
            id.spec(),
            Pending::of(&[b"CLUSTER", name, key, self.owner.as_bytes(), version]),
        );
    }
}
