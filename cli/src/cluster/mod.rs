//! `fulmar cluster`: operator commands for a running cluster, over RESP.
//!
//! A thin client: it sends `CLUSTER` subcommands to a node and shows the replies. The nodes make all decisions, and
//! continue without it.

mod layout;
mod progress;
mod requests;
mod status;
mod stop;
mod verify;

use clap::{Args, Subcommand};

use crate::node::NodeError;
use crate::settings::LayoutName;
use crate::tool::{Ending, Target};

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show members, range moves, missing copies and replication lag
    Status {
        #[command(flatten)]
        target: Target,
        /// Print the node's raw JSON status
        #[arg(long)]
        json: bool,
    },
    /// Compare checksums of the reachable copies of every range; exit with 1 if any differ or can't be compared
    Verify {
        #[command(flatten)]
        target: Target,
        /// Maximum number of times to check a range that differs or is being written to
        #[arg(long, default_value_t = 10)]
        attempts: u32,
    },
    /// Hand a node's ranges over to the rest of the cluster, then stop the node
    Drain {
        #[command(flatten)]
        target: Target,
        /// Start draining and return immediately
        #[arg(long)]
        no_wait: bool,
    },
    /// Pause writes and stop the whole cluster. Each node saves a snapshot, so all need --snapshot-dir. You can restart the nodes in any order
    Stop {
        #[command(flatten)]
        target: Target,
    },
    /// Promote a node to primary of every range that it replicates. In the layout spread, the cluster later evens out the primaries again
    Failover {
        #[command(flatten)]
        target: Target,
        /// Start the failover and return immediately
        #[arg(long)]
        no_wait: bool,
    },
    /// Rebalance ranges across nodes now, or pause rebalancing
    Rebalance {
        #[command(flatten)]
        target: Target,
        /// Slow the moves down: each core sends at most 32 MiB/s. In the layout spread, each node also receives at most N ranges at a time
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        limit: Option<u16>,
        /// Finish the moves in progress, but start no new ones, not even to replace lost replicas; run again without --cancel to resume
        #[arg(long, conflicts_with = "limit")]
        cancel: bool,
        /// Send the request and return immediately
        #[arg(long)]
        no_wait: bool,
    },
    /// Change the layout without downtime: spread the keys over all nodes, or make one node the primary of all keys
    Layout {
        /// The new layout
        layout: LayoutName,
        #[command(flatten)]
        target: Target,
        /// Return once the cluster has agreed on the change, before the keys have moved
        #[arg(long)]
        no_wait: bool,
    },
    /// Make a new cluster of the surviving nodes, if they have no quorum and the other nodes are gone for good
    Adopt {
        #[command(flatten)]
        target: Target,
    },
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, NodeError> {
    match &arguments.command {
        Command::Status { target, json } => {
            let mut node = target.connect()?;
            let text = node.status_text()?;
            if *json {
                outln!("{text}");
            } else {
                out!(
                    "{}",
                    status::table(&node.read_status(&text)?, node.address())
                );
            }
            Ok(Ending::Well)
        }
        Command::Verify { target, attempts } => verify::run(target.connect()?, *attempts),
        Command::Drain { target, no_wait } => progress::drain(target.connect_to_first()?, !no_wait),
        Command::Failover { target, no_wait } => {
            progress::fail_over(target.connect_to_first()?, !no_wait)
        }
        Command::Rebalance {
            target,
            limit,
            cancel,
            no_wait,
        } => {
            let wanted = match (cancel, limit) {
                (true, _) => progress::Moves::Cancel,
                (false, limit) => progress::Moves::Go(*limit),
            };
            progress::rebalance(target.connect()?, &wanted, !no_wait)
        }
        Command::Layout {
            layout,
            target,
            no_wait,
        } => layout::run(target.connect()?, (*layout).into(), !no_wait),
        Command::Stop { target } => stop::run(target.connect()?),
        Command::Adopt { target } => progress::adopt(target.connect()?),
    }
}
