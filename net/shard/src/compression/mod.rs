//! When a shard compresses, and with what. The engine does the work, and the shard's core gives it the time.
//!
//! ```text
//! a share's strings in one shard --> Samples --> Lesson, on another thread --> Plan --> Learner --> all shards
//! ```

mod learner;
mod plan;
mod pressure;
mod samples;
mod schedule;
#[cfg(test)]
mod tests;
mod writes;

use std::sync::Arc;

use fulmar_cluster::FormatLevel;
use fulmar_engine::{Cache, Codebook, Compressed, Effort, Guide, Key, ShareId, Shares, Time};

use self::learner::Outlook;
pub use self::learner::{Learner, Lesson};
use self::plan::Plan;
use self::pressure::{Pressure, Report};
pub(crate) use self::writes::WriteCheck;
use crate::survey::Survey;
use crate::{HotKey, Now, Shard, Writes};

/// After so many new bytes the shard is watched for this long, since more are likely to follow.
const BURST_BYTES: u64 = 64 << 10;
const WATCH_MS: u64 = 500;
/// A shard counts as full for so long after an eviction.
const EVICTING_MS: u64 = 60_000;
/// With more than this in its queue, a shard is behind.
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// How much of its core's time compression asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// None before the next tick.
    #[default]
    None,
    /// None now, but perhaps in a moment.
    Watch,
    /// Compressed strings could be shorter.
    Polish,
    /// There are plain strings, or samples to draw.
    Normal,
    /// A full sync waits for the room.
    Sync,
    /// Writes or a lowered limit wait for it.
    Urgent,
}

/// A shard's part.
pub(crate) struct Compression {
    pub(crate) learner: Arc<Learner>,
    /// Those for which the plan was learnt.
    shares: Arc<Shares>,
    outlook: Outlook,
    reviewed_at: Option<Time>,
    /// The samples that it is drawing.
    lesson: Option<Lesson>,
    /// These stay plain.
    hot_keys: Vec<HotKey>,
    /// The engine's count at the last burst.
    written_bytes: u64,
    /// The same count as far as writes have paid for it.
    paid_bytes: u64,
    watched_until: Time,
    /// A write has reviewed it, and its core has yet to look.
    has_news: bool,
    /// The engine's count of victims, and until when that counts as rising. These stand still while a lesson is awaited.
    victims_count: u64,
    evicts_until: Time,
    /// The last large write, and until when room is kept for another.
    expected: Option<(ShareId, usize)>,
    expected_until: Time,
}

impl Compression {
    #[inline]
    fn has_burst(&self, cache: &Cache) -> bool {
        cache.compressible_bytes_ever() >= self.written_bytes + BURST_BYTES
    }

    fn is_tight(&self) -> bool {
        self.outlook.highest_pressure() >= Pressure::Evicting
    }

    fn keeps_plain(&self, key: &[u8]) -> bool {
        self.hot_keys.iter().any(|hot| *hot.key == *key) || self.learner.is_exempt(key)
    }
}

struct ShardGuide<'a> {
    compression: &'a Compression,
    plan: &'a Plan,
    survey: &'a mut Survey,
}

impl Guide for ShardGuide<'_> {
    fn codebook(&self, share: ShareId, key: &[u8]) -> Option<&Codebook> {
        self.plan
            .codebook(share, key)
            .filter(|_| !self.compression.keeps_plain(key))
    }

    fn note_resized(&mut self, key: &Key<'_>, bytes: usize) {
        self.survey.note_resized(key, bytes);
    }
}

impl Shard {
    /// Lets it compress when its node's memory gets short.
    pub fn learn_with(&mut self, learner: Arc<Learner>) {
        self.compression = Some(Box::new(Compression {
            learner,
            shares: Arc::clone(self.cache.shares()),
            outlook: Outlook::default(),
            reviewed_at: None,
            lesson: None,
            hot_keys: Vec::new(),
            written_bytes: 0,
            paid_bytes: 0,
            watched_until: Time(0),
            has_news: false,
            expected: None,
            expected_until: Time(0),
            victims_count: self.cache.victims_count(),
            evicts_until: Time(0),
        }));
    }

