//! A client's settings for client-side caching.

use std::collections::BTreeSet;

/// A client's settings for invalidation messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tracking {
    /// It gets invalidation messages.
    pub is_on: bool,
    /// BCAST: for all keys with its prefixes, whether it has read them or not.
    pub is_broadcast: bool,
    /// OPTIN: only for keys that it reads after CLIENT CACHING YES.
    pub is_opt_in: bool,
    /// OPTOUT: not for keys that it reads after CLIENT CACHING NO.
    pub is_opt_out: bool,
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
}

impl Tracking {
    /// Whether the keys that the next command reads are tracked.
    pub(crate) fn is_next_kept(&self) -> bool {
        let is_refused = self.is_opt_in && !self.is_choice_given;
        self.is_on && !is_refused && !(self.is_opt_out && self.is_choice_given)
    }

    /// Whether they are tracked one by one, and not by their prefixes.
    pub(crate) fn is_next_noted(&self) -> bool {
        self.is_next_kept() && !self.is_broadcast
    }

    /// The id of the client that gets the messages; -1: none does.
    pub(crate) fn target(&self) -> i64 {
        if self.is_on {
            self.redirect.cast_signed()
        } else {
            -1
        }
    }
}
