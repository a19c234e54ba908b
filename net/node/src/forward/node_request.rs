//! What one node asks of another. On the wire each is the arguments of a Forward frame.

use fulmar_cluster::Epoch;
use fulmar_protocol::node::{AS_WAITER, AWAIT};

use crate::wire::pending::Pending;

const NEWS: &[u8] = b"NEWS";
const OVERVIEW: &[u8] = b"SURVEY";
const SCAN: &[u8] = b"SCAN-RANGES";
const DUMP: &[u8] = b"LIST-ITEMS";
const ACKS: &[u8] = b"WAIT";
const HOT_KEYS: &[u8] = b"HOT-KEYS";
const LEASE: &[u8] = b"LEASE";
const REVOKE: &[u8] = b"REVOKE";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeRequest<'a> {
    /// Execute a client's command or transaction.
    Command(&'a [&'a [u8]]),
    /// Execute a blocking command. If it finds nothing, keep its place in the queues under this ticket.
    /// It takes nothing from the keys behind the first `keys_max`, and only says which of these has something.
    Blocking {
        ticket: u64,
        keys_max: Option<usize>,
        args: &'a [&'a [u8]],
    },
    /// Answer when the ticket's waiter is woken, or after `ms`. A time of 0 ends the ticket.
    Await { ticket: u64, ms: u64 },
    /// Answer with the number of replicas that have the writes so far.
    Acks(AcksRequest<'a>),
    /// Apply a change that holds for the whole cluster.
    News { kind: &'a [u8], text: &'a [u8] },
    /// Answer with the node's part of OVERVIEW.
    Overview,
    /// Answer with the next keys of some ranges.
    Scan(ScanRequest<'a>),
    /// Answer with the next lines of a list of keys for a memcached client.
    Dump(DumpRequest),
    /// Note that the sender gives leases of `ms` for these keys. Each has its database and its load before it.
    HotKeys { ms: u64, keys: &'a [&'a [u8]] },
    /// Answer with a lease, and count the reads that the sender's copies have answered.
    Lease {
        database: u8,
        key: &'a [u8],
        reads_count: u64,
        reads_bytes: u64,
    },
    /// Give up the leases in a range.
    Revoke { range: u16 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DumpRequest {
    /// It is for `metadump`.
    pub(crate) is_meta: bool,
    pub(crate) shard: u16,
    pub(crate) cursor: u64,
}

/// Another node's part of a SCAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScanRequest<'a> {
    /// An encoded [`RangeSet`](fulmar_cluster::RangeSet).
    pub(crate) ranges: &'a [u8],
    pub(crate) cursor: u64,
    pub(crate) count: usize,
    /// The client's words behind its cursor.
    pub(crate) options: &'a [&'a [u8]],
}

/// Another node's part of a WAIT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcksRequest<'a> {
    pub(crate) needed: usize,
    pub(crate) ms: u64,
    /// A range whose term began after this epoch does not have the writes.
    pub(crate) epoch: Epoch,
    /// An encoded [`RangeSet`](fulmar_cluster::RangeSet).
    pub(crate) ranges: &'a [u8],
}

