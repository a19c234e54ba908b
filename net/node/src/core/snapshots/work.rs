//! A core's work on snapshots in one turn.

use fulmar_shard::ShardMask;

use super::loading::Reader;
use super::saving::{Writer, lead};
use crate::dispatch::Dispatcher;
use crate::locks::lock;
use crate::shards::contenders::Contender;
use crate::shards::token::Tokens;

/// When a core must look at its snapshot again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Pace {
    /// When another core wakes it.
    #[default]
    Idle,
    /// In a millisecond: it waits for the disk or for other cores.
    Soon,
    /// In the next turn.
    Now,
}

#[derive(Default)]
pub(crate) struct SnapshotWork {
    reader: Option<Reader>,
    writer: Option<Writer>,
    pub(crate) pace: Pace,
}

impl SnapshotWork {
    /// Takes a step. True if the other cores are to be woken.
    pub(crate) fn turn(&mut self, dispatcher: &Dispatcher<'_>) -> bool {
        let snapshots = &dispatcher.process().snapshots;
        let load = snapshots
            .is_loading()
            .then(|| lock(&snapshots.state).load.clone());
        if let Some(load) = load.flatten() {
            self.reader.take_if(|reader| !reader.is_of(&load));
            let reader = (self.reader).get_or_insert_with(|| Reader::new(load, dispatcher));
            self.pace = reader.turn(dispatcher);
            return false;
        }
        self.reader = None;
        self.writer = self.writer.take().or_else(|| Writer::join(dispatcher));
        let pace = self.writer.as_mut().and_then(|one| one.turn(dispatcher));
        self.writer.take_if(|_| pace.is_none());
        let wakes_all = dispatcher.core() == 0 && lead(dispatcher);
        self.pace = match pace {
            _ if wakes_all => Pace::Now,
            Some(pace) => pace,
            None if snapshots.is_active() => Pace::Soon,
            None => Pace::Idle,
        };
        wakes_all
    }
}

/// The tokens of all shards, if they are free and no long command is half done.
pub(super) fn take_all<'n>(dispatcher: &Dispatcher<'n>) -> Option<Tokens<'n>> {
    if dispatcher.contenders.is_waiting(Contender::Snapshot) {
        return None;
    }
    let mut tokens = dispatcher.tokens();
    let all = ShardMask::first(tokens.shards_count());
    dispatcher
        .take_all(&all, Contender::Snapshot, &mut tokens)
        .ok()?;
    all.iter()
        .for_each(|shard| dispatcher.settle_intents(shard, &mut tokens));
    if all.iter().any(|shard| tokens.shard(shard).has_locks()) {
        dispatcher.contenders.park(Contender::Snapshot, &all, true);
        return None;
    }
    Some(tokens)
}
