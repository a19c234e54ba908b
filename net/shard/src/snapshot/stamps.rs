//! The stamp of a value follows its last record, under a label that earlier releases skip. Without it, a node that returns
//! would fetch all of a collection for its first change.

use std::num::NonZeroU128;

use fulmar_cluster::replication::Stamp;
use fulmar_cluster::{Epoch, Seq};

use super::record::{Kind, Label, Record, number, put_number};
use crate::replica::UNLOGGED;

/// No database has it.
pub(super) const STAMP_LABEL: Label = Label::MAX - 2;

pub(super) fn is_logged(bits: NonZeroU128) -> bool {
    Stamp::from_bits(bits) != UNLOGGED
}

/// `body` is only a buffer.
pub(super) fn put_stamp(bits: NonZeroU128, body: &mut Vec<u8>, block: &mut Vec<u8>) {
    let stamp = Stamp::from_bits(bits);
    body.clear();
    put_number(stamp.term.0, body);
    put_number(stamp.seq.0, body);
    Record::new(Kind::Delete, STAMP_LABEL, &[], body).encode(block);
}

pub(super) fn stamp(mut body: &[u8]) -> Option<NonZeroU128> {
    Stamp {
        term: Epoch(number(&mut body)?),
        seq: Seq(number(&mut body)?),
    }
    .to_bits()
}
