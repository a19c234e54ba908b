//! What an item has beside its key and its value, when it leaves an engine for a replica or a snapshot, and when it enters one.
//!
//! A new property of items is a field here and a bit in `attributes.rs`.

use fulmar_cluster::replication::{ItemHead, Stamp};
use fulmar_engine::{Attributes, Cache, Expiry, Item, Key, Time};

use super::Assembler;
use super::attributes::{self, Encoded};

#[derive(Default)]
pub(crate) struct ItemRecord {
    pub(crate) deadline: Option<Time>,
    pub(crate) attributes: Option<Box<Attributes>>,
}

impl ItemRecord {
    #[inline]
    pub(crate) fn of(item: &Item<'_>) -> Self {
        Self {
            deadline: item.deadline(),
            attributes: item.has_attributes().then(|| Box::new(item.attributes())),
        }
    }

    /// `None` if the attributes are invalid, or of a later version.
    #[inline]
    pub(crate) fn decode(
        deadline: Option<Time>,
        attributes: Encoded<'_>,
        now: Time,
    ) -> Option<Self> {
        let attributes = match attributes.present {
            0 => None,
            _ => Some(Box::new(attributes.decode(now)?)),
        };
        Some(Self {
            deadline,
            attributes,
        })
    }

    /// No bytes if there are no attributes.
    #[inline]
    pub(crate) fn encode_attributes(&self, now: Time) -> Vec<u8> {
        self.attributes
            .as_ref()
            .map_or_else(Vec::new, |all| attributes::encode(all, now))
    }

    pub(crate) fn is_expired(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// What replication needs to know of a string.
    #[inline]
    pub(crate) fn head(&self, value_bytes: usize, stamp: Option<Stamp>, now: Time) -> ItemHead {
        let ttl_ms = self
            .deadline
            .map(|deadline| deadline.0.saturating_sub(now.0).max(1));
        ItemHead {
            value_bytes,
            elements_count: 0,
            ttl_ms,
            stamp,
        }
    }

    /// Gives a key a string; false if there is no room. The caller emits the change.
    #[inline]
    pub(crate) fn store_string(
        &self,
        key: &Key<'_>,
        parts: &[&[u8]],
        cache: &mut Cache,
        now: Time,
    ) -> bool {
        let first = parts.first().copied().unwrap_or_default();
        match &self.attributes {
            _ if parts.len() > 1 => Assembler::of_parts(parts, key, cache)
                .is_some_and(|value| self.store(key, value, cache, now)),
            None => cache.set(key, first, self.expiry(), now).is_ok(),
            Some(attributes) => cache
                .set_with(key, first, self.expiry(), **attributes, now)
                .is_ok(),
        }
    }

    /// The same for a value that has come in pieces.
    pub(crate) fn store(
        &self,
        key: &Key<'_>,
        value: Assembler,
        cache: &mut Cache,
        now: Time,
    ) -> bool {
        let attributes = self.attributes.as_deref().unwrap_or(&Attributes::NONE);
        match value {
            Assembler::String(chain) => cache
                .set_chain_with(key, chain, self.expiry(), *attributes, now)
                .is_ok(),
            Assembler::Collection(draft, _) => {
                draft.is_some_and(|draft| cache.set_draft(key, draft, self.expiry(), now).is_ok())
            }
        }
    }

    pub(crate) fn parts(&self) -> (Expiry, Attributes) {
        (
            self.expiry(),
            self.attributes
                .as_deref()
                .copied()
                .unwrap_or(Attributes::NONE),
        )
    }

    fn expiry(&self) -> Expiry {
        self.deadline.map_or(Expiry::Never, Expiry::At)
    }
}
