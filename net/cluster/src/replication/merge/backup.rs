//! The snapshots that merges wait for.
//!
//! A late copy that is only in memory is kept until its node has saved it, since the merge may leave keys behind.
//! One from a snapshot is kept until the primary has saved it, since its own file will be overwritten. If that fails, the file is kept.

use crate::Range;
use crate::replication::Replication;

/// The snapshot that a core's merges wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Backup {
    #[default]
    None,
    Wanted,
    Requested,
    /// Only the merges that leave keys behind wait for another attempt.
    Failed,
}

impl Backup {
    pub(super) fn is_under_way(self) -> bool {
        matches!(self, Self::Wanted | Self::Requested)
    }
}

impl Replication {
    /// The primary has accepted the late copy of a range.
    pub(super) fn back_up(&mut self, range: Range) {
        let copy = self.copies.get(range).expect("it is at home here");
        if !copy.is_restored && copy.backed_up_at != copy.point() {
            self.merges.backup = Backup::Wanted;
            // One snapshot has them all.
            self.copies
                .iter_mut()
                .for_each(|copy| copy.backed_up_at = copy.point());
        }
    }

    /// Whether a snapshot must be requested now. No late copy is given up before [`end_backup`](Self::end_backup).
    pub fn take_backup_request(&mut self) -> bool {
        let is_wanted = self.merges.backup == Backup::Wanted;
        if is_wanted {
            self.merges.backup = Backup::Requested;
        }
        is_wanted
    }

    /// Whether such a snapshot is wanted, under way or to be repeated.
    #[inline]
    pub fn awaits_backup(&self) -> bool {
        self.merges.backup != Backup::None && self.has_merges()
    }

    /// The snapshot has ended, or the node has none.
    pub fn end_backup(&mut self, has_failed: bool) {
        self.merges.backup = if has_failed {
            Backup::Failed
        } else {
            Backup::None
        };
    }

    /// Whether merges wait for [`note_snapshot_kept`](Self::note_snapshot_kept), since they leave keys behind.
    #[inline]
    pub fn awaits_kept_snapshot(&self) -> bool {
        self.merges.awaits_kept_snapshot
    }

    /// The node's present snapshot will not be overwritten, not even after a crash.
    pub fn note_snapshot_kept(&mut self) {
        self.merges.awaits_kept_snapshot = false;
    }
}
