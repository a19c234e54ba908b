//! Random changes to a few long values or collections, with eviction and expiry on any node.

use std::collections::HashSet;
use std::hash::BuildHasher;

use fulmar_cluster::Range;
use hashbrown::DefaultHashBuilder;

use super::random::Random;
use super::world::{TAGS, World};

/// Lengths of new values: one that has no stamp, one that is sent as one entry, and some for different lanes.
const LENGTHS: [usize; 5] = [100, 20_000, 100_000, 400_000, 1_200_000];

/// The state of the generator.
#[derive(Default)]
pub(crate) struct Editor {
    /// Each key has one of the four types instead of a string.
    pub(crate) has_collections: bool,
    hasher: DefaultHashBuilder,
    /// Every value that a key had after some command.
    states: HashSet<u64>,
}

fn keys() -> impl Iterator<Item = Vec<u8>> {
    let of_tag = |tag| (0..2).map(move |number| format!("{{{tag}}}e{number}").into_bytes());
    TAGS[..2].iter().flat_map(of_tag)
}

fn filled(random: &mut Random, length: usize) -> Vec<u8> {
    let mut bytes = random.next().to_le_bytes().repeat(length / 8 + 1);
    bytes.truncate(length);
    bytes
}

impl Editor {
    pub(crate) fn run_one(&mut self, world: &mut World, random: &mut Random) {
        let number = random.below(4);
        let key = &keys().nth(number).expect("there are four");
        let index = random.below(world.nodes.len());
        if random.one_in(60) {
            return world.evict(index, key);
        }
        if !world.nodes[index].is_primary(Range::of(key)) {
            return;
        }
        match self.has_collections {
            true => super::collections::change(world, random, index, (key, number)),
            false => Self::change_string(world, random, index, key),
        }
        let state = world.value(index, key);
        self.states.insert(self.hasher.hash_one((key, state)));
    }

    fn change_string(world: &mut World, random: &mut Random, index: usize, key: &[u8]) {
        let length = world.value(index, key).map_or(0, |value| value.len());
        let mut place = |scale: usize| {
            random
                .below(length * scale + 1_000)
                .to_string()
                .into_bytes()
        };
        let (byte, bit, other_bit) = (&place(1), &place(8), &place(8));
        let part_bytes = if random.one_in(12) { 200_000 } else { 100 };
        let part_bytes = 1 + random.below(part_bytes);
        let part = &filled(random, part_bytes);
        let value;
        let args: &[&[u8]] = match random.below(if length < 4_096 { 4 } else { 40 }) {
            0 | 1 => {
                let length = LENGTHS[random.below(LENGTHS.len())];
                value = filled(random, length);
                &[b"SET", key, &value]
            }
            2 => &[b"DEL", key],
            3..12 => &[b"APPEND", key, part],
            12..18 => &[b"SETRANGE", key, byte, part],
            18..24 => &[
                b"BITFIELD",
                key,
                b"INCRBY",
                b"u32",
                bit,
                b"7",
                b"INCRBY",
                b"i13",
                other_bit,
                b"1",
            ],
            24 => &[b"PEXPIRE", key, b"60"],
            25 => &[b"PEXPIRE", key, b"3600000"],
            26 | 27 => &[b"PERSIST", key],
            _ => &[b"SETBIT", key, bit, b"1"],
        };
        world.run(index, args);
    }

    /// Asserts that no node has a value that no command has left: a torn one, or one that lacks an earlier change.
    pub(crate) fn assert_all_whole(&self, world: &World) {
        for (index, node) in world.nodes.iter().enumerate() {
            for key in keys() {
                let state = world.value(index, &key);
                let is_known =
                    state.is_none() || self.states.contains(&self.hasher.hash_one((&key, state)));
                assert!(is_known, "{} of {}", key.escape_ascii(), node.id);
            }
        }
    }

    /// Changes each key once more, which must bring it back to the nodes that have evicted it.
    pub(crate) fn touch_all(&self, world: &mut World) {
        for (number, key) in keys().enumerate() {
            let primary = world.index_of(world.newest.copies(Range::of(&key)).primary);
            match self.has_collections {
                true => {
                    super::collections::add(world, primary, (&key, number), &[b"last".to_vec()]);
                }
                false => _ = world.run(primary, &[b"APPEND", &key, b"last"]),
            }
        }
    }
}
