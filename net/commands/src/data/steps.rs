//! Work on a command's own long lists, in steps between which it may pause.

use std::cmp::Ordering;

use fulmar_shard::Keyspace;

use crate::call::Replied;

/// Memory goes back to the system in steps of this size.
const FREED_BYTES: usize = 2 << 20;

/// Comparing or moving this many items is one unit of work.
const ITEMS_PER_WORK: usize = 4;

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

    /// A stable merge sort.
    fn sort<T: Copy>(&mut self, items: &mut Vec<T>, order: impl Fn(&T, &T) -> Ordering) -> Replied {
        let (mut width, mut merged) = (self.step_work().saturating_mul(ITEMS_PER_WORK), Vec::new());
        for run in items.chunks_mut(width) {
            run.sort_by(&order);
            self.pause()?;
        }
        while width < items.len() {
            merged.clear();
            merged.reserve_exact(items.len());
            for pair in items.chunks(2 * width) {
                let (mut left, mut right) = pair.split_at(width.min(pair.len()));
                if left
                    .last()
                    .zip(right.first())
                    .is_none_or(|(last, next)| order(last, next).is_le())
                {
                    self.for_each(pair.chunks(16 * ITEMS_PER_WORK), |some| {
                        merged.extend_from_slice(some);
                    })?;
                    self.pause()?;
                    continue;
                }
                self.for_each(0..pair.len(), |_| {
                    let is_right = right.first().is_some_and(|next| {
                        left.first().is_none_or(|other| order(next, other).is_lt())
                    });
                    merged.extend(
                        if is_right {
                            right.split_off_first()
                        } else {
                            left.split_off_first()
                        }
                        .copied(),
                    );
                })?;
            }
            std::mem::swap(items, &mut merged);
            width *= 2;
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

/// One of [`Texts`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TextId {
    start: usize,
    end: usize,
}

impl Texts {
    #[inline]
    pub(super) fn push(&mut self, text: &[u8]) -> TextId {
        let start = self.0.len();
        self.0.extend_from_slice(text);
        TextId {
            start,
            end: self.0.len(),
        }
    }

    #[inline]
    pub(super) fn compare(&self, one: TextId, other: TextId) -> Ordering {
        fulmar_engine::short::compare(self.get(one), self.get(other))
    }

    pub(super) fn get(&self, id: TextId) -> &[u8] {
        &self.0[id.start..id.end]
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
    fn sorting_in_steps_is_stable() {
        for len in 0..200 {
            let mut items: Vec<_> = (0..len).map(|index| (index * 7_919 % 13, index)).collect();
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
