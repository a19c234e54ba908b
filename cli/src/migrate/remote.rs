//! The other end of a migration: the server of `import --from` or `export --to`.

use fulmar::login::Login;

use super::{Done, Failure};
use crate::node::{Node, NodeError, REPLY_MAX};

pub(super) struct Remote<'u> {
    /// Its TLS flags begin with this one's name.
    pub(super) flag: &'static str,
    pub(super) url: &'u str,
    pub(super) login: Login,
}

impl Remote<'_> {
    pub(super) fn connect(self) -> Done<Node> {
        let url = self.url;
        self.connect_to(url)
    }

    /// Connects to any node of its cluster.
    pub(super) fn connect_to(mut self, address: &str) -> Done<Node> {
        self.login.take_from(self.url).map_err(NodeError::Login)?;
        // With TLS 1.3 only the first reply tells whether a certificate is wanted.
        let greet = |mut node: Node| match node.query::<()>(&["PING"], REPLY_MAX) {
            Ok(()) | Err(NodeError::Refused { .. }) => Ok(node),
            Err(error) => Err(error),
        };
        let flag = self.flag;
        Node::connect(address, &self.login)
            .and_then(greet)
            .map_err(|error| match error {
                error @ (NodeError::Certificate { .. } | NodeError::Login(_)) => {
                    Failure::Other(error.to_string().replace("--tls", flag))
                }
                NodeError::Address(address) => Failure::Other(format!(
                    "{flag} {address}: expected a host that resolves, and a port"
                )),
                other => other.into(),
            })
    }
}
