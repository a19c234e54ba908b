//! A client's settings for client-side caching.

use std::collections::BTreeSet;

/// The keys for which a client gets invalidation messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    #[default]
    Off,
    /// All keys that the client reads.
    Reads,
    /// Only those that it reads after CLIENT CACHING YES.
    OptIn,
    /// All but those that it reads after CLIENT CACHING NO.
    OptOut,
    /// All keys with its prefixes, whether it has read them or not.
    Broadcast,
}

/// A client's settings for invalidation messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tracking {
    pub mode: TrackingMode,
    /// NOLOOP: not for its own writes.
    pub is_no_loop: bool,
    /// CLIENT CACHING was given for the next command.
    pub is_choice_given: bool,
    /// The client that gets the messages instead; 0: none.
    pub redirect: u64,
    /// That client has disconnected.
    pub is_redirect_broken: bool,
    /// The prefixes for BCAST. An empty one matches all keys.
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// The memory of all their copies.
    pub prefixes_bytes: usize,
}

impl Tracking {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.mode != TrackingMode::Off
    }

    /// Whether the keys that the next command reads are tracked.
    pub(crate) fn is_next_kept(&self) -> bool {
        match self.mode {
            TrackingMode::Off => false,
            TrackingMode::Reads | TrackingMode::Broadcast => true,
            TrackingMode::OptIn => self.is_choice_given,
            TrackingMode::OptOut => !self.is_choice_given,
        }
    }

    /// Whether they are tracked one by one, and not by their prefixes.
    pub(crate) fn is_next_noted(&self) -> bool {
        self.is_next_kept() && self.mode != TrackingMode::Broadcast
    }

    /// The id of the client that gets the messages; -1: none does.
    pub(crate) fn target(&self) -> i64 {
        if self.is_on() {
            self.redirect.cast_signed()
        } else {
            -1
        }
    }
}
