//! The greeting, in which both sides exchange their versions and identities.
//!
//! Hello and HelloReply begin alike in every version. A newer version may append to them, and an older one
//! ignores that.

use super::WireError;
use super::varint::Reader;

/// First bytes of Hello and HelloReply.
const MAGIC: [u8; 4] = *b"FLMR";

/// The oldest version of the protocol that this node speaks.
pub const VERSION_MIN: u16 = 2;
/// The newest one.
pub const VERSION_MAX: u16 = 2;

/// Bytes of a challenge.
pub const CHALLENGE_BYTES: usize = 32;
/// Bytes of the answer to a challenge.
pub const PROOF_BYTES: usize = 16;

/// Random bytes that the other side answers with a MAC of them.
pub type Challenge = [u8; CHALLENGE_BYTES];

/// The versions and features that a node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// Oldest version.
    pub min: u16,
    /// Newest version.
    pub max: u16,
    /// Optional parts of the protocol, one bit each.
    pub features: u64,
}

/// What both sides use from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreed {
    /// The newest version that both have.
    pub version: u16,
    /// The features that both have.
    pub features: u64,
}

impl Versions {
    /// The versions of this node, with these features.
    pub const fn own(features: u64) -> Self {
        Self {
            min: VERSION_MIN,
            max: VERSION_MAX,
            features,
        }
    }

    /// The version and features that both sides support. `None` if they have no common version: answer with
    /// [`Goodbye::Version`].
    #[must_use]
    pub fn agree(self, other: Self) -> Option<Agreed> {
        let version = self.max.min(other.max);
        (version >= self.min.max(other.min)).then_some(Agreed {
            version,
            features: self.features & other.features,
        })
    }
}

/// The purpose of a connection. Each has connections of its own, so that a long value does not delay a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Purpose {
    /// Commands for the other node.
    Forward = 1,
    /// Writes for the other node's replicas.
    Replicate = 2,
    /// Messages between the members.
    Control = 3,
    /// A connection to a third node. A node that does not know this purpose closes the connection.
    Relay = 4,
}

/// A feature in [`Hello`]: commands that were sent on earlier connections were not sent again, so they may
/// still be executed.
pub const KEEPS_EARLIER: u64 = 1;

/// A feature: the node understands format level 2.
pub const FORMAT_LEVEL_2: u64 = 2;

/// The same for level 3.
pub const FORMAT_LEVEL_3: u64 = 4;

/// A feature: the node understands format level 4.
pub const FORMAT_LEVEL_4: u64 = 8;

/// The identity of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id; 0 while it belongs to none.
    pub cluster: u64,
    /// The node's id.
    pub node: u64,
    /// Its incarnation: a number that changes at each start.
    pub incarnation: u64,
    /// Number of its cores.
    pub cores: u16,
    /// The index of the core that connects or answers.
    pub core: u16,
}

/// The first frame of the side that connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's versions and features.
    pub versions: Versions,
    /// The sender's identity.
    pub identity: Identity,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// Must be answered in [`HelloReply`].
    pub challenge: Challenge,
}

/// The first frame of the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HelloReply {
    /// The sender's versions and features. Both sides compute the common version with [`Versions::agree`].
    pub versions: Versions,
    /// The sender's identity.
    pub identity: Identity,
    /// Must be answered in [`Proof`].
    pub challenge: Challenge,
    /// The answer to the challenge in [`Hello`].
    pub proof: [u8; PROOF_BYTES],
}

/// The second frame of the side that connects: the answer to the challenge in [`HelloReply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof(pub [u8; PROOF_BYTES]);

/// Why a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Goodbye {
    /// The node stops.
    Stopping,
    /// The connection was idle for long.
    Idle,
    /// There is no common version.
    Version,
    /// The other node belongs to another cluster.
    OtherCluster,
    /// The answer to a challenge is wrong: the other side does not know the secret.
    Proof,
    /// An invalid frame came.
    Protocol,
    /// There are too many connections or requests.
    Overloaded,
    /// The other node has been started again since.
    OldIncarnation,
    /// The node has connected to itself.
    Itself,
    /// The node stops, and has executed no command that it has not answered.
    Drained,
    /// A reason of a newer version.
    Other(u8),
}

