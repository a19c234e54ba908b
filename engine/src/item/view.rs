//! Items as readers see them: borrowed from the cache, copied nowhere.

use std::num::NonZeroU128;

use crate::attributes::Attributes;
use crate::collection::tree::Tree;
use crate::collection::{Collection, Packed};
use crate::compression::{Decoders, Envelope};
use crate::flash::{Availability, Location, Pin, Stub, Tier};
use crate::item::header::Meta;
use crate::item::layout::{Extensions, Layout};
use crate::item::value::Encoding;
use crate::item::{ItemValue, Stored};
use crate::key::KeyHasher;
use crate::slab::{Handle, Slab};
use crate::time::Time;

/// A live item.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    slab: &'a Slab,
    handle: Handle,
    meta: Meta,
    wheel_ms: u64,
    hasher: &'a KeyHasher,
    decoders: &'a Decoders,
    flash: &'a Option<Box<Tier>>,
}

impl<'a> Item<'a> {
    pub(crate) fn handle(&self) -> Handle {
        self.handle
    }

    #[inline]
    pub(crate) fn new(
        slab: &'a Slab,
        (handle, meta): (Handle, Meta),
        wheel_ms: u64,
        (hasher, decoders, flash): (&'a KeyHasher, &'a Decoders, &'a Option<Box<Tier>>),
    ) -> Self {
        Self {
            slab,
            handle,
            meta,
            wheel_ms,
            hasher,
            decoders,
            flash,
        }
    }

    #[inline]
    fn layout(&self) -> Layout {
        Layout::of(self.slab, self.handle, self.meta)
    }

    /// Its key.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        let layout = self.layout();
        self.slab.bytes(self.handle, layout.key_at, layout.key_len)
    }

    /// Its value, which means nothing if it is a collection.
    #[inline(always)]
    pub fn value(&self) -> ItemValue<'a> {
        let encoding = self.meta.has(Meta::ENCODED).then(|| match self.envelope() {
            Some(envelope) => Some(Encoding::Compressed(
                envelope,
                &self.decoders[envelope.slot],
            )),
            None => Some(Encoding::OnFlash(
                self.flash.as_deref().filter(|_| self.stub().is_some())?,
            )),
        });
        ItemValue::new(self.stored(), encoding.flatten())
    }

    /// Whether its value is a string.
    #[inline(always)]
    pub fn is_string(&self) -> bool {
        !self.meta.has(Meta::ENCODED) || self.envelope().is_some() || self.stub().is_some()
    }

    /// False if its string is on flash, and has to be fetched before it is read.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.stub()
            .zip(self.flash.as_ref())
            .is_none_or(|(stub, tier)| tier.availability(stub) == Some(Availability::Ready))
    }

    /// Where its string is, if that is on flash.
    #[inline]
    pub fn location(&self) -> Option<Location> {
        Some(self.flash.as_ref()?.location_of(self.stub()?))
    }

    /// Keeps that record from being overwritten, even without the item.
    pub fn pin_record(&self) -> Option<Vec<Pin>> {
        let stub = self.stub()?;
        self.flash
            .as_ref()?
            .log
            .regions
            .pin_record(stub.position, stub.record_bytes())
    }

    #[inline(always)]
    pub(crate) fn stub(&self) -> Option<Stub> {
        self.meta
            .has(Meta::ENCODED)
            .then(|| stub_at(self.slab, self.handle, self.meta))?
    }

    /// Its value, if that is a string.
    #[inline(always)]
    pub fn string(&self) -> Option<ItemValue<'a>> {
        self.is_string().then(|| self.value())
    }

    /// Its value, if that is a string in one piece and not compressed.
    #[inline(always)]
    pub fn plain_slice(&self) -> Option<&'a [u8]> {
        (!self.meta.has(Meta::ENCODED | Meta::CHAIN)).then(|| self.stored().inline)?
    }

    #[inline(always)]
    pub(crate) fn stored(&self) -> Stored<'a> {
        Stored::new(self.slab, self.handle, self.meta)
    }

    #[inline(always)]
    pub(crate) fn envelope(&self) -> Option<Envelope> {
        self.meta
            .has(Meta::ENCODED)
            .then(|| envelope_at(self.slab, self.handle, self.meta))?
    }

    /// Its value, if that is a collection.
    #[inline(always)]
    pub fn collection(&self) -> Option<Collection<'a>> {
        match self.meta.is_tree() {
            true => Some(Tree::new(self.slab, self.hasher, self.handle).into()),
            false => self.packed().map(Collection::from),
        }
    }

    #[inline(always)]
    pub(crate) fn packed(&self) -> Option<Packed<'a>> {
        let bytes = self
            .meta
            .has(Meta::ENCODED)
            .then(|| self.stored().inline)??;
        (!Envelope::is_tag(bytes[0]) && !Stub::is_tag(bytes[0])).then_some(Packed(bytes))
    }

    /// When it expires, if ever.
    #[inline]
    pub fn deadline(&self) -> Option<Time> {
        let read = || {
            Time(Extensions::deadline_ms(
                self.slab,
                self.handle,
                self.meta,
                self.wheel_ms,
            ))
        };
        (self.meta.has(Meta::TTL).then(read))
            .filter(|&at| !self.meta.is_hidden() || at != Time::NEVER)
    }

    /// Whether it has not ended by `now`. It may be hidden, or about to be.
    #[inline]
    pub(crate) fn is_kept(&self, now: Time) -> bool {
        let is_in_grace = |at: Time| now.0 - at.0 < self.attributes().grace_ms().into();
        self.deadline().is_none_or(|at| now < at || is_in_grace(at))
    }

    /// Whether its attributes may be other than [`Attributes::NONE`].
    #[inline]
    pub fn has_attributes(&self) -> bool {
        self.meta.has(Meta::ATTRIBUTES)
    }

    /// Its attributes.
    #[inline]
    pub fn attributes(&self) -> Attributes {
        Extensions::attributes(self.slab, self.handle, self.meta)
    }

    /// Its stamp, if `Cache::set_stamp` gave it one.
    pub fn stamp(&self) -> Option<NonZeroU128> {
        NonZeroU128::new(match self.meta.has(Meta::CHAIN) {
            true => Extensions::stamp(self.slab, self.handle, self.meta),
            false => self.packed()?.stamp(),
        })
    }
}

/// Not inlined, since plain strings would pay for the larger code.
#[inline(never)]
fn envelope_at(slab: &Slab, handle: Handle, meta: Meta) -> Option<Envelope> {
    Envelope::decode(Stored::new(slab, handle, meta).parts().next()?)
}

#[inline(never)]
fn stub_at(slab: &Slab, handle: Handle, meta: Meta) -> Option<Stub> {
    Stub::decode(Stored::new(slab, handle, meta).inline?)
}
