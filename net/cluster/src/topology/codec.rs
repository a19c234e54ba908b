//! A topology's bytes, as they are sent and persisted. Integers are little-endian.
//!
//! ```text
//! cluster u64 | epoch u64 | branch: count u64 (0: none), founder u64
//! | u8: format level - 1 in the high half; bit 3: the layout is `whole`; replicas wanted below that
//! | members count u16 | member*
//! | former holders count u8, id u64*, if 0x8000 is added to the members count
//! | run*, until they cover all ranges
//!
//! member: id u64 | incarnation u64 | cores u16 | weight u16 | zone length u8, bytes
//!         | memory in MiB u32, if 0x80 is added to that length
//! run:    ranges count u16 | term u64 | primary u16 | replicas count u8, u16* | learners count u8, u16*
//! ```
//! A run is a series of neighbouring ranges with the same copies and term. Its nodes are given by their
//! places in the list of members.

use bytes::{Buf, BufMut, TryGetError};
use thiserror::Error;

use super::Layout;
use super::{Branch, COPIES_MAX, Copies, CopyList, Inconsistent, MEMBERS_MAX, Member, Parts};
use super::{FormatLevel, Topology, ZONE_BYTES_MAX, Zone};
use crate::{ClusterId, Epoch, Incarnation, NodeId, RANGES_COUNT};

const HEADER_BYTES: usize = 8 + 8 + 16 + 1 + 2;
const WHOLE: u8 = 1 << 3;
const HAS_FORMER_HOLDERS: u16 = 0x8000;
const FORMER_HOLDERS_BYTES_MAX: usize = 1 + 8 * COPIES_MAX;
const MEMBER_BYTES_MAX: usize = 8 + 8 + 2 + 2 + 1 + ZONE_BYTES_MAX + 4;
const HAS_MEMORY: u8 = 0x80;
const RUN_BYTES_MAX: usize = 2 + 8 + 2 + 2 * (1 + 2 * COPIES_MAX);

/// Most bytes of an encoded topology.
pub const TOPOLOGY_BYTES_MAX: usize = HEADER_BYTES
    + MEMBERS_MAX * MEMBER_BYTES_MAX
    + FORMER_HOLDERS_BYTES_MAX
    + RANGES_COUNT as usize * RUN_BYTES_MAX;

/// Why bytes are not a topology. Nothing was changed; the sender is broken or hostile.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TopologyError {
    #[error("a topology ends early")]
    Truncated,
    #[error("a topology has a field out of range")]
    OutOfRange,
    #[error("a topology has format level {0}, which needs a newer release")]
    FormatLevel(u8),
    /// Its parts don't fit together.
    #[error("a topology contradicts itself: {0}")]
    Inconsistent(#[from] Inconsistent),
}

impl From<TryGetError> for TopologyError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

impl Topology {
    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.cluster.0);
        out.put_u64_le(self.epoch.0);
        let (count, founder) = self.branch.map_or((0, 0), |b| (b.count, b.founder.0));
        out.put_u64_le(count);
        out.put_u64_le(founder);
        let layout = if self.layout == Layout::Whole {
            WHOLE
        } else {
            0
        };
        out.put_u8((self.format_level.number() - 1) << 4 | layout | self.replicas_wanted);
        let members_count = u16::try_from(self.members.len()).expect("at most MEMBERS_MAX");
        let former = self.former_holders();
        out.put_u16_le(members_count | former.first().map_or(0, |_| HAS_FORMER_HOLDERS));
        for member in &self.members {
            encode_member(member, out);
        }
        if !former.is_empty() {
            out.put_u8(u8::try_from(former.len()).expect("at most COPIES_MAX"));
            former.iter().for_each(|node| out.put_u64_le(node.0));
        }
        for run in self.table.chunk_by(|one, next| one == next) {
            self.encode_run(run, out);
        }
    }

    fn encode_run(&self, run: &[Copies], out: &mut Vec<u8>) {
        let copies = &run[0];
        let position = |node| {
            let rank = self.rank(node).expect("a copy's node is a member");
            u16::try_from(rank).expect("at most MEMBERS_MAX")
        };
        out.put_u16_le(u16::try_from(run.len()).expect("at most RANGES_COUNT"));
        out.put_u64_le(copies.term.0);
        out.put_u16_le(position(copies.primary));
        for list in [&copies.replicas, &copies.learners] {
            out.put_u8(u8::try_from(list.len()).expect("at most COPIES_MAX"));
            list.iter().for_each(|&node| out.put_u16_le(position(node)));
        }
    }

    /// Reads one from the front of `bytes`, and leaves what is behind it.
    ///
    /// # Errors
    /// See [`TopologyError`].
    pub fn decode(bytes: &mut &[u8]) -> Result<Self, TopologyError> {
        let cluster = ClusterId(bytes.try_get_u64_le()?);
        let epoch = Epoch(bytes.try_get_u64_le()?);
        let count = bytes.try_get_u64_le()?;
        let founder = NodeId(bytes.try_get_u64_le()?);
        let settings = bytes.try_get_u8()?;
        let (level, replicas_wanted) = ((settings >> 4) + 1, settings % WHOLE);
        let layout = if settings & WHOLE == 0 {
            Layout::Spread
        } else {
            Layout::Whole
        };
        let format_level = FormatLevel::new(level).ok_or(TopologyError::FormatLevel(level))?;
        let flagged_count = bytes.try_get_u16_le()?;
        let members_count = usize::from(flagged_count & !HAS_FORMER_HOLDERS);
        if members_count > MEMBERS_MAX {
            return Err(TopologyError::OutOfRange);
        }
        let members = (0..members_count)
            .map(|_| decode_member(bytes))
            .collect::<Result<Vec<_>, _>>()?;
        let former_holders = match flagged_count & HAS_FORMER_HOLDERS {
            0 => CopyList::new(),
            _ => decode_list(bytes, |bytes| Ok(NodeId(bytes.try_get_u64_le()?)))?,
        };
        let mut table = Vec::with_capacity(usize::from(RANGES_COUNT));
        while table.len() < usize::from(RANGES_COUNT) {
            let count = usize::from(bytes.try_get_u16_le()?);
            if count == 0 || table.len() + count > usize::from(RANGES_COUNT) {
                return Err(TopologyError::OutOfRange);
            }
            let copies = decode_copies(bytes, &members)?;
            table.resize(table.len() + count, copies);
        }
        let parts = Parts {
            cluster,
            epoch,
            branch: (count > 0).then_some(Branch { count, founder }),
            replicas_wanted,
            format_level,
            layout,
            members,
            table,
            former_holders,
        };
        Ok(Self::new(parts)?)
    }
}