impl Goodbye {
    pub(super) const fn to_byte(self) -> u8 {
        match self {
            Self::Stopping => 1,
            Self::Idle => 2,
            Self::Version => 3,
            Self::OtherCluster => 4,
            Self::Proof => 5,
            Self::Protocol => 6,
            Self::Overloaded => 7,
            Self::OldIncarnation => 8,
            Self::Itself => 9,
            Self::Drained => 10,
            Self::Other(byte) => byte,
        }
    }

    /// The reason with this code.
    pub const fn from_byte(byte: u8) -> Self {
        match byte {
            1 => Self::Stopping,
            2 => Self::Idle,
            3 => Self::Version,
            4 => Self::OtherCluster,
            5 => Self::Proof,
            6 => Self::Protocol,
            7 => Self::Overloaded,
            8 => Self::OldIncarnation,
            9 => Self::Itself,
            10 => Self::Drained,
            other => Self::Other(other),
        }
    }
}

impl Purpose {
    const fn from_byte(byte: u8) -> Result<Self, WireError> {
        match byte {
            1 => Ok(Self::Forward),
            2 => Ok(Self::Replicate),
            3 => Ok(Self::Control),
            4 => Ok(Self::Relay),
            _ => Err(WireError::Malformed),
        }
    }
}

impl Hello {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        encode_start(self.versions, self.identity, out);
        out.push(self.purpose as u8);
        out.extend_from_slice(&self.challenge);
    }

    pub(super) fn decode(mut body: Reader<'_>) -> Result<Self, WireError> {
        let (versions, identity) = decode_start(&mut body)?;
        Ok(Self {
            versions,
            identity,
            purpose: Purpose::from_byte(body.byte()?)?,
            challenge: body.array()?,
        })
    }
}

impl HelloReply {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        encode_start(self.versions, self.identity, out);
        out.extend_from_slice(&self.challenge);
        out.extend_from_slice(&self.proof);
    }

    pub(super) fn decode(mut body: Reader<'_>) -> Result<Self, WireError> {
        let (versions, identity) = decode_start(&mut body)?;
        Ok(Self {
            versions,
            identity,
            challenge: body.array()?,
            proof: body.array()?,
        })
    }
}

fn encode_start(versions: Versions, identity: Identity, out: &mut Vec<u8>) {
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&versions.min.to_le_bytes());
    out.extend_from_slice(&versions.max.to_le_bytes());
    out.extend_from_slice(&versions.features.to_le_bytes());
    out.extend_from_slice(&identity.cluster.to_le_bytes());
    out.extend_from_slice(&identity.node.to_le_bytes());
    out.extend_from_slice(&identity.incarnation.to_le_bytes());
    out.extend_from_slice(&identity.cores.to_le_bytes());
    out.extend_from_slice(&identity.core.to_le_bytes());
}

fn decode_start(body: &mut Reader<'_>) -> Result<(Versions, Identity), WireError> {
    if body.array() != Ok(MAGIC) {
        return Err(WireError::Magic);
    }
    let versions = Versions {
        min: u16::from_le_bytes(body.array()?),
        max: u16::from_le_bytes(body.array()?),
        features: u64::from_le_bytes(body.array()?),
    };
    let identity = Identity {
        cluster: u64::from_le_bytes(body.array()?),
        node: u64::from_le_bytes(body.array()?),
        incarnation: u64::from_le_bytes(body.array()?),
        cores: u16::from_le_bytes(body.array()?),
        core: u16::from_le_bytes(body.array()?),
    };
    if versions.min > versions.max || identity.core >= identity.cores {
        return Err(WireError::Malformed);
    }
    Ok((versions, identity))
}

#[cfg(test)]
mod tests {
    use super::{Agreed, Goodbye, Versions};

    fn versions(min: u16, max: u16, features: u64) -> Versions {
        Versions { min, max, features }
    }

    #[test]
    fn the_newest_common_version_is_spoken() {
        let agreed = |version, features| Some(Agreed { version, features });
        for (one, other, expected) in [
            (versions(1, 1, 0b11), versions(1, 3, 0b110), agreed(1, 0b10)),
            (versions(1, 4, 0), versions(3, 9, 1), agreed(4, 0)),
            (versions(1, 2, 7), versions(3, 9, 7), None),
            (versions(5, 5, 7), versions(5, 5, 7), agreed(5, 7)),
        ] {
            assert_eq!(one.agree(other), expected);
            assert_eq!(other.agree(one), expected);
        }
    }

    #[test]
    fn reasons_survive() {
        for byte in 0..=u8::MAX {
            assert_eq!(Goodbye::from_byte(byte).to_byte(), byte);
        }
    }
}