    /// Whether much was written since [`compression_demand`](Self::compression_demand) was asked.
    #[inline]
    pub fn has_new_strings(&self) -> bool {
        self.compression
            .as_ref()
            .is_some_and(|own| own.has_news || own.has_burst(&self.cache))
    }

    /// Reports to the learner, and takes its newest plan.
    pub fn compression_demand(&mut self, now: Now) -> Demand {
        self.review_compression(now.time);
        self.compression
            .iter_mut()
            .for_each(|own| own.has_news = false);
        let Some(own) = &self.compression else {
            return Demand::None;
        };
        let (outlook, pass) = (&own.outlook, self.cache.pass_effort());
        let has_plain = own.lesson.is_some() || has_plain_strings(&self.cache);
        let is_awaited = outlook.highest_pressure() == Pressure::Refusing
            || own.lesson.is_some() && outlook.awaited.is_some()
            || own.is_tight()
                && self
                    .budget
                    .as_ref()
                    .is_some_and(|budget| budget.is_deferring());
        match () {
            () if has_plain && is_awaited => Demand::Urgent,
            () if (has_plain || pass.is_some()) && self.holds_back_syncs(now) => Demand::Sync,
            () if has_plain => Demand::Normal,
            () if pass.is_some() => Demand::Polish,
            () if outlook.awaited.is_some()
                || outlook.plan.is_some() && now.time < own.watched_until =>
            {
                Demand::Watch
            }
            () => Demand::None,
        }
    }

    /// Whether full syncs would evict what compression is about to make room for.
    pub fn holds_back_syncs(&self, now: Now) -> bool {
        self.is_syncing(now)
            && self.compression.as_ref().is_some_and(|own| {
                own.is_tight()
                    && (own.outlook.awaited.is_some()
                        || self.cache.queued_bytes() > QUEUED_BYTES_MAX
                        || self.cache.pass_effort().is_some())
            })
    }

    pub(crate) fn is_syncing(&self, now: Now) -> bool {
        self.replication()
            .is_some_and(|one| one.is_being_filled(now.cluster_time()))
    }

    /// The most effort with which it keeps up.
    pub fn affordable_effort(&self) -> Effort {
        let is_tight = self.compression.as_ref().is_some_and(|own| own.is_tight());
        match self.cache.queued_bytes() > QUEUED_BYTES_MAX
            || is_tight && self.cache.pass_effort() == Some(Effort::Fast)
        {
            true => Effort::Fast,
            false => Effort::Thorough,
        }
    }

    /// Takes a step, and more while `has_time`. Returns samples that are complete, for another thread to learn from.
    pub fn compress(
        &mut self,
        effort: Effort,
        now: Now,
        has_time: &mut dyn FnMut() -> bool,
    ) -> Option<Lesson> {
        if self.compression.as_ref()?.lesson.is_some() {
            return self.draw_samples(now, has_time);
        }
        self.compress_while(effort, &mut |_| has_time());
        None
    }

    /// The same without compressing.
    pub fn draw_samples(&mut self, now: Now, has_time: &mut dyn FnMut() -> bool) -> Option<Lesson> {
        let mut lesson = self.compression.as_mut()?.lesson.take()?;
        while lesson.draw(self, now.time) {
            if !has_time() {
                self.compression.as_mut()?.lesson = Some(lesson);
                return None;
            }
        }
        lesson.if_promising(&self.cache)
    }

    /// Takes a step, and more while there are any and it `goes_on`.
    fn compress_while(
        &mut self,
        effort: Effort,
        goes_on: &mut dyn FnMut(&Cache) -> bool,
    ) -> Option<()> {
        let _reserve = self.budget.clone().and_then(|budget| {
            // Pages that it has freed would otherwise wait for a tick, while other shards evict.
            budget.note_if_unused(&self.cache);
            budget.collect_unused(self);
            budget
                .is_full()
                .then(|| budget.claim(Writes::Freeing(0), self))
        });
        let compression = self.compression.as_deref()?;
        let mut guide = ShardGuide {
            compression,
            plan: compression.outlook.plan.as_ref()?,
            survey: &mut self.survey,
        };
        loop {
            self.cache.compress_step(effort, &mut guide);
            let has_more = self.cache.queued_bytes() > 0
                || self
                    .cache
                    .pass_effort()
                    .is_some_and(|least| least <= effort);
            if !has_more || !goes_on(&self.cache) {
                return Some(());
            }
        }
    }

