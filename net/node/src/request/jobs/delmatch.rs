//! DELMATCH: goes through the ranges in short steps, on all nodes at once.
//!
//! A cursor means something only to one primary, and a failover may bring deleted keys back. So a range begins again
//! whenever its term has changed, and the reply waits until the replicas have all deletions.

use fulmar_cluster::topology::Branch;
use fulmar_cluster::{Epoch, FormatLevel, Range, Time};
use fulmar_commands::table::CommandId;
use fulmar_commands::{STEP_KEYS, integer, is};
use fulmar_protocol::CommandError;
use fulmar_protocol::resp::{Token, next_token};

use super::wait::Acknowledged;
use crate::cluster::route::ClusterRoute;
use crate::cluster::view::{Owner, View};
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::Reply;
use crate::request::writes::Writes;
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

/// It gives up after so long without progress.
const PATIENCE_MS: u64 = 30_000;
/// The pause after a step has failed, and the time between two looks at the topology while it waits for replicas.
const RETRY_MS: u64 = 100;

pub(crate) struct Deletion {
    pattern: Vec<u8>,
    is_dry: bool,
    ranges: Vec<Progress>,
    /// The topology by which the lanes were made.
    epoch: Option<(Epoch, Option<Branch>)>,
    lanes: Vec<Lane>,
    acknowledged: Option<Acknowledged>,
    failure: Option<CommandError>,
    deadline: Time,
    has_advanced: bool,
}

struct Progress {
    range: Range,
    term: Epoch,
    /// `None` at its end.
    cursor: Option<u64>,
    count: i64,
}

/// The unfinished ranges of one node, as places among all. The last is under way.
struct Lane {
    owner: Owner,
    places: Vec<usize>,
    /// The number of its step in flight.
    part: Option<usize>,
    has_failed: bool,
    not_before: Time,
}

pub(super) fn begin(
    args: &[&[u8]],
    _: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    let (mut options, mut is_dry, mut remainder, mut divisor) = (&args[2..], false, 0, 1);
    while !options.is_empty() {
        match options {
            [name, rest @ ..] if is(name, b"DRYRUN") => (options, is_dry) = (rest, true),
            [name, index, count, rest @ ..] if is(name, b"PART") => {
                (options, remainder, divisor) = (rest, integer(index)?, integer(count)?);
                if !(0..divisor).contains(&remainder) || divisor > u16::MAX.into() {
                    return Err(CommandError::Other(
                        "PART needs a count from 1 to 65535, and an index from 0 to count - 1",
                    )
                    .into());
                }
            }
            _ => return Err(CommandError::Syntax.into()),
        }
    }
    let ranges = Range::all().filter(|range| i64::from(range.index()) % divisor == remainder);
    Ok(Box::new(Deletion {
        pattern: args[1].to_vec(),
        is_dry,
        ranges: ranges
            .map(|range| Progress {
                range,
                term: Epoch(0),
                cursor: Some(0),
                count: 0,
            })
            .collect(),
        epoch: None,
        lanes: Vec::new(),
        acknowledged: None,
        failure: None,
        deadline: context.now().plus_ms(PATIENCE_MS),
        has_advanced: false,
    }))
}

impl Job for Deletion {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if std::mem::take(&mut self.has_advanced) {
            self.deadline = context.now().plus_ms(PATIENCE_MS);
        }
        if context.dispatcher.process().is_stopping() {
            return Err(CommandError::Other(
                "DELMATCH is incomplete: this node is stopping; send it again",
            )
            .into());
        }
        if client.checks.is_restricted {
            client.admit(
                CommandId::DELMATCH.spec(),
                &[b"DELMATCH", &self.pattern],
                context,
            )?;
        }
        match self.advance(client, context) {
            Ok(()) => {}
            Err(Halt::Refuse(error @ CommandError::Other(_))) => return Err(error.into()),
            Err(_) if context.now() >= self.deadline => {
                return Err(CommandError::Other("DELMATCH is incomplete: some keys could not be reached for 30 s; send it again").into());
            }
            Err(Halt::Wait(event)) if event != Event::Cluster => return Err(event.into()),
            // A lost quorum or a long script may pass, too.
            Err(_) => return Err(Event::Tick.into()),
        }
        let count = self
            .ranges
            .iter()
            .fold(0, |sum: i64, one| sum.saturating_add(one.count));
        context.reply(CommandId::DELMATCH, form, |sink| sink.integer(count));
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        if let Some(acknowledged) = &mut self.acknowledged {
            return acknowledged.handle_reply(part, reply);
        }
        let Some(lane) = self.lanes.iter_mut().find(|lane| lane.part == Some(part)) else {
            return;
        };
        let mut rest = match &reply {
            Reply::Bytes(bytes) => &bytes[..],
            _ => &[],
        };
        lane.part = None;
        match [(); 3].map(|()| next_token(&mut rest)) {
            [
                Some(Token::Array(2)),
                Some(Token::Integer(cursor)),
                Some(Token::Integer(count)),
            ] => {
                let one = &mut self.ranges[*lane.places.last().expect("it had a step")];
                (one.cursor, one.count) = (
                    (cursor != 0).then_some(cursor.cast_unsigned()),
                    one.count.saturating_add(count),
                );
                lane.places.pop_if(|_| cursor == 0);
                self.has_advanced = true;
            }
            [Some(Token::Error(text)), ..] if text.starts_with(b"ERR unknown") => {
                self.failure = Some(CommandError::Other(
                    "a node does not know DELMATCH; upgrade it first",
                ));
            }
            _ => lane.has_failed = true,
        }
    }

    fn heap_bytes(&self) -> usize {
        self.pattern.len() + self.ranges.len() * (size_of::<Progress>() + size_of::<usize>())
    }
}

