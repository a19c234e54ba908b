//! The one list of who is told of a shard's changes.

use fulmar_engine::{Cache, Key, Time};

use crate::Change;

/// A part of a shard that follows its changes.
pub(crate) trait Consumer: Default {
    /// Whether it wants changes now. Call [`Consumers::refresh`] when that becomes true.
    fn is_active(&self) -> bool;

    /// Called after each change, while it is active.
    fn consume(&mut self, change: &Change<'_>, cache: &mut Cache, now: Time);

    /// Whether a small change of this key should come as [`Effect::Edited`](super::Effect), which takes time to encode.
    fn wants_edits(&self, _key: &Key<'_>, _cache: &Cache) -> bool {
        false
    }

    /// Whether the event `new` should precede a write that creates its key, which takes a lookup.
    fn wants_new_keys(&self) -> bool {
        false
    }
}

macro_rules! consumers {
    ($($name:ident: $kind:ty,)*) => {
        /// All consumers of a shard, in the order in which they are told.
        #[derive(Default)]
        pub(crate) struct Consumers {
            $(pub(crate) $name: $kind,)*
            /// Without active consumers, a write tests only this.
            pub(super) is_any_active: bool,
        }

        impl Consumers {
            pub(crate) fn refresh(&mut self) {
                self.is_any_active = self.ask_if_active();
            }

            fn ask_if_active(&self) -> bool {
                $(self.$name.is_active())||*
            }

            #[inline]
            pub(super) fn want_edits(&self, key: &Key<'_>, cache: &Cache) -> bool {
                self.is_any_active && ($(self.$name.wants_edits(key, cache))||*)
            }

            #[inline]
            pub(super) fn want_new_keys(&self) -> bool {
                self.is_any_active && ($(self.$name.wants_new_keys())||*)
            }

            #[cold]
            #[inline(never)]
            fn tell(&mut self, change: &Change<'_>, cache: &mut Cache, now: Time) {
                $(if self.$name.is_active() {
                    self.$name.consume(change, cache, now);
                })*
            }
        }
    };
}

consumers! {
    saver: Option<Box<crate::snapshot::Saver>>,
    copy_sources: crate::transfer::CopySources,
    locks: crate::locks::Locks,
    intents: crate::intents::Intents,
    flash: Option<std::sync::Arc<crate::Flash>>,
    write_check: crate::compression::WriteCheck,
    watches: crate::watch::Watches,
    waiters: crate::waiters::Waiters,
    listeners: super::listeners::Listeners,
}

impl Consumers {
    pub(crate) fn new() -> Self {
        let mut all = Self::default();
        all.refresh();
        all
    }

    /// Takes a function, so that the change is not even built if nobody wants it.
    #[inline(always)]
    pub(crate) fn emit<'a>(
        &mut self,
        change: impl FnOnce() -> Change<'a>,
        cache: &mut Cache,
        now: Time,
    ) {
        debug_assert!(
            self.is_any_active || !self.ask_if_active(),
            "a refresh is missing"
        );
        if self.is_any_active {
            self.tell(&change(), cache, now);
        }
    }
}
