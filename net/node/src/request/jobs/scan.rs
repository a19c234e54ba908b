//! A plain client's SCAN in a cluster, and its KEYS, which is a SCAN to the end.
//!
//! A call first asks the primary of the cursor's range. If that range ends, it asks all nodes at once for their next ranges,
//! since these may be nearly empty. The next cursor is the lowest at which a node has stopped.

use std::collections::{BTreeMap, BTreeSet};

use fulmar_cluster::{FormatLevel, Range, RangeSet, Time};
use fulmar_commands::table::CommandId;
use fulmar_commands::{ScanOptions, scan_cursor};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_cursor;
use fulmar_protocol::resp::{Encoder, RespVersion, Token, next_token};
use fulmar_shard::{KeyList, Keyspace, RangeCursor, SCAN_COUNT_MAX, ShardMask};

use crate::cluster::route::ClusterRoute;
use crate::cluster::view::View;
use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::{FORWARD_MS_MAX, Reply};
use crate::forward::node_request::{NodeRequest, ScanRequest};
use crate::request::{Client, Context, Job};
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;

/// KEYS looks at so many at a time. A page is copied several times before its memory is reserved.
const PAGE_KEYS: usize = 1_024;

struct Scan {
    options: Pending,
    count: usize,
    /// The client's cursor, and how far the finished rounds have come; `None` at the end.
    start: RangeCursor,
    reached: Option<RangeCursor>,
    /// The parts in flight, each with the cursor at which it begins.
    parts: BTreeMap<usize, RangeCursor>,
    /// This node's share of the present round.
    own: Option<(RangeSet, usize)>,
    round: Round,
    found: KeyList,
    error: Option<CommandError>,
    deadline: Time,
}

struct Keys {
    page: Scan,
    found: KeyList,
    /// Those of the range in which the last page has ended. The next may repeat them.
    last: BTreeSet<Box<[u8]>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    None,
    OneRange,
    AllNodes,
}

pub(super) fn has_range_scans(view: &View) -> bool {
    view.topology().format_level() >= FormatLevel::RECEIPTS
}

/// Whether a SCAN goes by ranges. Below format level 3 it goes by members.
pub(crate) fn goes_by_ranges(args: &[&[u8]], view: &View) -> bool {
    has_range_scans(view) || scan_cursor(args).and_then(RangeCursor::new).is_some()
}

fn start_of(args: &[&[u8]]) -> Attempt<RangeCursor> {
    let cursor = scan_cursor(args).ok_or(CommandError::InvalidCursor)?;
    Ok(RangeCursor::new(cursor).unwrap_or(RangeCursor::START))
}

/// Answers a SCAN so that its client asks for the same place again.
pub(crate) fn reply_empty_page(
    args: &[&[u8]],
    form: ReplyForm,
    context: &mut Context<'_, '_>,
) -> Attempt {
    let start = start_of(args)?;
    with_sink(form, context.output.replies(), |reply| {
        reply.array(2);
        reply.bulk(start.number().to_string().as_bytes());
        reply.array(0);
    });
    Ok(())
}

pub(crate) fn begin(args: &[&[u8]], context: &Context<'_, '_>) -> Attempt<Box<dyn Job>> {
    let start = start_of(args)?;
    let count = ScanOptions::parse(&args[2..], false)?
        .count
        .min(SCAN_COUNT_MAX);
    Ok(Box::new(Scan::new(
        Pending::of(&args[2..]),
        count,
        start,
        context.waits_since(),
    )))
}

pub(super) fn begin_keys(pattern: &[u8], context: &Context<'_, '_>) -> Box<dyn Job> {
    let options = Pending::of(&[b"MATCH", pattern]);
    Box::new(Keys {
        page: Scan::new(
            options,
            PAGE_KEYS,
            RangeCursor::START,
            context.waits_since(),
        ),
        found: KeyList::default(),
        last: BTreeSet::new(),
    })
}

/// Executes one node's share, and returns a reply like SCAN's.
pub(crate) fn execute(request: ScanRequest<'_>, context: &mut Context<'_, '_>) -> Attempt<Vec<u8>> {
    let options = ScanOptions::parse(request.options, false)?;
    let (ranges, cursor) = RangeSet::decode(request.ranges)
        .zip(RangeCursor::new(request.cursor))
        .ok_or(CommandError::InvalidCursor)?;
    let homes = context.dispatcher.placement().homes;
    context.take_for_listing(
        &ranges
            .iter()
            .map(|range| homes.home(range))
            .collect::<ShardMask>(),
    )?;
    let (shards, now) = (
        &mut context.dispatcher.shards(context.tokens, None),
        context.dispatcher.now(),
    );
    let (next, found) =
        Keyspace::new(shards, now).scan_ranges(&ranges, cursor, request.count, &|key, value| {
            options.wants(key, value)
        });
    let mut reply = Vec::new();
    ScanOptions::reply(
        next.map_or(0, RangeCursor::number),
        &found,
        &mut Encoder::new(&mut reply, RespVersion::Resp2),
    );
    Ok(reply)
}

impl Job for Scan {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let mut keys = KeyList::default();
        self.page(client, context)?.for_each(|key| keys.push(key));
        let next = self.reached.map_or(0, RangeCursor::number);
        context.reply(CommandId::SCAN, form, |sink| {
            ScanOptions::reply(next, &keys, sink);
        });
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        match (self.parts.remove(&part), reply) {
            (None, _) => {}
            (Some(_), Reply::Bytes(bytes)) => self.take_keys(&bytes),
            (Some(start), _) => self.stop_at(start),
        }
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.options.heap_bytes() + self.found.heap_bytes()
    }
}

