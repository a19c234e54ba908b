//! A collection as readers see it, whatever its form.

use std::ops::Range;

use super::Text;
use super::tree::LastLeaf;
use super::tree::Tree;
use super::{CollectionType, Element, FieldDeadline, Packed};
use crate::limits::PACKED_ELEMENTS_MAX;
use crate::probe;

/// Up to this many elements are counted for a size; of more, a sample is taken.
const COUNTED_ELEMENTS_MAX: usize = 1_024;
const SAMPLES_COUNT: usize = 128;

/// A live collection. It is never empty, except in the middle of an edit.
///
/// An element's *rank* is its place, from 0. Large hashes and sets are in the order of a keyed hash.
#[derive(Clone, Copy)]
pub struct Collection<'a>(Form<'a>);

#[derive(Clone, Copy)]
enum Form<'a> {
    Packed(Packed<'a>),
    Tree(Tree<'a>),
}

/// The order in which ranks are visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Lowest first.
    Forward,
    /// Highest first.
    Backward,
}

impl<'a> From<Packed<'a>> for Collection<'a> {
    #[inline]
    fn from(packed: Packed<'a>) -> Self {
        Self(Form::Packed(packed))
    }
}

impl<'a> From<Tree<'a>> for Collection<'a> {
    #[inline]
    fn from(tree: Tree<'a>) -> Self {
        Self(Form::Tree(tree))
    }
}

impl<'a> Collection<'a> {
    /// Its type.
    #[inline]
    pub fn kind(&self) -> CollectionType {
        match self.0 {
            Form::Packed(packed) => packed.kind(),
            Form::Tree(tree) => tree.kind(),
        }
    }

    /// The number of its elements. O(1).
    #[inline]
    pub fn len(&self) -> usize {
        match self.0 {
            Form::Packed(packed) => packed.len(),
            Form::Tree(tree) => tree.len(),
        }
    }

    /// Whether it has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether it has the small form, of less than 4 KiB.
    #[inline]
    pub fn is_packed(&self) -> bool {
        matches!(self.0, Form::Packed(_))
    }

