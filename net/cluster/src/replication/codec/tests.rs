use super::{
    Address, ControlEncoder, CopyPosition, Effect, Entry, EntryEncoder, EntryKind, EntrySink, Fork,
    Header, ItemHead, Lane, PrimaryTerm, RemoteCore, ReplicationError, Stamp, Tail, decode_control,
    decode_entry,
};
use crate::replication::message::{Control, ControlSink, StartFrom};
use crate::{Epoch, Incarnation, NodeId, Range, Seq, ShardIndex};

const FORK: Fork = Fork {
    primary_term: PrimaryTerm {
        term: Epoch(3),
        primary: NodeId(4),
        incarnation: Incarnation(5),
        number: 8,
    },
    seq: Seq(6),
    start: Seq(7),
    is_branch: true,
};

fn range(index: u16) -> Range {
    Range::from_index(index).expect("a range")
}

const STAMP: Stamp = Stamp {
    term: Epoch(3),
    seq: Seq(u64::MAX),
};
const HEAD: ItemHead = ItemHead {
    elements_count: 0,
    value_bytes: 1 << 29,
    ttl_ms: Some(u64::MAX),
    stamp: Some(STAMP),
};

fn kinds() -> Vec<EntryKind<'static>> {
    let lane = Lane::SYNC;
    let changes = Tail {
        offset: 1 << 16,
        bytes: b"changes",
    };
    vec![
        EntryKind::Offer { history: &[] },
        EntryKind::Offer {
            history: &[FORK, FORK],
        },
        EntryKind::Follow,
        EntryKind::Resync,
        EntryKind::SyncBegin {
            sync: 9,
            history: &[FORK],
        },
        EntryKind::SyncEnd,
        EntryKind::Set {
            key: b"key",
            value: &[b"value"],
            ttl_ms: None,
            stamp: None,
            attributes: &[],
        },
        EntryKind::Set {
            key: b"key",
            value: &[b"value"],
            ttl_ms: None,
            stamp: None,
            attributes: b"flags",
        },
        EntryKind::Set {
            key: b"",
            value: &[b""],
            ttl_ms: Some(1),
            stamp: Some(STAMP),
            attributes: &[],
        },
        EntryKind::ValueBegin {
            lane: Lane::ONLY,
            key: b"long",
            head: ItemHead {
                stamp: None,
                ..HEAD
            },
        },
        EntryKind::ValuePart {
            lane: Lane::ONLY,
            bytes: b"part",
        },
        EntryKind::ValueEnd {
            lane: Lane::ONLY,
            head: None,
            attributes: &[],
        },
        EntryKind::ValueAbort { lane: Lane::ONLY },
        EntryKind::ValueBegin {
            lane,
            key: b"long",
            head: HEAD,
        },
        EntryKind::ValuePart {
            lane,
            bytes: b"part",
        },
        EntryKind::ValueEdit { lane, changes },
        EntryKind::ValueEnd {
            lane,
            head: Some(HEAD),
            attributes: &[],
        },
        EntryKind::ValueEnd {
            lane,
            head: Some(HEAD),
            attributes: b"flags",
        },
        EntryKind::ValueAbort { lane },
        EntryKind::EditPart { changes },
        EntryKind::Edit {
            key: b"edited",
            effect: Effect {
                before: STAMP,
                term: Epoch(127),
                changes: b"changes",
            },
            offset: 0,
            ttl_ms: Some(128),
        },
        EntryKind::SetCollection {
            key: b"members",
            head: ItemHead {
                value_bytes: 0,
                ttl_ms: None,
                stamp: Some(STAMP),
                elements_count: 300,
            },
            piece: b"piece",
        },
        EntryKind::LastWrite,
        EntryKind::Delete { key: b"gone" },
        EntryKind::Touch { key: b"read" },
        EntryKind::Receipt(super::Receipt {
            id: super::WriteId {
                slot: std::num::NonZeroU64::MAX,
                sequence: 7,
            },
            reply: b"+OK\r\n",
            is_idempotent: true,
        }),
        EntryKind::ReceiptsDropped { age_ms: 9 },
        EntryKind::Flush { label: None },
        EntryKind::Flush { label: Some(3) },
        EntryKind::Sweep { record: b"record" },
        EntryKind::Invalidated { part: b"part" },
        EntryKind::Reached,
        EntryKind::Fetched,
    ]
}

fn entry(kind: EntryKind<'_>) -> Entry<'_> {
    Entry {
        range: range(2_047),
        term: Epoch(1 << 40),
        seq: Seq(u64::MAX),
        kind,
    }
}

fn controls() -> Vec<Control<'static>> {
    const POSITION: CopyPosition = CopyPosition {
        range: match Range::from_index(1) {
            Some(range) => range,
            None => unreachable!(),
        },
        term: Epoch(2),
        seq: Seq(3),
        is_complete: true,
    };
    let (range, term) = (range(7), Epoch(8));
    let start = |from| Control::Start { range, term, from };
    vec![
        Control::Ack { positions: &[] },
        Control::Ack {
            positions: &[POSITION, POSITION],
        },
        start(StartFrom::Nothing),
        start(StartFrom::Seq(Seq(5))),
        start(StartFrom::Sync {
            sync: 6,
            seq: Seq(7),
        }),
        Control::Fetch {
            range,
            term,
            key: b"key",
        },
        Control::Missing {
            range,
            term,
            key: b"key",
        },
        Control::FetchEnd,
        Control::Refuse { range, term },
        Control::Reset,
        Control::SyncRate(1 << 40),
        Control::HasFlash,
        Control::SyncPaused { range, term },
        Control::SyncResumed { range, term },
        Control::Rooms(&[super::super::Room::AMPLE; 16]),
    ]
}