impl<'a> NodeRequest<'a> {
    pub(crate) fn encode(self) -> Pending {
        let mut buffers = [itoa::Buffer::new(); 3];
        let mut unused = buffers.iter_mut();
        let mut digits = |number: u64| {
            unused
                .next()
                .expect("at most three numbers")
                .format(number)
                .as_bytes()
        };
        match self {
            Self::Command(args) => Pending::of(args),
            Self::Blocking {
                ticket,
                keys_max,
                args,
            } => {
                let word = keys_max
                    .map_or_else(|| ticket.to_string(), |count| format!("{ticket}:{count}"));
                Pending::of(&[&[AS_WAITER, word.as_bytes()], args].concat())
            }
            Self::Await { ticket, ms } => Pending::of(&[AWAIT, digits(ticket), digits(ms)]),
            Self::Acks(one) => Pending::of(&[
                ACKS,
                digits(one.needed as u64),
                digits(one.ms),
                digits(one.epoch.0),
                one.ranges,
            ]),
            Self::News { kind, text } => Pending::of(&[NEWS, kind, text]),
            Self::Scan(one) => Pending::of(
                &[
                    &[
                        SCAN,
                        one.ranges,
                        digits(one.cursor),
                        digits(one.count as u64),
                    ],
                    one.options,
                ]
                .concat(),
            ),
            Self::Dump(one) => Pending::of(&[
                DUMP,
                digits(one.is_meta.into()),
                digits(one.shard.into()),
                digits(one.cursor),
            ]),
            Self::HotKeys { ms, keys } => Pending::of(&[&[HOT_KEYS, digits(ms)], keys].concat()),
            Self::Lease {
                database,
                key,
                reads_count,
                reads_bytes,
            } => Pending::of(&[
                LEASE,
                digits(database.into()),
                key,
                digits(reads_count),
                digits(reads_bytes),
            ]),
            Self::Revoke { range } => Pending::of(&[REVOKE, digits(range.into())]),
            Self::Overview => Pending::of(&[OVERVIEW]),
        }
    }

    /// `None` if a number is invalid.
    #[inline]
    pub(crate) fn decode(args: &'a [&'a [u8]]) -> Option<Self> {
        Some(match *args {
            [AS_WAITER, word, _, ..] => {
                let mut numbers = word.split(|&byte| byte == b':');
                Self::Blocking {
                    ticket: number(numbers.next()?)?,
                    keys_max: numbers.next().and_then(number),
                    args: &args[2..],
                }
            }
            [AWAIT, ticket, ms] => Self::Await {
                ticket: number(ticket)?,
                ms: number(ms)?,
            },
            [ACKS, needed, ms, epoch, ranges] => Self::Acks(AcksRequest {
                needed: number(needed)?,
                ms: number(ms)?,
                epoch: Epoch(number(epoch)?),
                ranges,
            }),
            [NEWS, kind, text] => Self::News { kind, text },
            [SCAN, ranges, cursor, count, ref options @ ..] => Self::Scan(ScanRequest {
                ranges,
                cursor: number(cursor)?,
                count: number(count)?,
                options,
            }),
            [DUMP, is_meta, shard, cursor] => Self::Dump(DumpRequest {
                is_meta: is_meta == b"1",
                shard: number(shard)?,
                cursor: number(cursor)?,
            }),
            [HOT_KEYS, ms, ref keys @ ..] => Self::HotKeys {
                ms: number(ms)?,
                keys,
            },
            [LEASE, database, key, count, bytes] => Self::Lease {
                database: number(database)?,
                key,
                reads_count: number(count)?,
                reads_bytes: number(bytes)?,
            },
            [REVOKE, range] => Self::Revoke {
                range: number(range)?,
            },
            [OVERVIEW] => Self::Overview,
            _ => Self::Command(args),
        })
    }
}

pub(crate) fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{AcksRequest, Epoch, NodeRequest};

    #[test]
    fn requests_have_the_arguments_that_earlier_releases_use() {
        let acks = AcksRequest {
            needed: 1,
            ms: 20,
            epoch: Epoch(3),
            ranges: b"r",
        };
        for (request, line) in [
            (NodeRequest::Command(&[b"GET", b"k"]), "GET k"),
            (
                NodeRequest::Blocking {
                    ticket: 7,
                    keys_max: None,
                    args: &[b"BLPOP", b"k", b"0"],
                },
                "AS-WAITER 7 BLPOP k 0",
            ),
            (NodeRequest::Await { ticket: 7, ms: 9 }, "AWAIT 7 9"),
            (NodeRequest::Acks(acks), "WAIT 1 20 3 r"),
            (
                NodeRequest::News {
                    kind: b"users",
                    text: b"t",
                },
                "NEWS users t",
            ),
            (NodeRequest::Overview, "SURVEY"),
        ] {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(request.encode().args(), args);
            assert_eq!(NodeRequest::decode(&args), Some(request));
        }
        assert_eq!(NodeRequest::decode(&[b"AWAIT", b"7", b"-1"]), None);
    }
}
