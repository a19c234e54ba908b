//! What the commands that talk to a running node have in common: its address, and their exit codes.

use std::fmt::Display;
use std::process::ExitCode;

use clap::Args;
use fulmar::login::Login;

use crate::node::{Node, NodeError};

/// Copies differ, or the requested operation did not complete.
const UNWELL: u8 = 1;
/// The arguments are invalid. This is clap's code too.
pub(crate) const INVALID: u8 = 2;
/// A node is unreachable or refuses the request.
pub(crate) const FAILED: u8 = 3;
/// Ctrl-C. An operation of the cluster continues.
const INTERRUPTED: u8 = 130;

/// The node to connect to.
#[derive(Args)]
pub(crate) struct Target {
    /// RESP address of a node, or its redis:// or rediss:// URL. Several, separated by commas, are tried in order, but drain and failover use only the first
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:6379",
        env = "FULMAR_NODE"
    )]
    node: Vec<String>,
    #[command(flatten)]
    login: Login,
}

impl Target {
    /// Connects to the first node that answers.
    pub(crate) fn connect(&self) -> Result<Node, NodeError> {
        let mut failure = None;
        for address in &self.node {
            match Node::connect(address, &self.login) {
                Ok(node) if self.node.len() == 1 => return Ok(node),
                // A stalled node still accepts connections.
                Ok(mut node) => match node.require_answer() {
                    Ok(()) => return Ok(node),
                    Err(error) => failure = Some(error),
                },
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.expect("clap gives at least one"))
    }

    /// For a command that acts on the node itself, so that no other one may stand in for it.
    pub(crate) fn connect_to_first(&self) -> Result<Node, NodeError> {
        Node::connect(&self.node[0], &self.login)
    }
}

/// The outcome of a command that ran without an error.
pub(crate) enum Ending {
    Well,
    Unwell,
    Interrupted,
}

/// Reports an error in one line.
pub(crate) fn exit_code(result: Result<Ending, impl Display>) -> ExitCode {
    match result {
        Ok(Ending::Well) => ExitCode::SUCCESS,
        Ok(Ending::Unwell) => ExitCode::from(UNWELL),
        Ok(Ending::Interrupted) => ExitCode::from(INTERRUPTED),
        Err(error) => {
            errln!("fulmar: {error}");
            ExitCode::from(FAILED)
        }
    }
}
