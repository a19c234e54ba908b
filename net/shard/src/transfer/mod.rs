//! Large values that go somewhere piece by piece while they are being written: to a replica, into a snapshot, or to
//! another key.
//!
//! ```text
//! the value --> ValueCursor -- pieces --> Assembler --> stored in one step
//! its edits ------^--------------------------^
//! ```
//! Both ends get the edits that are made between two pieces. So the assembler always has an exact part of the value.

mod assembler;
pub(crate) mod attributes;
mod copy;
mod cursor;
mod moves;
mod record;

pub(crate) use self::assembler::Assembler;
pub(crate) use self::copy::{Copied, CopySources, CopyTarget, EFFECTS_BYTES_MAX, Placed, copy};
pub(crate) use self::cursor::ValueCursor;
pub(crate) use self::moves::{StringTransfer, move_in_pieces, move_string};
pub(crate) use self::record::ItemRecord;
