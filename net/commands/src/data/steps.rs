//! Work on a command's own long lists, in steps between which it may pause.

use std::cmp::Ordering;
use std::hint::select_unpredictable;

use fulmar_engine::Intent;
use fulmar_shard::Keyspace;

use crate::call::Replied;

/// Memory goes back to the system in steps of this size.
const FREED_BYTES: usize = 2 << 20;

/// Comparing or moving this many items is one unit of work.
const ITEMS_PER_WORK: usize = 4;

/// A loop with random accesses starts to load the memory for so many items ahead.
pub(super) const AHEAD_COUNT: usize = 8;

pub(super) trait Pause {
    /// The most work between two pauses.
    fn step_work(&self) -> usize {
        usize::MAX
    }

    fn pause(&mut self) -> Replied {
        Ok(())
    }

    fn for_each<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut visit: impl FnMut(T),
    ) -> Replied {
        let (count, mut items) = (self.step_work(), items.into_iter());
        while items.by_ref().take(count).map(&mut visit).count() == count {
            self.pause()?;
        }
        Ok(())
    }

    /// A stable merge sort. Long stretches that are in order save it passes.
    fn sort<T: Copy>(
        &mut self,
        items: &mut Vec<T>,
        order: impl Fn(&T, &T) -> Ordering + Copy,
    ) -> Replied {
        let width = self.step_work().saturating_mul(ITEMS_PER_WORK);
        // Where each run but the last ends.
        let (mut ends, mut merged, len) = (Vec::new(), Vec::new(), items.len());
        for start in (0..len).step_by(width) {
            items[start..start + width.min(len - start)].sort_by(order);
            if start > 0 && order(&items[start], &items[start - 1]).is_lt() {
                ends.push(start);
            }
            self.pause()?;
        }
        while !ends.is_empty() {
            merged.clear();
            merged.reserve_exact(len);
            let mut next_ends = ends.iter().copied();
            while merged.len() < len {
                let [middle, end] = [(); 2].map(|()| next_ends.next().unwrap_or(len));
                let mut runs = [&items[merged.len()..middle], &items[middle..end]];
                while merged.len() < end {
                    runs = merge_some(runs, width, &mut merged, order);
                    self.pause()?;
                }
            }
            ends = ends.into_iter().skip(1).step_by(2).collect();
            std::mem::swap(items, &mut merged);
        }
        self.free(merged)
    }

    fn free<T: Copy>(&mut self, mut items: Vec<T>) -> Replied {
        let count = FREED_BYTES / size_of::<T>();
        items.clear();
        while items.capacity() > count {
            items.shrink_to(items.capacity() - count);
            self.pause()?;
        }
        Ok(())
    }
}

/// Moves at most `count` items from two runs to `merged`, and returns the rest of the runs.
fn merge_some<'a, T: Copy>(
    [left, right]: [&'a [T]; 2],
    count: usize,
    merged: &mut Vec<T>,
    order: impl Fn(&T, &T) -> Ordering,
) -> [&'a [T]; 2] {
    if let [rest, []] | [[], rest] = [left, right] {
        let (some, rest) = rest.split_at(count.min(rest.len()));
        merged.extend_from_slice(some);
        return [rest, &[]];
    }
    let (mut left_count, mut right_count) = (0, 0);
    while left_count + right_count < count
        && let (Some(one), Some(other)) = (left.get(left_count), right.get(right_count))
    {
        let is_right = order(other, one).is_lt();
        merged.push(*select_unpredictable(is_right, other, one));
        left_count += usize::from(!is_right);
        right_count += usize::from(is_right);
    }
    [&left[left_count..], &right[right_count..]]
}

/// A number that orders texts by their first eight bytes. Sorting by it rarely has to look at the texts.
#[inline]
pub(super) fn key_of_text(text: &[u8]) -> u64 {
    match text.first_chunk() {
        Some(&first) => u64::from_be_bytes(first),
        None => text
            .iter()
            .rfold(0, |key, &byte| key >> 8 | u64::from(byte) << 56),
    }
}

impl Pause for Keyspace<'_> {
    fn step_work(&self) -> usize {
        self.step_work()
    }

    fn pause(&mut self) -> Replied {
        self.pause()
    }
}

/// For work that can't pause.
pub(super) struct AtOnce;

impl Pause for AtOnce {}

/// Many texts in one buffer, since freeing millions of them one by one would take long.
#[derive(Clone, Debug, Default)]
pub(super) struct Texts(pub(super) Vec<u8>);

/// One of [`Texts`]: its start, and its length in the low bits. It is small, since millions of them are sorted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TextId(usize);

const LENGTH_BITS: u32 = 24;
/// Stands for this length and all greater ones. Such a text has its real length before it.
const LONG: usize = (1 << LENGTH_BITS) - 1;

impl Texts {
    #[inline]
    pub(super) fn push(&mut self, text: &[u8]) -> TextId {
        if text.len() >= LONG {
            self.0.extend(text.len().to_le_bytes());
        }
        let start = self.0.len();
        self.0.extend_from_slice(text);
        TextId(start << LENGTH_BITS | text.len().min(LONG))
    }

    #[inline]
    pub(super) fn prefetch(&self, id: TextId) {
        Intent::Read.get(self.0.as_ptr().wrapping_add(id.0 >> LENGTH_BITS), 1);
    }

    #[inline(never)]
    pub(super) fn compare(&self, one: TextId, other: TextId) -> Ordering {
        fulmar_engine::short::compare(self.get(one), self.get(other))
    }

    pub(super) fn get(&self, id: TextId) -> &[u8] {
        let (before, rest) = self.0.split_at(id.0 >> LENGTH_BITS);
        match id.0 & LONG {
            LONG => &rest[..usize::from_le_bytes(*before.last_chunk().expect("it was pushed"))],
            len => &rest[..len],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Counting(usize);

    impl Pause for Counting {
        fn step_work(&self) -> usize {
            3
        }

        fn pause(&mut self) -> Replied {
            self.0 += 1;
            Ok(())
        }
    }

    #[test]
    fn keys_have_the_order_of_their_texts() {
        let texts = [
            "",
            "\0a",
            "a",
            "aaaaaaa",
            "aaaaaaaaz",
            "aaaaaaab",
            "ab",
            "b",
        ];
        assert!(
            texts
                .map(|text| key_of_text(text.as_bytes()))
                .is_sorted_by(|one, next| one < next)
        );
    }

    #[test]
    fn texts_of_any_length_come_back() {
        let (mut texts, bytes) = (Texts::default(), vec![7; LONG + 1]);
        let lengths = [0, LONG + 1, 1, LONG, LONG - 1, 0];
        let ids = lengths.map(|len| texts.push(&bytes[..len]));
        for (id, len) in ids.into_iter().zip(lengths) {
            assert!(texts.get(id) == &bytes[..len], "{len} bytes");
        }
    }

    #[test]
    fn sorting_in_steps_is_stable() {
        for (len, period) in (0..200).flat_map(|len| [13, 36, 50, 200].map(|period| (len, period)))
        {
            let mut items: Vec<_> = (0..len)
                .map(|index| (index * 1_801 % period, index))
                .collect();
            let (mut expected, mut pauses) = (items.clone(), Counting(0));
            expected.sort_unstable();
            pauses
                .sort(&mut items, |one, other| one.0.cmp(&other.0))
                .unwrap();
            assert_eq!(items, expected);
            assert!(pauses.0 >= len / 12);
        }
    }
}
