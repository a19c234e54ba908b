//! Bugs that the simulators plant, to show that their checkers find them. They exist only with the feature `sabotage`.

/// A planted bug. Most are ones that releases or their predecessors had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A quorum has one member too few, which breaks Paxos.
    SmallQuorum,
    /// A restarted process takes itself for the one before.
    IgnoresIncarnations,
    /// Followers accept entries of any primary and term.
    IgnoresTerms,
    /// A node without a quorum leaves commands unanswered.
    WaitsForQuorumForEver,
    /// The waits of a pipeline's commands add up.
    WaitsAddUp,
    /// A cluster client's write is forwarded, and can undo that client's retry.
    ForwardsClusterWrites,
    /// Commands that a broken link delivers late are executed.
    ExecutesLateCommands,
    /// A forwarded write is repeated at the new owner although the old one may still answer.
    RepeatsAtNewOwner,
    /// A write is sent again although its receipt was found.
    IgnoresReceipts,
    /// A write does not close the open cut first, so a transaction may be in two.
    WritesIntoOpenCut,
    /// A follower applies a transaction before its long values have arrived.
    ReleasesBeforeLongValues,
    /// A write that an owner without a quorum has refused is sent again, after later commands.
    RepeatsRefusedWrites,
    /// Commands on a direct link overtake those on the detour that it replaces.
    OvertakesDetour,
    /// Forwarded commands overtake those that wait at their owner.
    OvertakesDeferred,
    /// A write that was executed in part is reported as not executed.
    HidesPartialWrites,
    /// PUBLISH overtakes the forwarded writes of its pipeline.
    PublishOvertakes,
    /// EVALSHA in a forwarded transaction goes without its text.
    ForwardsDigestOnly,
    /// WATCH gets BUSY beside a long script, and the transaction behind it runs unguarded.
    RefusesWatch,
    /// CLIENT CACHING inside MULTI is ignored.
    IgnoresCachingInMulti,
    /// A long command stops the heartbeats.
    BusyNodeFallsSilent,
    /// Forwarded commands don't wait for a busy node.
    GivesUpOnBusyNode,
    /// A transaction removes what its refused read has not delivered.
    WritesAfterRefusedRead,
    /// A script that runs out of memory loses what it has removed.
    SkipsUndo,
    /// A reply evicts all that it can before it is refused.
    EvictsForLongReply,
    /// XREADGROUP, SMOVE and RENAME get OOM when memory is full.
    RefusesDrainWhenFull,
    /// A copied item counts as just used.
    ForgetsAges,
    /// A write does not wait for the nodes that have copies of its key.
    IgnoresLeaseHolders,
    /// A copy answers before its client's earlier commands are executed.
    CopyOvertakes,
    /// A read of a share with CONFIRM does not wait for the replicas.
    ShowsUnconfirmed,
    /// A minority confirms writes to such a share.
    ConfirmsInBranch,
    /// A primary that loses its range sends the replies that it holds.
    ConfirmsWhenDeposed,
    /// Such a share goes on empty while its copies are cut off.
    IgnoresMissingCopies,
    /// Approximate trimming keeps a hundred entries of any size.
    TrimsByCountOnly,
    /// A snapshot begins a large value with a long key again whenever its TTL changes.
    RewritesSlidingKeys,
    /// After a crash, the keys that may not be evicted count as too old.
    DropsProtectedKeys,
    /// The next snapshot replaces one that was not loaded.
    OverwritesRefusedSnapshot,
    /// A node with a damaged snapshot does not wait for those with good ones.
    ForgetsClusterStop,
    /// The only member reports its ranges as lost before it has loaded them.
    ReportsFalseLoss,
    /// A node does not say that its replicas don't fit.
    HidesLackOfRoom,
    /// One application's flood evicts another's keys.
    IgnoresMinimums,
    /// A value that a cut-off node has deleted or replaced comes back.
    ForgetsInvalidations,
    /// A range that went on empty stays so when a node returns with its keys.
    IgnoresLateCopies,
    /// A cut-off standby makes itself the primary.
    LeadsWithoutData,
    /// A command on several shards is not split and stands in no queue: it must find them all free at one moment.
    ReservesNoShards,
    /// The parts of a split command don't notice other commands on their keys.
    IgnoresIntents,
}

thread_local! {
    static PUT_BACK: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    /// Whether this build has the bugs.
    pub const ARE_COMPILED_IN: bool = cfg!(feature = "sabotage");

    /// Sets the bug that this thread's nodes have from now on.
    ///
    /// # Panics
    /// If this build has no bugs.
    pub fn put_back(bug: Option<Self>) {
        assert!(
            Self::ARE_COMPILED_IN || bug.is_none(),
            "planted bugs need the feature `sabotage`"
        );
        PUT_BACK.set(bug);
    }

    /// Whether it was put back. Without the feature `sabotage` this is a constant.
    #[inline]
    pub fn is_on(self) -> bool {
        Self::ARE_COMPILED_IN && PUT_BACK.get() == Some(self)
    }
}
