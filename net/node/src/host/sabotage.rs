//! Bugs that were mended, and that the simulator puts back to show that it finds them.

/// A bug that releases or their predecessors had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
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
}

/// The bug that a node has on purpose. Without the feature `sabotage` it has none, and asking costs nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sabotage(#[cfg(feature = "sabotage")] pub Option<Bug>);

impl Sabotage {
    #[inline]
    pub(crate) fn has(self, _bug: Bug) -> bool {
        #[cfg(feature = "sabotage")]
        return self.0 == Some(_bug);
        #[cfg(not(feature = "sabotage"))]
        false
    }
}