impl Job for Keys {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let mut keys: Vec<Box<[u8]>> = self
            .page
            .page(client, context)?
            .filter(|&key| !self.last.contains(key))
            .map(Box::from)
            .collect();
        keys.sort_unstable();
        keys.dedup();
        let before = self.found.heap_bytes();
        keys.iter().for_each(|key| self.found.push(key));
        context.reserve_list(before, self.found.heap_bytes())?;
        let Some(next) = self.page.reached else {
            context.reply(CommandId::KEYS, form, |sink| {
                sink.array(self.found.count());
                self.found.iter().for_each(|key| sink.bulk(key));
            });
            return Ok(());
        };
        if next.range() != self.page.start.range() {
            self.last.clear();
        }
        self.last.extend(
            keys.into_iter()
                .filter(|key| Range::of(key) == next.range()),
        );
        self.page = Scan::new(
            std::mem::take(&mut self.page.options),
            PAGE_KEYS,
            next,
            context.now(),
        );
        Err(Event::Step.into())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        self.page.handle_reply(part, reply);
    }

    fn heap_bytes(&self) -> usize {
        let key_bytes = self
            .last
            .first()
            .map_or(0, |key| 2 * size_of_val(key) + key.len());
        self.page.heap_bytes() + self.found.heap_bytes() + self.last.len() * key_bytes
    }
}

impl Scan {
    fn new(options: Pending, count: usize, start: RangeCursor, since: Time) -> Self {
        Self {
            options,
            count,
            start,
            reached: None,
            parts: BTreeMap::new(),
            own: None,
            round: Round::None,
            found: KeyList::default(),
            error: None,
            deadline: since.plus_ms(FORWARD_MS_MAX),
        }
    }

    /// Its keys, once all nodes have answered. What they have found behind the next cursor is left out, since it comes again.
    fn page(
        &mut self,
        client: &Client,
        context: &mut Context<'_, '_>,
    ) -> Attempt<impl Iterator<Item = &[u8]> + use<'_>> {
        match self.advance(client, context) {
            Err(halt) if halt == Event::Cluster.into() && context.now() >= self.deadline => {
                return Err(CommandError::TryAgain.into());
            }
            advanced => advanced?,
        }
        Ok(self.found.iter().filter(|key| {
            self.reached
                .is_none_or(|reached| Range::of(key) <= reached.range())
        }))
    }

    fn advance(&mut self, client: &Client, context: &mut Context<'_, '_>) -> Attempt {
        loop {
            let nodes = context
                .dispatcher
                .nodes()
                .ok_or(CommandError::ClusterDown)?;
            client.require_serving(false, |_| ClusterRoute::Broadcast, nodes)?;
            if let Some((ranges, count)) = &self.own {
                let request = ScanRequest {
                    ranges: &ranges.encode(),
                    cursor: self.start.number(),
                    count: *count,
                    options: &self.options.args(),
                };
                let reply = execute(request, context)?;
                self.own = None;
                self.take_keys(&reply);
            }
            self.error.take().map_or(Ok(()), Err)?;
            match (self.round, self.reached) {
                _ if !self.parts.is_empty() => return Err(Event::Reply.into()),
                (Round::None, _) => self.begin_round(Round::OneRange, context)?,
                (Round::OneRange, None) => self.begin_round(Round::AllNodes, context)?,
                // The range is changing hands.
                (_, Some(reached)) if reached == self.start => {
                    (self.round, self.reached) = (Round::None, None);
                    return Err(Event::Cluster.into());
                }
                _ => return Ok(()),
            }
        }
    }

    fn begin_round(&mut self, round: Round, context: &mut Context<'_, '_>) -> Attempt {
        let (view, first) = (
            context.dispatcher.view().cloned().ok_or(Event::Cluster)?,
            self.start.range(),
        );
        let (skipped_count, ranges_count) = if round == Round::OneRange {
            (0, 1)
        } else {
            (1, usize::MAX)
        };
        let mut shares = BTreeMap::new();
        for range in Range::all()
            .skip(usize::from(first.index()) + skipped_count)
            .take(ranges_count)
        {
            let start = if range == first {
                self.start
            } else {
                RangeCursor::of(range)
            };
            shares
                .entry(view.topology().copies(range).primary)
                .or_insert((start, RangeSet::EMPTY))
                .1
                .insert(range);
        }
        self.round = round;
        let count = self.count.div_ceil(shares.len().max(1));
        for (node, (start, ranges)) in shares {
            if node == view.own() {
                self.own = Some((ranges, count));
                continue;
            }
            let request = ScanRequest {
                ranges: &ranges.encode(),
                cursor: start.number(),
                count,
                options: &self.options.args(),
            };
            match context.dispatcher.ask_by(
                self.deadline,
                context.id,
                node,
                NodeRequest::Scan(request),
            ) {
                Some(part) => _ = self.parts.insert(part, start),
                None => self.stop_at(start),
            }
        }
        Ok(())
    }

    fn take_keys(&mut self, mut reply: &[u8]) {
        match [(); 3].map(|()| next_token(&mut reply)) {
            [
                Some(Token::Array(2)),
                Some(Token::Bulk(cursor)),
                Some(Token::Array(_)),
            ] => {
                if let Some(cursor) = parse_cursor(cursor).and_then(RangeCursor::new) {
                    self.stop_at(cursor);
                }
                while let Some(Token::Bulk(key)) = next_token(&mut reply) {
                    self.found.push(key);
                }
            }
            [Some(Token::Error(text)), ..] => self.error = Some(CommandError::script(text)),
            _ => self.error = Some(CommandError::TryAgain),
        }
    }

    fn stop_at(&mut self, cursor: RangeCursor) {
        self.reached = self
            .reached
            .into_iter()
            .chain([cursor])
            .min_by_key(|one| one.range());
    }
}