    fn review_compression(&mut self, now: Time) {
        if self
            .replica
            .as_mut()
            .is_some_and(|replica| replica.replication.take_flush())
            || self.compression.as_ref().is_some_and(|own| {
                !Arc::ptr_eq(&own.shares, self.cache.shares())
                    && !own.shares.divides_like(self.cache.shares())
            })
        {
            self.forget_dictionaries();
        }
        let (has_new_strings, index) = (
            self.compression
                .as_ref()
                .is_some_and(|own| own.has_burst(&self.cache)),
            self.index(),
        );
        // An older release could neither hold as much, nor read the snapshot.
        let is_allowed = self
            .replication()
            .is_none_or(|one| one.format_level() >= FormatLevel::COMPRESSION);
        let Some(own) = self
            .compression
            .as_mut()
            .filter(|own| has_new_strings || own.reviewed_at != Some(now))
        else {
            return;
        };
        if has_new_strings {
            (own.written_bytes, own.watched_until) =
                (self.cache.compressible_bytes_ever(), Time(now.0 + WATCH_MS));
        }
        own.expected.take_if(|_| now > own.expected_until);
        let mut report = Report::of(&self.cache);
        report.expected = own.expected;
        let (outlook, lesson) = own.learner.review(index, &report, is_allowed, now);
        if outlook.plan.as_ref().map(Arc::as_ptr) != own.outlook.plan.as_ref().map(Arc::as_ptr) {
            match outlook.plan {
                Some(_) => self.cache.begin_compressing(),
                None => self.cache.end_compressing(),
            }
        }
        let victims_count = self.cache.victims_count();
        if outlook.awaited.is_none()
            && std::mem::replace(&mut own.victims_count, victims_count) != victims_count
        {
            own.evicts_until = Time(now.0 + EVICTING_MS);
        }
        let (checks_writes, unchecked_bytes) = (outlook.checks_writes, outlook.unchecked_bytes);
        self.cache.set_dictionary_bytes(outlook.shared_bytes);
        own.lesson = own.lesson.take().or(lesson);
        (own.outlook, own.reviewed_at) = (outlook, Some(now));
        self.check_writes(checks_writes, unchecked_bytes.max(BURST_BYTES));
    }

    /// Gives a string that was just stored the compressed form that it had elsewhere, unless its key is to stay plain.
    pub(crate) fn adopt_compressed(&mut self, key: &Key<'_>, string: &Compressed<'_>, now: Now) {
        if (self.compression.as_ref()).is_some_and(|own| own.keeps_plain(key.bytes())) {
            return;
        }
        self.cache.adopt_compressed(key, string);
        if let Some(item) = self.cache.peek(key, now.time) {
            self.survey.note_resized(key, self.cache.bytes_of(&item));
        }
    }

    /// Reading a plain string is cheaper.
    pub(crate) fn keep_hot_keys_plain(&mut self) {
        if let Some(own) = &mut self.compression {
            own.hot_keys = self.hot_keys.hot().collect();
            for hot in &own.hot_keys {
                self.cache
                    .decompress(&self.cache.key(&hot.key).in_database(hot.database));
            }
        }
    }

    /// Dictionaries and samples have pieces of values, so they must not outlive a flush or a change of the shares.
    pub(crate) fn forget_dictionaries(&mut self) {
        if let Some(own) = self.compression.take() {
            own.learner.forget();
            self.cache.end_compressing();
            self.cache.set_dictionary_bytes(0);
            self.learn_with(own.learner);
        }
    }
}

fn has_plain_strings(cache: &Cache) -> bool {
    cache.queued_bytes() > 0 || cache.pass_effort() == Some(Effort::Fast)
}
