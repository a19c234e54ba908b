//! Signs of life, and their bytes.
//!
//! ```text
//! heartbeat: nonce u64 | echo u64 | flags u8 | relayed, if flagged
//! nonce:     1 takes relayed, 7 format level, 56 time. Older releases take all of it for the time
//! relayed:   echo_ms u16 | count u16 | signs
//! sign, u8:  1 of the same topology, 1 has a quorum, 6 age in steps of 16 ms; 63: none
//! ```

use bytes::{Buf, BufMut};

use super::codec::{Field, MessageError};
use crate::topology::MEMBERS_MAX;

/// The sender's clock in milliseconds. The receiver echoes it unchanged, which proves to the sender that
/// messages got there and back after that time.
pub type Nonce = u64;

/// The unit in which the age of signs of life is sent.
pub const SIGN_STEP_MS: u16 = 16;
/// Older signs are not relayed.
pub const SIGN_MS_MAX: u16 = 62 * SIGN_STEP_MS;

const TAKES_RELAYED: u64 = 1 << 63;
const LEVEL_SHIFT: u32 = 56;
const TIME: u64 = (1 << LEVEL_SHIFT) - 1;

const SIGN_STEPS: u8 = 0x3f;
const SIGN_HAS_QUORUM: u8 = 0x40;
const SIGN_IS_SAME: u8 = 0x80;

/// Sign of life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// To be echoed.
    pub nonce: Nonce,
    /// The newest nonce that came from the target's incarnation, 0 for none.
    pub echo: Nonce,
    /// Whether the sender wants a heartbeat in answer at once.
    pub is_asking: bool,
    /// Whether a quorum has answered the sender lately.
    pub has_quorum: bool,
    /// Whether the sender understands `relayed`; older releases drop a heartbeat that has it.
    pub takes_relayed: bool,
    /// The number of the highest format level that the sender agrees to; 0 from release 0.1.
    pub format_level: u8,
    /// News that the sender relays. Up to release 0.3, only large clusters do that.
    pub relayed: Option<Relayed>,
}

/// The signs of life that a member knows of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relayed {
    /// How long ago the sender received the nonce that it echoes. So the target knows when the heartbeat was
    /// sent at the earliest.
    pub echo_ms: u16,
    /// One for each member, in the order of the topology that the envelope names. `None`: none for a second.
    pub signs: Vec<Option<Sign>>,
}

/// A member's last sign of life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sign {
    /// How long ago; on the wire rounded up to [`SIGN_STEP_MS`].
    pub ms_ago: u16,
    /// Whether a quorum had answered it.
    pub has_quorum: bool,
    /// Whether it lived in the sender's topology, by epoch and branch.
    pub is_same: bool,
}

impl Field for Heartbeat {
    fn write(&self, out: &mut Vec<u8>) {
        let mark = if self.takes_relayed { TAKES_RELAYED } else { 0 };
        (self.nonce | u64::from(self.format_level) << LEVEL_SHIFT | mark).write(out);
        self.echo.write(out);
        [self.is_asking, self.has_quorum, self.relayed.is_some()].write(out);
        self.relayed.iter().for_each(|relayed| relayed.write(out));
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let nonce = u64::read(input)?;
        // Older releases echo the high bits, too.
        let echo = u64::read(input)? & TIME;
        let [is_asking, has_quorum, has_relayed] = Field::read(input)?;
        Ok(Self {
            nonce: nonce & TIME,
            format_level: (nonce & !TAKES_RELAYED).to_be_bytes()[0],
            echo,
            is_asking,
            has_quorum,
            takes_relayed: nonce & TAKES_RELAYED != 0,
            relayed: has_relayed.then(|| Field::read(input)).transpose()?,
        })
    }
}

impl Field for Option<Sign> {
    const COUNT_MAX: usize = MEMBERS_MAX;

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.map_or(SIGN_STEPS, |sign| {
            let steps = sign.ms_ago.min(SIGN_MS_MAX).div_ceil(SIGN_STEP_MS);
            let quorum = if sign.has_quorum { SIGN_HAS_QUORUM } else { 0 };
            let same = if sign.is_same { SIGN_IS_SAME } else { 0 };
            steps.to_le_bytes()[0] | quorum | same
        }));
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let byte = input.try_get_u8()?;
        let steps = byte & SIGN_STEPS;
        Ok((steps != SIGN_STEPS).then_some(Sign {
            ms_ago: u16::from(steps) * SIGN_STEP_MS,
            has_quorum: byte & SIGN_HAS_QUORUM != 0,
            is_same: byte & SIGN_IS_SAME != 0,
        }))
    }
}