impl Deletion {
    fn advance(&mut self, client: &mut Client, context: &mut Context<'_, '_>) -> Attempt {
        self.failure.take().map_or(Ok(()), Err)?;
        let view = match context.dispatcher.nodes() {
            Some(nodes) => client
                .require_serving(true, |_| ClusterRoute::Split, nodes)
                .map(|_| nodes.view().cloned())?,
            None => None,
        };
        // What a minority deletes comes back, unless its branch is merged.
        let is_in_branch = view.as_ref().is_some_and(|view| {
            view.topology().branch().is_some()
                && view.topology().format_level() >= FormatLevel::MERGES
        });
        if !is_in_branch
            && view
                .as_ref()
                .is_some_and(|view| view.cluster.status().is_provisional)
        {
            return Err(Event::Cluster.into());
        }
        self.follow(view.as_deref());
        self.lanes.retain(|lane| !lane.places.is_empty());
        if self.lanes.is_empty() {
            return view
                .filter(|_| !self.is_dry && !is_in_branch)
                .map_or(Ok(()), |view| self.await_replicas(&view, context));
        }
        let (now, mut event) = (context.now(), Event::Reply);
        for index in 0..self.lanes.len() {
            let lane = &mut self.lanes[index];
            if std::mem::take(&mut lane.has_failed) {
                lane.not_before = now.plus_ms(RETRY_MS);
            }
            let next = match lane.part {
                Some(_) => continue,
                None if now < lane.not_before => Event::Tick,
                None => match self.take_step(client, index, context) {
                    Ok(()) if self.lanes[index].part.is_some() => continue,
                    Ok(()) => Event::Step,
                    Err(Halt::Wait(Event::Turn)) => Event::Step,
                    // If it waits for a shard, it is called earlier.
                    Err(_) => Event::Tick,
                },
            };
            event = if event == Event::Step { event } else { next };
        }
        Err(event.into())
    }

    fn take_step(
        &mut self,
        client: &mut Client,
        index: usize,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let lane = &mut self.lanes[index];
        let one = &self.ranges[*lane.places.last().expect("empty lanes were removed")];
        let (cursor, count) = (
            one.cursor.unwrap_or(0).to_string(),
            STEP_KEYS[usize::from(lane.owner != Owner::Own)].to_string(),
        );
        let (key, user) = (one.range.any_key().as_bytes(), client.state.user.clone());
        let mode: &[u8] = if self.is_dry { b"COUNT" } else { b"DELETE" };
        let mut args: Vec<&[u8]> = vec![
            b"CLUSTER",
            b"DELSTEP",
            key,
            cursor.as_bytes(),
            count.as_bytes(),
            mode,
            &self.pattern,
        ];
        args.extend(user.deletable());
        let (part, reply) =
            client.execute_at(lane.owner, (CommandId::CLUSTER_DELSTEP, &args), context)?;
        lane.part = Some(part);
        if let Some(reply) = reply {
            self.handle_reply(part, reply);
        }
        Ok(())
    }

    /// As WAIT does, for as many replicas as all ranges have.
    fn await_replicas(&mut self, view: &View, context: &mut Context<'_, '_>) -> Attempt {
        let (needed, mut writes) = (view.cluster.replicas_count_min(), Writes::new(view));
        self.ranges
            .iter()
            .for_each(|one| writes.note(one.range, view));
        let deadline = context.now().plus_ms(10 * RETRY_MS);
        let acknowledged = self
            .acknowledged
            .get_or_insert_with(|| Acknowledged::new(needed, Some(deadline)));
        if acknowledged.count_replicas(Some(&mut writes), context)? < needed {
            self.acknowledged = None;
            return Err(Event::Tick.into());
        }
        Ok(())
    }

    /// Divides what is left by the present topology.
    fn follow(&mut self, view: Option<&View>) {
        let epoch = view.map_or(Epoch(0), |view| view.topology().epoch());
        let branch = view.and_then(|view| view.topology().branch());
        if self.epoch == Some((epoch, branch)) {
            return;
        }
        // Terms don't tell the primaries of branches apart.
        let is_other_side = self.epoch.is_some_and(|(_, before)| before != branch);
        let mut old = std::mem::take(&mut self.lanes);
        (self.epoch, self.acknowledged) = (Some((epoch, branch)), None);
        for (place, one) in self.ranges.iter_mut().enumerate() {
            let (owner, term) = view.map_or((Owner::Own, epoch), |view| {
                (
                    view.owner(one.range),
                    view.topology().copies(one.range).term,
                )
            });
            if std::mem::replace(&mut one.term, term) != term || is_other_side {
                (one.cursor, one.count) = (Some(0), one.count * i64::from(!self.is_dry));
                old.retain(|lane| lane.places.last() != Some(&place));
            }
            match self.lanes.iter_mut().find(|lane| lane.owner == owner) {
                _ if one.cursor.is_none() => {}
                Some(lane) => lane.places.push(place),
                None => self.lanes.push(Lane {
                    owner,
                    places: vec![place],
                    part: None,
                    has_failed: false,
                    not_before: Time(0),
                }),
            }
        }
        // A step in flight counts only if its range has stayed.
        for before in old.iter().filter(|lane| lane.part.is_some()) {
            if let (Some(lane), Some(&place)) = (
                self.lanes
                    .iter_mut()
                    .find(|lane| lane.owner == before.owner),
                before.places.last(),
            ) {
                lane.places.sort_by_key(|&other| other == place);
                lane.part = before.part;
            }
        }
    }
}