pub(crate) fn encode_member(member: &Member, out: &mut Vec<u8>) {
    out.put_u64_le(member.id.0);
    out.put_u64_le(member.incarnation.0);
    out.put_u16_le(member.cores);
    out.put_u16_le(member.weight);
    let zone = member.zone.as_str().as_bytes();
    out.put_u8(
        u8::try_from(zone.len()).expect("at most ZONE_BYTES_MAX")
            | member.memory_mib.map_or(0, |_| HAS_MEMORY),
    );
    out.put_slice(zone);
    member
        .memory_mib
        .into_iter()
        .for_each(|mib| out.put_u32_le(mib));
}

pub(crate) fn decode_member(bytes: &mut &[u8]) -> Result<Member, TopologyError> {
    let id = NodeId(bytes.try_get_u64_le()?);
    let incarnation = Incarnation(bytes.try_get_u64_le()?);
    let cores = bytes.try_get_u16_le()?;
    let weight = bytes.try_get_u16_le()?;
    let zone_len = bytes.try_get_u8()?;
    let (zone, rest) = bytes
        .split_at_checked(usize::from(zone_len & !HAS_MEMORY))
        .ok_or(TopologyError::Truncated)?;
    *bytes = rest;
    let zone = str::from_utf8(zone).ok().map(Zone::new);
    let Some(Ok(zone)) = zone.filter(|_| cores > 0 && weight > 0) else {
        return Err(TopologyError::OutOfRange);
    };
    Ok(Member {
        id,
        incarnation,
        cores,
        weight,
        zone,
        memory_mib: (zone_len >= HAS_MEMORY)
            .then(|| bytes.try_get_u32_le())
            .transpose()?,
    })
}

fn decode_copies(bytes: &mut &[u8], members: &[Member]) -> Result<Copies, TopologyError> {
    let term = Epoch(bytes.try_get_u64_le()?);
    let primary = decode_node(bytes, members)?;
    let replicas = decode_list(bytes, |bytes| decode_node(bytes, members))?;
    let learners = decode_list(bytes, |bytes| decode_node(bytes, members))?;
    Ok(Copies {
        primary,
        replicas,
        learners,
        term,
    })
}

fn decode_list(
    bytes: &mut &[u8],
    decode_one: impl Fn(&mut &[u8]) -> Result<NodeId, TopologyError>,
) -> Result<CopyList, TopologyError> {
    let count = usize::from(bytes.try_get_u8()?);
    if count > COPIES_MAX {
        return Err(TopologyError::OutOfRange);
    }
    (0..count).map(|_| decode_one(bytes)).collect()
}

