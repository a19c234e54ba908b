//! The bytes of followers' messages.

use bytes::{Buf, BufMut};

use super::{ReplicationError, decode_key, encode_key};
use crate::message::{Field, write_list};
use crate::replication::message::{Control, ControlSink, CopyPosition, StartFrom};
use crate::{Range, Term};

const ACK: u8 = 1;
const START: u8 = 2;
const FETCH: u8 = 3;
const FETCH_END: u8 = 4;
const REFUSE: u8 = 5;
const RESET: u8 = 6;
const MISSING: u8 = 7;
const SYNC_RATE: u8 = 8;
const HAS_FLASH: u8 = 9;
const ROOMS: u8 = 10;
const SYNC_PAUSED: u8 = 11;
pub(super) const SYNC_RESUMED: u8 = 12;

const FROM_NOTHING: u8 = 0;
const FROM_SEQ: u8 = 1;
const FROM_SYNC: u8 = 2;

/// Appends the followers' messages that it is given to a buffer.
#[derive(Debug)]
pub struct ControlEncoder<'a>(pub &'a mut Vec<u8>);

impl ControlSink for ControlEncoder<'_> {
    fn control(&mut self, control: &Control<'_>) {
        let out = &mut *self.0;
        match control {
            Control::Ack { positions } => {
                out.put_u8(ACK);
                write_list(positions, out);
            }
            Control::Start { range, term, from } => {
                out.put_u8(START);
                range.write(out);
                term.write(out);
                match from {
                    StartFrom::Nothing => out.put_u8(FROM_NOTHING),
                    StartFrom::Seq(seq) => {
                        out.put_u8(FROM_SEQ);
                        seq.write(out);
                    }
                    StartFrom::Sync { sync, seq } => {
                        out.put_u8(FROM_SYNC);
                        sync.write(out);
                        seq.write(out);
                    }
                }
            }
            Control::Fetch { range, term, key } | Control::Missing { range, term, key } => {
                let is_fetch = matches!(control, Control::Fetch { .. });
                encode_about(if is_fetch { FETCH } else { MISSING }, *range, *term, out);
                encode_key(key, out);
            }
            Control::FetchEnd => out.put_u8(FETCH_END),
            Control::Refuse { range, term } => encode_about(REFUSE, *range, *term, out),
            Control::SyncPaused { range, term } => encode_about(SYNC_PAUSED, *range, *term, out),
            Control::SyncResumed { range, term } => encode_about(SYNC_RESUMED, *range, *term, out),
            Control::Reset => out.put_u8(RESET),
            Control::HasFlash => out.put_u8(HAS_FLASH),
            Control::SyncRate(rate) => {
                out.put_u8(SYNC_RATE);
                rate.write(out);
            }
            Control::Rooms(rooms) => {
                out.put_u8(ROOMS);
                rooms.write(out);
            }
        }
    }
}

fn encode_about(kind: u8, range: Range, term: Term, out: &mut Vec<u8>) {
    out.put_u8(kind);
    range.write(out);
    term.write(out);
}

/// Reads one message from the front of `input`, and gives it to `sink`.
///
/// # Errors
/// See [`ReplicationError`].
pub fn decode_control(
    input: &mut &[u8],
    sink: &mut (impl ControlSink + ?Sized),
) -> Result<(), ReplicationError> {
    let kind = input.try_get_u8()?;
    match kind {
        ACK => {
            let positions: Vec<CopyPosition> = Field::read(input)?;
            sink.control(&Control::Ack {
                positions: &positions,
            });
        }
        START => {
            let range = Field::read(input)?;
            let term = Field::read(input)?;
            let from = match input.try_get_u8()? {
                FROM_NOTHING => StartFrom::Nothing,
                FROM_SEQ => StartFrom::Seq(Field::read(input)?),
                FROM_SYNC => StartFrom::Sync {
                    sync: Field::read(input)?,
                    seq: Field::read(input)?,
                },
                _ => return Err(ReplicationError::OutOfRange),
            };
            sink.control(&Control::Start { range, term, from });
        }
        FETCH | MISSING => {
            let range = Field::read(input)?;
            let term = Field::read(input)?;
            let key = decode_key(input)?;
            sink.control(&match kind {
                FETCH => Control::Fetch { range, term, key },
                _ => Control::Missing { range, term, key },
            });
        }
        FETCH_END => sink.control(&Control::FetchEnd),
        REFUSE | SYNC_PAUSED | SYNC_RESUMED => {
            let range = Field::read(input)?;
            let term = Field::read(input)?;
            sink.control(&match kind {
                REFUSE => Control::Refuse { range, term },
                SYNC_PAUSED => Control::SyncPaused { range, term },
                _ => Control::SyncResumed { range, term },
            });
        }
        RESET => sink.control(&Control::Reset),
        HAS_FLASH => sink.control(&Control::HasFlash),
        ROOMS => sink.control(&Control::Rooms(&Field::read(input)?)),
        SYNC_RATE => sink.control(&Control::SyncRate(Field::read(input)?)),
        _ => return Err(ReplicationError::OutOfRange),
    }
    Ok(())
}
