//! The greeting, by which two connected nodes authenticate each other. Pure: the random challenges are
//! arguments.
//!
//! ```text
//! Greeter                                   Welcome
//!    Hello, challenge ---------------------->  checks the versions, the cluster, and that it isn't itself
//!    <---------- HelloReply, answer, challenge
//!    checks the same, and the answer
//!    Proof: answer ------------------------->  checks the answer
//!    open                                      open
//! ```
//! Invariants:
//! 1. Neither side sends or accepts anything else before the other has proven that it knows the secret.
//! 2. Two nodes that know their clusters speak only if these are the same.
//! 3. A node speaks to none that does not understand its cluster's format level.

use fulmar_cluster::{ClusterId, ClusterSecret, FormatLevel, Incarnation, NodeId, Role};
use fulmar_protocol::node::{
    Challenge, Encoder, FORMAT_LEVEL_2, FORMAT_LEVEL_3, FORMAT_LEVEL_4, Goodbye, Hello, HelloReply,
    Identity, KEEPS_EARLIER, Proof, Purpose, Versions,
};

/// The identity of this node in a greeting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalNode<'s> {
    pub(crate) secret: &'s ClusterSecret,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) format_level: FormatLevel,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// Its number of cores, and the index of this one.
    pub(crate) cores: u16,
    pub(crate) core: u16,
}

/// The node at the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AuthenticatedNode {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// The index of its core, and how many it has.
    pub(crate) core: u16,
    pub(crate) cores: u16,
    pub(crate) purpose: Purpose,
    /// Commands from its earlier connections may still be executed.
    pub(crate) keeps_earlier: bool,
    /// The highest that it understands.
    pub(crate) format_level: FormatLevel,
}

/// Why two nodes refuse each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// They have no common version, or one does not understand the cluster's format level.
    Version,
    /// They belong to different clusters.
    OtherCluster,
    /// The other node does not know the secret.
    Proof,
    /// It is this node itself.
    Itself,
    /// It is not the expected node, but another one that has the address now.
    OtherNode,
}

impl Refusal {
    /// The goodbye for the other side.
    pub(crate) fn goodbye(self) -> Option<Goodbye> {
        match self {
            Self::Version => Some(Goodbye::Version),
            Self::OtherCluster => Some(Goodbye::OtherCluster),
            Self::Proof => Some(Goodbye::Proof),
            Self::Itself => Some(Goodbye::Itself),
            // The other node is not at fault.
            Self::OtherNode => None,
        }
    }

    /// Why the other side refused this node, by its goodbye.
    pub(crate) fn of(goodbye: Goodbye) -> Option<Self> {
        match goodbye {
            Goodbye::Version => Some(Self::Version),
            Goodbye::OtherCluster => Some(Self::OtherCluster),
            Goodbye::Proof => Some(Self::Proof),
            Goodbye::Itself => Some(Self::Itself),
            _ => None,
        }
    }
}

impl LocalNode<'_> {
    fn identity(&self) -> Identity {
        Identity {
            cluster: self.cluster.map_or(0, |cluster| cluster.0),
            node: self.node.0,
            incarnation: self.incarnation.0,
            cores: self.cores,
            core: self.core,
        }
    }

    /// Whether this node accepts another with these versions and identity.
    fn check_identity(&self, versions: Versions, identity: Identity) -> Result<(), Refusal> {
        if Versions::own(0).agree(versions).is_none()
            || format_level_of(versions) < self.format_level
        {
            return Err(Refusal::Version);
        }
        if identity.node == self.node.0 {
            return Err(Refusal::Itself);
        }
        match self.cluster {
            Some(cluster) if identity.cluster != 0 && identity.cluster != cluster.0 => {
                Err(Refusal::OtherCluster)
            }
            _ => Ok(()),
        }
    }
}

const FORMAT_LEVELS: u64 = FORMAT_LEVEL_2 | FORMAT_LEVEL_3 | FORMAT_LEVEL_4;

fn format_level_of(versions: Versions) -> FormatLevel {
    match versions.features & FORMAT_LEVELS {
        FORMAT_LEVELS => FormatLevel::MERGES,
        levels if levels == FORMAT_LEVEL_2 | FORMAT_LEVEL_3 => FormatLevel::RECEIPTS,
        FORMAT_LEVEL_2 => FormatLevel::EFFECTS,
        _ => FormatLevel::FIRST,
    }
}

/// The side that connects.
#[derive(Debug)]
pub(crate) struct Greeter {
    challenge: Challenge,
    purpose: Purpose,
}

