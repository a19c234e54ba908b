//! Where the other members were last seen: a text file in the node directory, a line for each.
//!
//! ```text
//! 764a3267b1b605e6 10.0.0.2:16379 cache-1:16379
//! ```
//! These are only hints, so a line that can't be read is skipped, and so is a missing file.

use std::collections::BTreeMap;
use std::fmt::Write;

use fulmar_cluster::NodeId;
use fulmar_cluster::membership::Identity;

use crate::config::endpoint::Endpoint;

/// Each member's address, and its announced host if that is another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remembered(pub(super) BTreeMap<NodeId, Vec<Endpoint>>);

impl Remembered {
    pub(super) fn endpoints_of(identity: &Identity) -> Vec<Endpoint> {
        let address = identity.cluster_address;
        let named = format!("{}:{}", identity.announce_host.as_str(), address.port());
        let mut endpoints = vec![address.into()];
        endpoints.extend(named.parse::<Endpoint>());
        endpoints.dedup();
        endpoints
    }

    pub(crate) fn decode(text: &str) -> Self {
        let member = |line: &str| {
            let mut words = line.split_ascii_whitespace();
            let node = NodeId(u64::from_str_radix(words.next()?, 16).ok()?);
            Some((
                node,
                words.filter_map(|word| word.parse().ok()).take(2).collect(),
            ))
        };
        Self(text.lines().filter_map(member).collect())
    }

    pub(super) fn encode(&self) -> String {
        let mut text = String::new();
        for (node, endpoints) in &self.0 {
            let words: Vec<String> = endpoints.iter().map(Endpoint::to_string).collect();
            writeln!(text, "{:016x} {}", node.0, words.join(" ")).expect("a String takes any text");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::Remembered;

    #[test]
    fn the_file_survives_and_damaged_lines_are_skipped() {
        let text = "000000000000000a 10.0.0.2:16379 cache-1:16379\n00000000000000ff [::1]:7\n";
        assert_eq!(Remembered::decode(text).encode(), text);
        let damaged = format!("no member\r\n\n{}", text.replace("]:7", "]:7 torn"));
        assert_eq!(Remembered::decode(&damaged).encode(), text);
    }
}