#[test]
fn entries_survive_and_their_prefixes_are_truncated() {
    for kind in kinds() {
        let original = entry(kind);
        let mut bytes = Vec::new();
        EntryEncoder(&mut bytes).entry(&original);
        let mut seen = 0;
        let mut rest = bytes.as_slice();
        let mut check = |decoded: &Entry<'_>| {
            assert_eq!(*decoded, original);
            seen += 1;
        };
        assert_eq!(decode_entry(&mut rest, &mut check), Ok(()));
        assert!(rest.is_empty());
        assert_eq!(seen, 1);
        for end in 0..bytes.len() {
            let result = decode_entry(&mut &bytes[..end], &mut |_: &Entry<'_>| {
                panic!("half an entry");
            });
            assert_eq!(result, Err(ReplicationError::Truncated), "{kind:?} {end}");
        }
    }
}

#[test]
fn a_value_in_parts_arrives_whole() {
    let value: &[&[u8]] = &[b"some ", b"", b"parts"];
    let mut bytes = Vec::new();
    EntryEncoder(&mut bytes).entry(&entry(EntryKind::Set {
        key: b"k",
        value,
        ttl_ms: None,
        stamp: None,
        attributes: &[],
    }));
    let mut check = |decoded: &Entry<'_>| {
        assert!(matches!(
            decoded.kind,
            EntryKind::Set {
                value: [b"some parts"],
                ..
            }
        ));
    };
    assert_eq!(decode_entry(&mut bytes.as_slice(), &mut check), Ok(()));
}

struct Seen(Vec<String>);

impl ControlSink for Seen {
    fn control(&mut self, control: &Control<'_>) {
        self.0.push(format!("{control:?}"));
    }
}

#[test]
fn messages_survive_and_their_prefixes_are_truncated() {
    for control in controls() {
        let mut bytes = Vec::new();
        ControlEncoder(&mut bytes).control(&control);
        let mut seen = Seen(Vec::new());
        let mut rest = bytes.as_slice();
        assert_eq!(decode_control(&mut rest, &mut seen), Ok(()));
        assert!(rest.is_empty());
        assert_eq!(seen.0, [format!("{control:?}")]);
        for end in 0..bytes.len() {
            let result = decode_control(&mut &bytes[..end], &mut Seen(Vec::new()));
            assert_eq!(result, Err(ReplicationError::Truncated));
        }
    }
}

#[test]
fn fields_out_of_range_are_refused() {
    let mut bytes = Vec::new();
    EntryEncoder(&mut bytes).entry(&entry(EntryKind::Flush { label: None }));
    let mut nothing = |_: &Entry<'_>| panic!("no entry");
    for (at, value) in [(0, 0), (0, super::RELEASE + 1), (2, 8)] {
        let mut damaged = bytes.clone();
        damaged[at] = value;
        let result = decode_entry(&mut damaged.as_slice(), &mut nothing);
        assert_eq!(result, Err(ReplicationError::OutOfRange), "byte {at}");
    }
    let key = &[b'k'; super::KEY_BYTES_MAX + 1];
    bytes.clear();
    EntryEncoder(&mut bytes).entry(&entry(EntryKind::Delete { key }));
    let result = decode_entry(&mut bytes.as_slice(), &mut nothing);
    assert_eq!(result, Err(ReplicationError::OutOfRange));
    for bytes in [
        &[0u8][..],
        &[super::controls::SYNC_RESUMED + 1],
        &[1, 255, 255],
        &[4 + 1, 255, 255],
    ] {
        let result = decode_control(&mut &*bytes, &mut Seen(Vec::new()));
        assert_eq!(result, Err(ReplicationError::OutOfRange), "{bytes:?}");
    }
}

#[test]
fn headers_survive() {
    let address = |node| Address {
        core: RemoteCore {
            node: NodeId(node),
            core: ShardIndex(3),
        },
        incarnation: Incarnation(node + 1),
    };
    let header = Header {
        epoch: Epoch(1),
        from: address(5),
        to: address(8),
        session: 9,
        number: 10,
        group: 11,
    };
    let mut bytes = Vec::new();
    header.encode(&mut bytes);
    assert_eq!(bytes.len(), super::HEADER_BYTES);
    assert_eq!(Header::decode(&mut bytes.as_slice()), Ok(header));
    let short = &bytes[..bytes.len() - 1];
    assert_eq!(
        Header::decode(&mut &*short),
        Err(ReplicationError::Truncated)
    );
}