impl Greeter {
    /// Writes Hello. `features` are those of this connection.
    pub(crate) fn new(
        own: &LocalNode<'_>,
        purpose: Purpose,
        features: u64,
        challenge: Challenge,
        out: &mut Vec<u8>,
    ) -> Self {
        Encoder::new(out).hello(&Hello {
            versions: Versions::own(features | FORMAT_LEVELS),
            identity: own.identity(),
            purpose,
            challenge,
        });
        Self { challenge, purpose }
    }

    /// Checks the other side's answer and identity, and writes Proof.
    ///
    /// # Errors
    /// The other side is refused; nothing was written.
    pub(crate) fn handle_reply(
        &self,
        reply: &HelloReply,
        own: &LocalNode<'_>,
        expected: Option<NodeId>,
        out: &mut Vec<u8>,
    ) -> Result<AuthenticatedNode, Refusal> {
        let checked = own.check_identity(reply.versions, reply.identity);
        if checked == Err(Refusal::Version) {
            return Err(Refusal::Version);
        }
        let is_answer = own
            .secret
            .is_answer(&self.challenge, Role::Server, &reply.proof);
        if !is_answer {
            return Err(Refusal::Proof);
        }
        checked?;
        if expected.is_some_and(|expected| expected.0 != reply.identity.node) {
            return Err(Refusal::OtherNode);
        }
        let proof = own.secret.answer(&reply.challenge, Role::Client);
        Encoder::new(out).proof(&Proof(proof));
        Ok(AuthenticatedNode {
            node: NodeId(reply.identity.node),
            incarnation: Incarnation(reply.identity.incarnation),
            core: reply.identity.core,
            cores: reply.identity.cores,
            purpose: self.purpose,
            keeps_earlier: false,
            format_level: format_level_of(reply.versions),
        })
    }
}

/// The other side, after Hello has come.
#[derive(Debug)]
pub(crate) struct Welcome {
    hello: Hello,
    challenge: Challenge,
}

impl Welcome {
    /// Answers Hello.
    ///
    /// # Errors
    /// The other side is refused; nothing was written.
    pub(crate) fn new(
        hello: Hello,
        own: &LocalNode<'_>,
        challenge: Challenge,
        out: &mut Vec<u8>,
    ) -> Result<Self, Refusal> {
        own.check_identity(hello.versions, hello.identity)?;
        Encoder::new(out).hello_reply(&HelloReply {
            versions: Versions::own(FORMAT_LEVELS),
            identity: own.identity(),
            challenge,
            proof: own.secret.answer(&hello.challenge, Role::Server),
        });
        Ok(Self { hello, challenge })
    }

    /// Checks whether the other side knows the secret.
    ///
    /// # Errors
    /// It does not.
    pub(crate) fn handle_proof(
        &self,
        proof: &Proof,
        own: &LocalNode<'_>,
    ) -> Result<AuthenticatedNode, Refusal> {
        let is_answer = own
            .secret
            .is_answer(&self.challenge, Role::Client, &proof.0);
        if !is_answer {
            return Err(Refusal::Proof);
        }
        Ok(AuthenticatedNode {
            node: NodeId(self.hello.identity.node),
            incarnation: Incarnation(self.hello.identity.incarnation),
            core: self.hello.identity.core,
            cores: self.hello.identity.cores,
            purpose: self.hello.purpose,
            keeps_earlier: self.hello.versions.features & KEEPS_EARLIER != 0,
            format_level: format_level_of(self.hello.versions),
        })
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{ClusterId, ClusterSecret, FormatLevel, Incarnation, NodeId};
    use fulmar_protocol::node::{Decoded, Decoder, Frame, Purpose};

    use super::{AuthenticatedNode, Greeter, LocalNode, Refusal, Welcome};

    fn own(secret: &ClusterSecret, node: u64, cluster: u64) -> LocalNode<'_> {
        LocalNode {
            secret,
            cluster: (cluster > 0).then_some(ClusterId(cluster)),
            format_level: FormatLevel::NEWEST,
            node: NodeId(node),
            incarnation: Incarnation(7),
            cores: 2,
            core: 1,
        }
    }

