//! CLUSTER and related commands: the cluster as its clients see it.
//!
//! Common clients assume that an endpoint keeps its role. So a node has two of them on the map, each with its
//! own port and id: one as a primary, and one for reads of its replicas. NODES and SHARDS list the replica
//! endpoint below one primary, although it has replicas of several; SLOTS lists all.
//!
//! ```text
//! endpoint's id:  cccccccccccccccc nnnnnnnnnnnnnnnn rrrrrrrr   40 hexadecimal digits
//!                 cluster          node             role: 0 primary, 1 replica, 2 + index: a core
//! ```
//!
//! With `--core-ports`, each core is on the map as a primary in the place of its node.
//!
//! `operate.rs` has the commands for operators that Redis lacks.
//!
//! A [`ClusterView`] is immutable; the server makes a new one when anything in it changes. The three maps
//! depend on nothing else, so [`ClusterView::render`] needs to run only once per view and version of RESP.

use std::sync::Arc;

use fulmar_cluster::{Range, SLOTS_COUNT, SLOTS_PER_RANGE, ShardIndex, Slot};
use fulmar_commands::server::ClusterCommand;
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Now, parse_ranges};

use super::NodeHandle;
use super::operate::parse_moves;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::{Endpoint, EndpointId, MapPorts};
use crate::cluster::map::view::ClusterView;
use crate::cluster::operator_requests::AdminRequest;

/// The most keys that one CLUSTER GETKEYSINSLOT returns, whatever its count is.
pub(crate) const SLOT_KEYS_MAX: usize = 10_000;
/// The number of items that a walk over a slot reads from the engine at a time.
const WALK_BATCH: usize = 1_024;

/// Calls `visit` with the live keys of a slot until it returns `false`. The slot's shard must be held.
///
/// Looks at all items of the slot's range.
fn visit_slot(
    node: &mut NodeHandle<'_, '_>,
    slot: u16,
    now: Now,
    visit: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<(), CommandError> {
    let range = Range::from_index(slot / SLOTS_PER_RANGE).ok_or(CommandError::InvalidSlot)?;
    let home = node.process().homes.home(range);
    let tokens = node.tokens.as_mut().filter(|tokens| tokens.holds(home));
    let (shard, range) = (
        tokens.ok_or(CommandError::TryAgain)?.shard(home),
        range.index(),
    );
    let mut cursor = 0;
    let mut goes_on = true;
    while goes_on {
        let mut visit_item = |item: fulmar_engine::Item<'_>| {
            if goes_on && Slot::of(item.key()).number() == slot {
                goes_on = visit(item.key());
            }
        };
        cursor = shard
            .cache()
            .walk_range(range, cursor, WALK_BATCH, now.time, &mut visit_item);
        goes_on &= cursor != 0;
    }
    Ok(())
}

/// The cluster, or the error if the node has none.
pub(super) fn require(node: &NodeHandle<'_, '_>) -> Result<Arc<ClusterView>, CommandError> {
    node.cluster().ok_or_else(|| match &node.process().cluster {
        Some(shared) => {
            let why = shared.admin.status().waiting_for;
            CommandError::NoClusterYet(why.unwrap_or_else(|| "it has just started".into()).into())
        }
        None => CommandError::ClusterDisabled,
    })
}