fn decode_node(bytes: &mut &[u8], members: &[Member]) -> Result<NodeId, TopologyError> {
    let position = usize::from(bytes.try_get_u16_le()?);
    let member = members.get(position).ok_or(TopologyError::OutOfRange)?;
    Ok(member.id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop, proptest};

    use super::{Branch, Copies, CopyList, Member, Parts, TOPOLOGY_BYTES_MAX, Topology, Zone};
    use super::{FormatLevel, MEMBERS_MAX, TopologyError};
    use crate::topology::Delta;
    use crate::{ClusterId, Epoch, Incarnation, NodeId};

    fn encoded(topology: &Topology) -> Vec<u8> {
        let mut bytes = Vec::new();
        topology.encode(&mut bytes);
        bytes
    }

    fn member(index: u64) -> Member {
        Member {
            id: NodeId(index * 7 + 1),
            incarnation: Incarnation(index),
            cores: 1 + u16::try_from(index % 5).expect("below 5"),
            weight: 2,
            memory_mib: u32::try_from(index).ok().filter(|mib| mib % 3 != 1),
            zone: Zone::new(&format!("zone-{}", index % 3)).expect("short"),
        }
    }

    /// Any consistent topology: each range's copies are rotations of the members.
    fn topologies() -> impl Strategy<Value = Topology> {
        let shape = (1..9u64, any::<u64>(), prop::option::of(1..9u64));
        shape.prop_flat_map(|(members_count, cluster, branch)| {
            let copies = (0..members_count, 0..4usize, 0..3usize, 1..9u64);
            let table = prop::collection::vec(copies, 40).prop_map(move |kinds| {
                let nodes = |from: u64, count: usize| -> CopyList {
                    let all = (0..members_count).map(|by| member((from + by) % members_count).id);
                    all.take(count).collect()
                };
                let rows = (0..2_048usize).map(|index| {
                    let (first, replicas, learners, term) = kinds[index * index % 40];
                    let followers = (replicas + learners)
                        .min(usize::try_from(members_count).expect("small") - 1)
                        .min(3);
                    let all = nodes(first, followers + 1);
                    let replicas_end = 1 + replicas.min(followers);
                    Copies {
                        primary: all[0],
                        replicas: all[1..replicas_end].iter().copied().collect(),
                        learners: all[replicas_end..].iter().copied().collect(),
                        term: Epoch(term),
                    }
                });
                rows.collect::<Vec<_>>()
            });
            let members: Vec<Member> = (0..members_count).map(member).collect();
            (Just(members), table).prop_map(move |(members, table)| {
                let parts = Parts {
                    format_level: FormatLevel::new([1, 2, 3, 3][(cluster % 4) as usize])
                        .expect("it exists"),
                    layout: if cluster % 4 == 3 {
                        crate::Layout::Whole
                    } else {
                        crate::Layout::Spread
                    },
                    former_holders: (0..cluster % 3).map(NodeId).collect(),
                    cluster: ClusterId(cluster),
                    epoch: Epoch(9),
                    branch: branch.map(|count| Branch {
                        count,
                        founder: members[0].id,
                    }),
                    replicas_wanted: 1,
                    members,
                    table,
                };
                Topology::new(parts).expect("consistent")
            })
        })
    }

    proptest! {
        #[test]
        fn topologies_survive_encoding(topology in topologies()) {
            let mut bytes = encoded(&topology);
            assert!(bytes.len() <= TOPOLOGY_BYTES_MAX);
            bytes.extend(b"behind");
            let mut rest = bytes.as_slice();
            assert_eq!(Topology::decode(&mut rest), Ok(topology));
            assert_eq!(rest, b"behind");
        }

        #[test]
        fn a_delta_gives_the_next_topology(
            base in topologies(),
            restarted in any::<prop::sample::Index>(),
            moved in prop::collection::btree_set(0..2_048usize, 0..50),
        ) {
            let mut parts = base.to_parts();
            parts.epoch = parts.epoch.next();
            let mut restarted = parts.members.remove(restarted.index(parts.members.len()));
            restarted.incarnation.0 += 1;
            parts.members.extend([member(20), restarted]);
            for &index in &moved {
                parts.table[index] = Copies::alone(member(20).id, parts.epoch);
            }
            let next = Topology::new(parts).expect("consistent");
            let delta = Delta::between(&base, &next).expect("few changes");
            assert_eq!((delta.removed.len(), delta.ranges.len()), (1, moved.len()));
            assert_eq!(Delta::between(&next, &base), None);
            assert_eq!(delta.apply(&base), Ok(next));
        }

        #[test]
        fn damaged_bytes_are_refused_or_consistent(
            topology in topologies(),
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut bytes = encoded(&topology);
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            // It must not panic; what it accepts has been checked.
            let _ = Topology::decode(&mut bytes.as_slice());
        }
    }

    #[test]
    fn every_prefix_is_truncated() {
        let founded = Topology::founded(ClusterId(1), member(1), 1);
        let bytes = encoded(&founded);
        for end in 0..bytes.len() {
            let result = Topology::decode(&mut &bytes[..end]);
            assert_eq!(result, Err(TopologyError::Truncated), "{end}");
        }
    }

    #[test]
    fn counts_beyond_their_bounds_are_refused() {
        let mut bytes = encoded(&Topology::founded(ClusterId(1), member(1), 1));
        let count = u16::try_from(MEMBERS_MAX + 1).expect("small");
        bytes[33..35].copy_from_slice(&count.to_le_bytes());
        let result = Topology::decode(&mut bytes.as_slice());
        assert_eq!(result, Err(TopologyError::OutOfRange));
    }
}