    fn frame(bytes: &[u8]) -> Frame<'_> {
        match Decoder::new().decode(bytes) {
            Decoded::Frame { frame, consumed } => {
                assert_eq!(consumed, bytes.len());
                frame
            }
            other => panic!("one frame of a greeting: {other:?}"),
        }
    }

    /// Runs a handshake between two nodes. Returns each side's result, or the side that refused.
    fn greet(
        one: &LocalNode<'_>,
        two: &LocalNode<'_>,
        expected: u64,
    ) -> Result<[AuthenticatedNode; 2], (u8, Refusal)> {
        let (mut to_two, mut to_one) = (Vec::new(), Vec::new());
        let greeter = Greeter::new(one, Purpose::Control, 0, [1; 32], &mut to_two);
        let Frame::Hello(hello) = frame(&to_two) else {
            panic!("it says Hello");
        };
        let welcome = Welcome::new(hello, two, [2; 32], &mut to_one);
        let welcome = welcome.map_err(|refusal| (2, refusal))?;
        let Frame::HelloReply(reply) = frame(&to_one) else {
            panic!("it answers");
        };
        to_two.clear();
        let first = greeter.handle_reply(&reply, one, Some(NodeId(expected)), &mut to_two);
        let first = first.inspect_err(|_| assert!(to_two.is_empty(), "nothing is proven"));
        let first = first.map_err(|refusal| (1, refusal))?;
        let Frame::Proof(proof) = frame(&to_two) else {
            panic!("it proves");
        };
        let second = welcome.handle_proof(&proof, two);
        Ok([first, second.map_err(|refusal| (2, refusal))?])
    }

    #[test]
    fn nodes_that_know_the_secret_learn_who_they_are() {
        let secret = ClusterSecret::new(b"same");
        for clusters in [(5, 5), (0, 5), (5, 0), (0, 0)] {
            let ends = greet(
                &own(&secret, 1, clusters.0),
                &own(&secret, 2, clusters.1),
                2,
            );
            let proven = |node| AuthenticatedNode {
                format_level: FormatLevel::NEWEST,
                node: NodeId(node),
                incarnation: Incarnation(7),
                core: 1,
                cores: 2,
                purpose: Purpose::Control,
                keeps_earlier: false,
            };
            assert_eq!(ends, Ok([proven(2), proven(1)]));
        }
    }

    #[test]
    fn other_secrets_other_clusters_and_a_node_itself_are_refused() {
        let (secret, other) = (ClusterSecret::new(b"ours"), ClusterSecret::new(b"theirs"));
        let (one, two) = (own(&secret, 1, 5), own(&secret, 2, 5));
        let foreign = own(&other, 2, 0);
        assert_eq!(greet(&one, &foreign, 2), Err((1, Refusal::Proof)));
        assert_eq!(greet(&one, &two, 3), Err((1, Refusal::OtherNode)));
        assert_eq!(greet(&one, &one, 1), Err((2, Refusal::Itself)));
        let far = own(&secret, 2, 6);
        assert_eq!(greet(&one, &far, 2), Err((2, Refusal::OtherCluster)));
    }

    #[test]
    fn an_answer_to_another_challenge_proves_nothing() {
        let (secret, other) = (ClusterSecret::new(b"ours"), ClusterSecret::new(b"theirs"));
        let (two, liar) = (own(&secret, 2, 5), own(&other, 1, 5));
        let mut out = Vec::new();
        Greeter::new(&liar, Purpose::Forward, 0, [1; 32], &mut out);
        let Frame::Hello(hello) = frame(&out) else {
            panic!("it says Hello");
        };
        let mut reply = Vec::new();
        let welcome = Welcome::new(hello, &two, [2; 32], &mut reply).expect("not known yet");
        let Frame::HelloReply(reply) = frame(&reply) else {
            panic!("it answers");
        };
        // A node does not accept its own proof when it is echoed back.
        let echoed = fulmar_protocol::node::Proof(reply.proof);
        assert_eq!(welcome.handle_proof(&echoed, &two), Err(Refusal::Proof));
        // A proof is valid only for its challenge, even with the same secret.
        let greeter = Greeter {
            challenge: [9; 32],
            purpose: Purpose::Forward,
        };
        let one = own(&secret, 1, 5);
        let refused = greeter.handle_reply(&reply, &one, None, &mut Vec::new());
        assert_eq!(refused, Err(Refusal::Proof));
    }

    #[test]
    fn versions_that_do_not_meet_are_told_first() {
        let secret = ClusterSecret::new(b"");
        let (one, two) = (own(&secret, 1, 5), own(&secret, 2, 6));
        let mut out = Vec::new();
        Greeter::new(&one, Purpose::Forward, 0, [1; 32], &mut out);
        let Frame::Hello(mut hello) = frame(&out) else {
            panic!("it says Hello");
        };
        hello.versions.min = 60_000;
        hello.versions.max = 60_001;
        let refused = Welcome::new(hello, &two, [2; 32], &mut Vec::new());
        assert_eq!(refused.map(|_| ()), Err(Refusal::Version));
    }
}