/// Answers CLUSTER's subcommands.
pub(super) fn answer(
    command: &ClusterCommand<'_>,
    client: &mut ClientState,
    node: &mut NodeHandle<'_, '_>,
    now: Now,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let mut view = require(node)?;
    if client.map_ports() != MapPorts::Usual {
        view = Arc::new(view.with_ports(client.map_ports()));
    }
    match *command {
        ClusterCommand::Map(_) | ClusterCommand::Info
            if client.sees_one_server(node.process().is_whole()) =>
        {
            return Err(CommandError::ClusterDisabled);
        }
        ClusterCommand::Map(map) => {
            view.note_map_read(map, client);
            view.reply_map(map, client.endpoint, reply);
        }
        ClusterCommand::MyId => {
            let id = view.endpoint_id(view.own, view.own_view.listed(client.endpoint));
            reply.bulk(id.to_string().as_bytes());
        }
        ClusterCommand::MyShardId => {
            reply.bulk(
                view.endpoint_id(view.own, Endpoint::Primary)
                    .to_string()
                    .as_bytes(),
            );
        }
        ClusterCommand::Info => {
            let mut text = String::new();
            view.write_info(&mut text).expect("a String takes any text");
            reply.verbatim(&text);
        }
        ClusterCommand::KeySlot { key } => reply.integer(Slot::of(key).number().into()),
        ClusterCommand::CountKeysInSlot { slot } => {
            let slot = parse_i64(slot).ok_or(CommandError::NotAnInteger)?;
            let slot = slot_of_number(slot).ok_or(CommandError::InvalidSlot)?;
            let mut count = 0;
            visit_slot(node, slot, now, &mut |_| {
                count += 1;
                true
            })?;
            reply.integer(count);
        }
        ClusterCommand::GetKeysInSlot { slot, count } => {
            get_keys_in_slot(slot, count, node, now, reply)?;
        }
        ClusterCommand::CountFailureReports { id } => {
            let (rank, _) = find(&view, id)?;
            let is_heard = rank.is_none_or(|rank| view.members[rank].is_heard());
            reply.integer(i64::from(!is_heard));
        }
        ClusterCommand::Replicas { id } => match find(&view, id)? {
            (_, Endpoint::Replica) => return Err(CommandError::NotAMaster),
            (_, Endpoint::Core(ShardIndex(1..))) => reply.array(0),
            (rank, _) => view.reply_replicas(rank, client.endpoint, reply),
        },
        ClusterCommand::Failover { argv } => {
            check_failover_options(argv)?;
            if client.endpoint != Endpoint::Replica {
                return Err(CommandError::FailoverNotReplica);
            }
            node.fail_over()?;
            reply.ok();
        }
        ClusterCommand::Status => {
            let text = view.status_text(&node.progress(now));
            reply.verbatim(&text);
        }
        ClusterCommand::Freeze => reply.integer(node.freeze()?.cast_signed()),
        ClusterCommand::Adopt if !view.is_founder_of_branch() => {
            return Err(CommandError::NoBranch);
        }
        ClusterCommand::Adopt => {
            node.submit(AdminRequest::Adopt)?;
            reply.ok();
        }
        ClusterCommand::Branch
            if view.topology().branch().is_none()
                && node
                    .process()
                    .cluster
                    .as_ref()
                    .is_some_and(|shared| shared.serving().executes(true)) =>
        {
            return Err(CommandError::script(
                "ERR this node takes writes, so CLUSTER BRANCH is not needed",
            ));
        }
        ClusterCommand::Branch => {
            node.submit(AdminRequest::Branch)?;
            reply.ok();
        }
        ClusterCommand::Drain => {
            node.process().leave();
            reply.ok();
        }
        ClusterCommand::Rebalance { options } => {
            node.submit(AdminRequest::Rebalance(parse_moves(options)?))?;
            reply.ok();
        }
        ClusterCommand::Layout(layout) => {
            node.change_layout(layout)?;
            reply.ok();
        }
        ClusterCommand::Plain => {
            client.is_cluster_client = false;
            client.is_readonly = false;
            reply.ok();
        }
        // Valid arguments never come here: with them the command is executed in slices.
        ClusterCommand::Digest { ranges } => {
            parse_ranges(ranges)?;
            return Err(CommandError::TryAgain);
        }
    }
    Ok(())
}

fn slot_of_number(number: i64) -> Option<u16> {
    let slot = u16::try_from(number).ok()?;
    (slot < SLOTS_COUNT).then_some(slot)
}

fn get_keys_in_slot(
    slot: &[u8],
    count: &[u8],
    node: &mut NodeHandle<'_, '_>,
    now: Now,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let slot = parse_i64(slot).ok_or(CommandError::NotAnInteger)?;
    let count = parse_i64(count).ok_or(CommandError::NotAnInteger)?;
    let slot = slot_of_number(slot).ok_or(CommandError::InvalidSlotOrCount)?;
    let count = usize::try_from(count).map_err(|_| CommandError::InvalidSlotOrCount)?;
    let count = count.min(SLOT_KEYS_MAX);
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    if count > 0 {
        visit_slot(node, slot, now, &mut |key| {
            keys.push(key.into());
            keys.len() < count
        })?;
    }
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
    Ok(())
}

/// The index of the member with this endpoint id, and which endpoint it is. The index is `None` for this node
/// while it is not a member yet.
fn find(view: &ClusterView, text: &[u8]) -> Result<(Option<usize>, Endpoint), CommandError> {
    let unknown = || CommandError::unknown_node(text);
    let id = EndpointId::parse(text).ok_or_else(unknown)?;
    let rank = view.topology.rank(id.node);
    let member = rank
        .map(|rank| &view.members[rank])
        .or_else(|| (id.node == view.own).then_some(&view.own_view));
    let is_known = member
        .is_some_and(|member| id.endpoint.number() < 2 + u32::from(member.ports().cores_count));
    if is_known && id.cluster == view.topology.cluster() {
        Ok((rank, id.endpoint))
    } else {
        Err(unknown())
    }
}

/// FORCE and TAKEOVER change nothing: a dead primary is replaced anyway, and never without a vote.
fn check_failover_options(argv: &[&[u8]]) -> Result<(), CommandError> {
    match argv {
        [_, _] => Ok(()),
        [_, _, mode]
            if mode.eq_ignore_ascii_case(b"FORCE") || mode.eq_ignore_ascii_case(b"TAKEOVER") =>
        {
            Ok(())
        }
        [_, _, _] => Err(CommandError::Syntax),
        _ => {
            let subcommand = argv.get(1).copied().unwrap_or_default();
            Err(CommandError::arity_of(subcommand, "CLUSTER HELP"))
        }
    }
}