    pub(crate) fn packed(&self) -> Option<Packed<'a>> {
        match self.0 {
            Form::Packed(packed) => Some(packed),
            Form::Tree(_) => None,
        }
    }

    /// The element with this name, in anything but a list. O(log n).
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Element<'a>> {
        match self.0 {
            Form::Packed(packed) => packed.find(name).map(|found| found.element()),
            Form::Tree(tree) => tree.get(name),
        }
    }

    /// The same for many names. It is faster if they come in the order of a large hash or set.
    #[inline]
    pub fn getter(self) -> impl FnMut(&[u8]) -> Option<Element<'a>> {
        let mut last = LastLeaf::NONE;
        #[inline(always)]
        move |name| match self.0 {
            Form::Tree(tree) => tree.get_near(name, &mut last),
            Form::Packed(_) => self.get(name),
        }
    }

    /// The rank of that element. O(log n).
    pub fn rank_of(&self, name: &[u8]) -> Option<usize> {
        match self.0 {
            Form::Packed(packed) => packed
                .iter()
                .position(|found| crate::short::equal(found.name, name)),
            Form::Tree(tree) => tree.find(name).map(|place| tree.rank_of(place)),
        }
    }

    /// The element with a rank below [`len`](Self::len). O(log n).
    pub fn at(&self, rank: usize) -> Element<'a> {
        assert!(rank < self.len());
        match self.0 {
            Form::Packed(packed) => packed.at(packed.offset_of(rank)).element(),
            Form::Tree(tree) => tree.element_at(tree.place_of(rank)),
        }
    }

    /// Visits the elements with these ranks, which it must have, as long as `visit` says true.
    #[inline]
    pub fn visit(
        &self,
        ranks: Range<usize>,
        direction: Direction,
        mut visit: impl FnMut(Element<'a>) -> bool,
    ) {
        assert!(ranks.end <= self.len());
        let mut visit = inlined(
            #[inline(always)]
            |element| {
                probe::count(|work| work.elements += 1);
                visit(element)
            },
        );
        match (self.0, direction) {
            _ if ranks.is_empty() => {}
            (Form::Tree(tree), _) => tree.visit(ranks, direction, visit),
            (Form::Packed(packed), Direction::Forward) => {
                let mut start = packed.offset_of(ranks.start);
                for _ in ranks {
                    let found = packed.at(start);
                    if !visit(found.element()) {
                        break;
                    }
                    start = found.bytes.end;
                }
            }
            (Form::Packed(packed), Direction::Backward) => {
                let mut starts = [0; PACKED_ELEMENTS_MAX];
                for (start, found) in starts[..ranks.end].iter_mut().zip(packed.iter()) {
                    *start = found.bytes.start;
                }
                (starts[ranks].iter().rev()).all(|&start| visit(packed.at(start).element()));
            }
        }
    }

    /// Visits all elements.
    pub fn for_each(&self, mut visit: impl FnMut(Element<'a>)) {
        self.visit(0..self.len(), Direction::Forward, |element| {
            visit(element);
            true
        });
    }

    /// No field of a hash expires before this. O(1).
    #[inline]
    pub fn earliest(&self) -> FieldDeadline {
        match self.0 {
            Form::Packed(packed) => (packed.timed())
                .and_then(|all| all.map(|one| one.deadline).min())
                .unwrap_or(FieldDeadline::NEVER),
            Form::Tree(tree) => tree.earliest(),
        }
    }

    /// The ranks of a hash's fields that have expired by `now`, lowest first. Looks only where there may be some.
    #[inline]
    pub fn expired_ranks(&self, now: FieldDeadline) -> Vec<usize> {
        let mut ranks = Vec::new();
        match self.0 {
            Form::Tree(tree) => tree.collect_expired(now, &mut ranks),
            Form::Packed(packed) => {
                if let Some(all) = packed.timed() {
                    let expired = all.enumerate().filter(|(_, one)| one.deadline <= now);
                    ranks.extend(expired.map(|(rank, _)| rank));
                }
            }
        }
        ranks
    }

    /// Whether all of a hash's fields have expired by `now`. Looks no further than the first that has not.
    pub fn has_only_expired(&self, now: FieldDeadline) -> bool {
        let mut is_expired = true;
        self.visit(0..self.len(), Direction::Forward, |field| {
            is_expired = field.deadline <= now;
            is_expired
        });
        is_expired
    }

    /// The number of a sorted set's members with a lower score, or also with this one. O(log n).
    pub fn count_below(&self, score: f64, with_equal: bool) -> usize {
        match self.0 {
            Form::Tree(tree) => tree.rank_of(tree.seek_score(score, with_equal)),
            Form::Packed(_) => {
                self.count_while(|one| one.score() < score || with_equal && one.score() == score)
            }
        }
    }

    /// The number of a sorted set's first members for which `holds`, which must be false for all others. O(log² n).
    pub fn count_while(&self, holds: impl Fn(Element<'_>) -> bool) -> usize {
        match self.0 {
            Form::Tree(tree) => tree.rank_of(tree.seek(None, holds)),
            Form::Packed(packed) => (packed.iter())
                .take_while(|found| holds(found.element()))
                .count(),
        }
    }

    /// Visits elements from a cursor on, until soon after `visit` says false. Returns the next cursor, or `None` at the
    /// end. The first is 0, and all are below 2^52.
    ///
    /// An element that is there from the first call to the last is visited, however the collection changes in
    /// between. In a list the cursor is a rank, so that holds only if the caller corrects it. A packed collection of
    /// another type is visited whole.
    pub fn scan(&self, cursor: u64, visit: &mut dyn FnMut(Element<'a>) -> bool) -> Option<u64> {
        match (self.0, self.kind()) {
            (_, CollectionType::List | CollectionType::Stream) => {
                let mut rank = usize::try_from(cursor).ok()?.min(self.len());
                self.visit(rank..self.len(), Direction::Forward, |element| {
                    rank += 1;
                    visit(element)
                });
                (rank < self.len()).then_some(rank as u64)
            }
            (Form::Tree(tree), _) => tree.scan(cursor, visit),
            (Form::Packed(_), _) => {
                self.for_each(|element| _ = visit(element));
                None
            }
        }
    }

    /// The first element of a list for which `holds` is false, as it must be for all behind it, and its rank. It is found sooner if
    /// it comes early in `direction`. O(log² n).
    #[inline(always)]
    pub fn search(
        &self,
        direction: Direction,
        holds: impl Fn(Text<'_>) -> bool,
    ) -> (usize, Option<Text<'a>>) {
        debug_assert!(self.kind().is_list());
        match self.0 {
            Form::Tree(tree) => tree.search_list(direction, holds),
            Form::Packed(packed) => packed.search(holds),
        }
    }

    /// The bytes of the names and values with these ranks: counted for up to a thousand; of more, the short ones are estimated.
    pub fn bytes_of(&self, ranks: Range<usize>) -> usize {
        self.sampled_bytes_of(ranks, SAMPLES_COUNT)
    }

    /// The same with at most this many samples for an estimate.
    pub fn sampled_bytes_of(&self, ranks: Range<usize>, samples_max: usize) -> usize {
        assert!(ranks.end <= self.len());
        let (count, samples_count) = (ranks.len(), samples_max.clamp(1, SAMPLES_COUNT));
        match self.0 {
            _ if count == 0 => 0,
            Form::Packed(packed) => packed
                .iter()
                .take(ranks.end)
                .skip(ranks.start)
                .map(|one| one.name.len() + one.value.len())
                .sum(),
            Form::Tree(tree) if count <= COUNTED_ELEMENTS_MAX => tree.bytes_of(ranks),
            Form::Tree(_) => {
                let samples = ranks.clone().step_by(count / samples_count);
                let short = samples
                    .take(samples_count)
                    .filter_map(|rank| self.short_at(rank));
                short.map(|one| one.bytes_count()).sum::<usize>() * count / samples_count
                    + self.long_bytes_of(ranks)
            }
        }
    }

    /// The exact bytes of the *long* elements with these ranks, which are those that are stored outside of its nodes. O(log n).
    pub fn long_bytes_of(&self, ranks: Range<usize>) -> usize {
        assert!(ranks.end <= self.len());
        match self.0 {
            Form::Packed(_) => 0,
            Form::Tree(tree) => tree.long_bytes_of(ranks),
        }
    }

    /// The element with this rank, unless it is [long](Self::long_bytes_of).
    pub fn short_at(&self, rank: usize) -> Option<Element<'a>> {
        assert!(rank < self.len());
        match self.0 {
            Form::Packed(_) => Some(self.at(rank)),
            Form::Tree(tree) => tree.short_at(rank),
        }
    }
}

/// A closure can have an attribute only as an argument.
fn inlined<'a, F: FnMut(Element<'a>) -> bool>(visit: F) -> F {
    visit
}
